#!/usr/bin/env bash
# cluster.sh FOLDER: starts a Kubernetes of three machines, with its files in FOLDER, and runs check.sh.
# STEPS='install_the_chart shard' selects steps of that.
# With TRIAL=bash, it runs that command instead. The logs stay in target/hosts/logs.
#
# Each machine is the Debian guest under User-mode Linux, because a kubelet and its pods are too slow
# under qemu's emulation. The control plane, the cluster's DNS and the clients run in the namespaces
# of this script, at 10.0.0.254. Machine N is 10.0.0.N, and its pods are in 10.1.N.0/24.
set -euo pipefail
(($$ == 1)) || { echo 'run.sh has to start this script, in namespaces of its own.' && exit 2; }
here=$(realpath "$(dirname "$0")")
cd "$1"
ROOT=$(realpath "$here/../../../..")
servers=$TARGET/servers
logs=$TARGET/hosts/logs
machines=(1 2 3)
export ROOT HOME=$PWD KUBECONFIG=$PWD/kubeconfig
export PATH=$servers/kubernetes/bin:$servers/helm/bin:$servers/rclone/bin:$STAGE/unpacked/bin:$PATH
# This machine's settings for its own S3 or its proxy would also apply to these servers.
for name in $(compgen -e | grep -Ei '^AWS_|_PROXY$'); do unset "$name"; done
# shellcheck source=tests/packages/hosts/expect.sh
source "$here/../expect.sh"

# start PROGRAM ARGUMENT…: runs a server until this script exits.
start() { "$@" &>"$logs/$1" </dev/null & }

create_network() {
    ip link set lo up
    ip link add switch up type bridge
    ip address add 10.0.0.254/24 dev switch
    sysctl --quiet net.ipv4.ip_forward=1
    for number in "${machines[@]}"; do
        ip tuntap add "machine$number" mode tap
        ip link set "machine$number" up master switch
        ip route add "10.1.$number.0/24" via "10.0.0.$number"
    done
    # Clients reach the services through the kube-proxy of the first machine.
    ip route add 10.96.0.0/16 via 10.0.0.1
    printf '%s\n' 'nameserver 10.0.0.254' 'search cluster.local' 'options ndots:5' >resolv.conf
    mount --bind resolv.conf /etc/resolv.conf
}

# All parts of Kubernetes share one certificate, which has all permissions.
create_credentials() {
    local new=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc)
    "${new[@]}" -subj /CN=authority -keyout ca.key -out ca.crt
    "${new[@]}" -subj /O=system:masters/CN=admin -keyout admin.key -out admin.crt -CA ca.crt -CAkey ca.key \
        -addext subjectAltName=IP:10.0.0.254 -addext basicConstraints=CA:FALSE
    kubectl config set-cluster check --server https://10.0.0.254:6443 --embed-certs --certificate-authority ca.crt
    kubectl config set-credentials admin --embed-certs --client-certificate admin.crt --client-key admin.key
    kubectl config set-context check --cluster check --user admin
    kubectl config use-context check
}

start_control_plane() {
    start etcd --data-dir etcd
    start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address 10.0.0.254 \
        --service-cluster-ip-range 10.96.0.0/16 --authorization-mode RBAC --client-ca-file ca.crt \
        --tls-cert-file admin.crt --tls-private-key-file admin.key \
        --kubelet-client-certificate admin.crt --kubelet-client-key admin.key \
        --kubelet-preferred-address-types InternalIP --service-account-issuer https://10.0.0.254:6443 \
        --service-account-key-file admin.crt --service-account-signing-key-file admin.key
    wait_for kubectl get --raw /readyz
    start kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0
    start kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0
    cat >Corefile <<END
cluster.local {
    kubernetes {
        kubeconfig kubeconfig check
    }
    cache
}
END
    start coredns
}

start_machines() {
    mkdir -p job/cni
    "$here/images.sh" "$PWD/job/containerd" >/dev/null
    cp "$here/machine.sh" kubeconfig ca.crt "$servers"/kubernetes/bin/{kubelet,kube-proxy} job
    cp /usr/lib/cni/{bridge,host-local,loopback} job/cni
    cp -r /usr/lib/uml/modules job
    mkdir memory
    mount -t tmpfs -o size=15G memory memory
    mke2fs -q -t ext4 -d job job.disk 2G >/dev/null
    # A kernel keeps its memory in TMPDIR, and signals its whole process group when it exits.
    for number in "${machines[@]}"; do
        TMPDIR=$PWD/memory setsid linux.uml mem=5G \
            "ubd0=root$number.cow,$TARGET/hosts/disk" "ubd1=job$number.cow,job.disk" \
            "vec0:transport=tap,ifname=machine$number,gro=1" con=null con0=null,fd:1 root=/dev/ubda rw quiet \
            init=/bin/sh -- -c "\"mount /dev/ubdb /job && exec /job/machine.sh $number\"" \
            </dev/null &>"$logs/machine$number" &
    done
    for number in "${machines[@]}"; do
        kubectl wait --for create --timeout 10m "node/machine$number" >/dev/null
        kubectl wait --for condition=Ready --timeout 5m "node/machine$number"
    done
}

# These volumes stand for a provisioner. Each serves one claim, and is never used again.
print_volumes() {
    cat <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
END
    for number in "${machines[@]}"; do
        for volume in {1..20}; do
            cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: machine$number-$volume}
spec:
  storageClassName: local
  capacity: {storage: 10Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /volumes/$volume}
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [machine$number]}]
END
        done
    done
}

mkdir -p "$logs"
create_network
create_credentials &>/dev/null
start_control_plane
print_volumes | kubectl create --filename - >/dev/null
start_machines
mkdir -p s3/bucket
start rclone serve s3 --addr 10.0.0.254:9000 --auth-key KEY,SECRET s3

mkdir user
cd user
if [[ -n ${TRIAL:-} ]]; then
    $TRIAL
else
    read -ra steps <<<"${STEPS:-}"
    timeout 70m "$here/check.sh" "${steps[@]}"
fi
