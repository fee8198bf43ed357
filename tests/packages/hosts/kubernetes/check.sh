#!/usr/bin/env bash
# check.sh [STEP…]: follows src/docs/operate/kubernetes.md in the cluster of cluster.sh, and runs its blocks as
# printed. Each step goes on from the one before it, and has to end with a clean status.
set -Eeuo pipefail
here=$(realpath "$(dirname "$0")")
# shellcheck source=tests/packages/hosts/expect.sh
source "$here/../expect.sh"
ln -sfn "$ROOT/tools" tools
export IMAGE=localhost/raftcache:new

# block HEADING [NUMBER]: prints a block of commands from that section of the manual.
block() {
    awk -v heading="$1" -v wanted="${2:-1}" '
        /^#+ / { is_in_section = substr($0, index($0, " ") + 1) == heading }
        /^```$/ { is_printing = 0 }
        is_printing { print; is_found = 1 }
        is_in_section && /^```sh$/ && ++count == wanted { is_printing = 1 }
        END { exit !is_found }' "$ROOT/src/docs/operate/kubernetes.md"
}

# follow HEADING [NUMBER]: runs that block.
follow() {
    local commands
    commands=$(block "$@")
    eval "$commands"
}

# A machine has one processor, which has no room for a job and two pods with the default request.
helm() {
    if [[ $1 == install ]]; then set -- "$@" --set resources.requests.cpu=100m; fi
    command helm "$@"
}

upgrade() { helm upgrade cache tools/dist/chart --reuse-values --wait "$@"; }
client() { cachecli --addr cache.default.svc --tls-ca certs/ca.crt --password-file password "$@"; }
leader() { client status --output raw | awk -F '\t' '$4 == "leader" { print $1 }'; }
verify() { wait_for python3 "$here/writes.py" verify && cat waiting; }

# slow_down_heartbeats POD: raises the election timeout of this pod's shard. The usual heartbeats would
# take much of a guest's time.
slow_down_heartbeats() { kubectl exec "$1" -- cachecli config set election-timeout-ms 1000; }

# Waits until all pods of the first shard are ready, and have the newest template.
wait_for_pods() { kubectl rollout status --timeout 10m statefulset/cache >/dev/null; }

# under_writes COMMAND…: fails if the writes pause during the command, or if one is lost.
under_writes() {
    python3 "$here/writes.py" write &
    local writer=$!
    "$@"
    kill "$writer"
    wait "$writer"
    verify
}

# refused TEXT COMMAND…: fails unless the command fails and prints a match of this expression.
refused() { expect "$1" fails "${@:2}"; }
fails() { ! "$@"; }

voters() { client members --output json | grep -o '"voter": *true' | wc -l; }
has_voters() { expect "^$1\$" voters; }
machine_of() { kubectl get pod "$1" --output 'jsonpath={.spec.nodeName}'; }
volume_of() { kubectl get pvc "data-$1" --output 'jsonpath={.spec.volumeName}'; }

install_the_chart() {
    kubectl label namespace default pod-security.kubernetes.io/enforce=restricted
    refused 'unknown: tls.secretName' helm install cache tools/dist/chart --set image=a,tls.secretName=b
    refused 'begin with a letter' helm install 1cache tools/dist/chart --set image=a
    follow Installing
    expect 'machine1 machine2 machine3' \
        kubectl get pods --sort-by .spec.nodeName --output 'jsonpath={.items[*].spec.nodeName}'
    wait_for has_voters 3
    refused 'password' cachecli --addr cache.default.svc --tls-ca certs/ca.crt get key
    refused 'TLS' cachecli --addr cache.default.svc --password-file password get key
    slow_down_heartbeats cache-0
}

# Outside of the cluster, the names of the members don't resolve.
forward_a_port() {
    kubectl port-forward service/cache 3001 >/dev/null &
    local forwarder=$!
    echo 'hosts: files' >without-dns
    wait_for expect 'follower.*follower.*what cache-. knows' unshare --mount sh -c \
        'mount --bind without-dns /etc/nsswitch.conf && cachecli --tls-ca certs/ca.crt --password-file password status'
    kill "$forwarder"
}

update() {
    follow Updating
    kubectl apply --filename "$here/monitor-crd.yaml"
    kubectl wait --for condition=Established --filename "$here/monitor-crd.yaml"
    under_writes expect 'WARNING: these values are unknown.*misspelt' \
        upgrade --set spread=preferred,serviceMonitor.enabled=true,labels.team=a,misspelt=1
    expect '^(pod/cache-..?){3}$' kubectl get pods --selector team=a --output name

    # This asks each pod as the ServiceMonitor tells Prometheus to.
    local name address
    name=$(kubectl get servicemonitor cache --output 'jsonpath={.spec.endpoints[0].tlsConfig.serverName}')
    for address in $(kubectl get pods --output 'jsonpath={.items[*].status.podIP}'); do
        expect raftcache_ curl --silent --fail --cacert certs/ca.crt --resolve "$name:3001:$address" \
            "https://$name:3001/metrics"
    done
}

# The volume binds the evicted pod to its machine, so the pod stays away until the uncordon.
drain_the_leader() {
    local pod machine others
    pod=$(leader)
    machine=$(machine_of "$pod")
    mapfile -t others < <(printf '%s\n' cache-{0,1,2} | grep -v "$pod")
    readiness() { kubectl get pods "${others[@]}" --output 'jsonpath={..conditions[?(@.type=="Ready")]}'; }
    local before
    before=$(readiness)

    kubectl drain "$machine"
    refused 'disruption budget' kubectl drain --timeout 8s "$(machine_of "${others[0]}")"
    kubectl uncordon machine{1,2,3}
    wait_for_pods
    # The condition has the time of its last change, so this also finds a short failure.
    [[ $(readiness) == "$before" ]]
}

evict_a_pod() { under_writes drain_the_leader; }

# take_down POD: keeps this pod pending until its machine, to which its volume binds it, is uncordoned.
take_down() {
    kubectl cordon "$(machine_of "$1")"
    kubectl delete pod "$1"
}

ids_of_pods() { kubectl get pods cache-{1,2} --output 'jsonpath={.items[*].metadata.uid}'; }

refuse_an_update() {
    local before
    before=$(ids_of_pods)
    take_down cache-0
    refused 'majority of cache.*waiting for cache-0' upgrade --set podAnnotations.round=refused
    # An upgrade that replaces no pod passes.
    helm upgrade cache tools/dist/chart --reuse-values --set service.annotations.round=harmless
    [[ $(ids_of_pods) == "$before" ]]
}

update_while_a_pod_is_down() {
    under_writes refuse_an_update

    # With the flag that the refusal names, the controller replaces both pods that are up.
    local override
    override=$(fails upgrade --set podAnnotations.round=forced 2>&1 | grep -o 'allowOutageInRevision=[0-9]*')
    helm upgrade cache tools/dist/chart --reuse-values --set "podAnnotations.round=forced,$override"
    wait_for expect '^forced forced forced$' \
        kubectl get pods cache-{0,1,2} --output 'jsonpath={.items[*].metadata.annotations.round}'
    kubectl wait --timeout 5m --for condition=Ready pod/cache-{1,2}

    # The override is still among the values, but its upgrade is over.
    expect 'allowOutageInRevision: [1-9]' helm get values cache
    refused 'majority of cache' upgrade --set podAnnotations.round=refused
    kubectl uncordon machine{1,2,3}
    wait_for_pods
    verify
}

# No pod can be created without its service account, so this update stands still at the last pod.
break_and_repair_an_update() {
    helm upgrade cache tools/dist/chart --reuse-values --set serviceAccountName=absent
    kubectl wait --for delete --timeout 5m pod/cache-2
    upgrade --set serviceAccountName=
    expect '^default$' kubectl get pod cache-2 --output 'jsonpath={.spec.serviceAccountName}'
}

take_back_an_update() { under_writes break_and_repair_an_update; }

replace_a_volume() {
    local before
    before=$(volume_of cache-1)
    empty cache-1
    wait_for_pods
    [[ $(volume_of cache-1) != "$before" ]]
    wait_for has_voters 3
}

lose_a_volume() { under_writes replace_a_volume; }

# The manual shrinks from five pods to four, and this from four to three.
add_and_remove_a_pod() {
    follow 'Growing and shrinking' 1
    has_voters 4
    eval "$(block 'Growing and shrinking' 2 | sed 's/cache-4/cache-3/; s/replicas=4/replicas=3/')"
    has_voters 3
}

grow_and_shrink() { under_writes add_and_remove_a_pod; }

back_up() {
    sed -n '/^\[s3\]$/,/^secret_access_key/ { s,https://s3.example.com,http://10.0.0.254:9000,; p }' \
        "$ROOT/src/docs/operate/backup.md" >rclone.conf
    follow Backups
    kubectl create job backup --from cronjob/cache-backup
    kubectl wait --for condition=Complete --timeout 5m job/backup
    kubectl delete job backup
}

restore() {
    SET=$(dirname "$(rclone --config rclone.conf lsf --recursive --files-only --include complete s3:bucket/cache)")
    export SET
    client set after-the-backup x
    follow Restoring
    wait_for_pods
    verify
    expect '^0$' client --output raw call exists after-the-backup
}

# The pod of the first job never starts, because its secret is absent.
back_up_after_a_hang() {
    upgrade --set 'backup.schedule=* * * * *,backup.timeoutSeconds=20,backup.rcloneSecret=absent'
    wait_for expect cache-backup kubectl get jobs --output name
    upgrade --set backup.timeoutSeconds=600,backup.rcloneSecret=raftcache-rclone
    wait_for expect DeadlineExceeded kubectl get jobs --output 'jsonpath={..conditions[*].reason}'
    wait_for expect Complete kubectl get jobs --output 'jsonpath={..conditions[*].type}'
    upgrade --set 'backup.schedule=15 3 * * *'
    kubectl delete jobs --all --cascade=foreground
}

lose_the_majority() {
    follow 'A majority is lost'
    wait_for_pods
    verify
    follow 'A majority is lost' 2
}

# undo_a_flush HEADING: deletes all keys, and follows that section with the index of this entry.
undo_a_flush() {
    client flushall
    # A node stores the commit index only with a later write.
    client set after-the-mistake x
    local index
    index=$(kubectl exec cache-0 -- cached history --command flushall | awk 'END { print $1 }')
    eval "$(block "$1" | sed "s/81734/$index/")"
    wait_for_pods
    verify
}

delete_by_mistake() { undo_a_flush 'Data was deleted by mistake'; }

# The flush stands for an entry at which the nodes panic.
go_back_before_an_entry() { undo_a_flush 'An entry crashes every node'; }

lose_the_secrets() {
    cp password lost-password
    follow 'The password or the node key is lost' 1
    wait_for_pods
    verify
    refused password cachecli --addr cache.default.svc --tls-ca certs/ca.crt --password-file lost-password get key

    for pod in cache-{0,1,2}; do kubectl exec "$pod" -- rm /data/node-key; done
    follow 'The password or the node key is lost' 2
    wait_for_pods
    verify
}

add_and_remove_a_shard() {
    upgrade --set shards=2
    slow_down_heartbeats cache-shard2-0
    kubectl wait --for condition=Complete --timeout 5m job --all
    expect 'shard2.*8192' client shards
    verify
    follow Shards
}

shard() { under_writes add_and_remove_a_shard; }

upgrade_the_released_chart() {
    helm uninstall cache --wait --cascade foreground
    kubectl delete pvc --all
    rm acknowledged
    git -C "$ROOT/tools/dist" archive "$RELEASE_COMMIT" chart | tar -x
    helm install cache ./chart --wait --set image=localhost/raftcache:old,tls.secret=cache-tls
    slow_down_heartbeats cache-0
    under_writes upgrade
    under_writes upgrade --set "image=$IMAGE"
    client upgrade
    verify
}

show_the_cluster() {
    kubectl get pods,pvc,jobs --output wide
    kubectl get events --field-selector type=Warning | tail -n 20
    kubectl logs --selector app.kubernetes.io/name=raftcache --prefix --tail 20
}

trap 'echo "kubernetes: this has failed: $BASH_COMMAND" >&2; ((BASH_SUBSHELL)) || show_the_cluster' ERR
follow Disasters
(($#)) || set -- install_the_chart forward_a_port update evict_a_pod update_while_a_pod_is_down \
    take_back_an_update lose_a_volume grow_and_shrink back_up restore back_up_after_a_hang lose_the_majority \
    delete_by_mistake go_back_before_an_entry lose_the_secrets shard upgrade_the_released_chart
for step in "$@"; do
    echo "==== kubernetes, after $SECONDS s: $step"
    "$step"
    wait_for is_clean client status
done
