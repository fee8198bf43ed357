# Functions that start, watch and stop the nodes of a cluster on this machine.
#
# Other scripts source this file. The Makefile sets these variables:
#
#   NODES      number of nodes in each shard
#   SHARDS     number of shards; optional
#   HOST       the address at which all nodes listen for clients
#   PORT_BASE  node1's port for clients; node2 has the next one, and so on
#   PEER_BASE  node1's port for the other nodes, and so on
#   DATA       the directory that holds a data directory for each node
#   CACHED, CACHECLI   the two programs
#   OVERRIDES  the variables that were set on make's command line; hints repeat them
#
# node1 creates the cluster and the other nodes join it. If node1 has lost its data while another
# node still has its own, node1 joins, too. Otherwise it would create a second cluster.
# A script that starts all nodes at once may set TOGETHER. Then all get the same list.
#
# The nodes are numbered through all shards, and their ports for clients of Redis Cluster follow
# those for the other nodes. A function concerns the first shard, unless it is called like
# `shard=2 all_ready`.

: "${NODES:?}" "${HOST:?}" "${PORT_BASE:?}" "${PEER_BASE:?}" "${DATA:?}"
: "${CACHED:?}" "${CACHECLI:?}"

if [[ ! $NODES =~ ^[1-9][0-9]{0,2}$ ]]; then
    echo "NODES=$NODES: a cluster has 1 to 999 nodes." >&2
    exit 2
fi

SHARDS=${SHARDS:-1} SHARD_NAMES=(first {b..z})
if [[ ! $SHARDS =~ ^[1-9][0-9]?$ ]] || ((SHARDS > ${#SHARD_NAMES[@]})); then
    echo "SHARDS=$SHARDS: this script runs 1 to ${#SHARD_NAMES[@]} shards." >&2
    exit 2
fi
shard=1

# The longest time that any step may take, in seconds. A healthy cluster needs far less.
PATIENCE=${PATIENCE:-60}

# node1 has no --join, so it starts only with a peer port on loopback.
case $HOST in
127.* | localhost | '[::1]') PEER_HOST=$HOST ;;
*) PEER_HOST=127.0.0.1 ;;
esac

is_free() { ! (: <>"/dev/tcp/$HOST/$1" || : <>"/dev/tcp/$PEER_HOST/$1") 2>/dev/null; }

# Prints the ports of all nodes.
all_ports() {
    seq "$PORT_BASE" $((PORT_BASE + NODES * SHARDS - 1))
    seq "$PEER_BASE" $((PEER_BASE + NODES * SHARDS * (SHARDS > 1 ? 2 : 1) - 1))
}

# Finds enough free ports in a row, below the range that the system assigns by itself.
find_ports() {
    local port try
    for try in $(seq 100); do
        PORT_BASE=$((10000 + RANDOM % 20000)) PEER_BASE=$((PORT_BASE + NODES * SHARDS))
        for port in $(seq "$PORT_BASE" $((PORT_BASE + 3 * NODES * SHARDS))); do
            is_free "$port" || continue 2
        done
        return
    done
    echo "No free ports were found on $HOST." >&2
    return 1
}

# Fails if one of the ports is in use, and says which.
check_ports() {
    local port
    for port in $(all_ports); do
        is_free "$port" && continue
        echo "$HOST:$port is in use. Stop the program that listens there, or choose other ports with PORT_BASE and PEER_BASE." >&2
        return 1
    done
}

client_address() { echo "$HOST:$((PORT_BASE + $1 - 1))"; }
peer_address() { echo "$PEER_HOST:$((PEER_BASE + $1 - 1))"; }
cluster_address() { echo "$HOST:$((PEER_BASE + $1 + NODES * SHARDS - 1))"; }

# Prints the numbers of the shard's nodes.
members() { seq $(((shard - 1) * NODES + 1)) $((shard * NODES)); }

# Prints the client addresses of the shard's nodes, separated by commas. With a number, that node is
# left out.
all_addresses() {
    local number all=
    for number in $(members); do
        if [[ $number != "${1:-}" ]]; then all+=",$(client_address "$number")"; fi
    done
    echo "${all#,}"
}

# Whether one of these nodes has been a member of a cluster: then it has a journal.
has_journal() {
    local number
    for number in "$@"; do compgen -G "$DATA/node$number/journal-*" >/dev/null && return; done
    return 1
}

# Whether this node creates the cluster instead of joining it.
founds() {
    ((($1 - 1) % NODES == 0)) && { has_journal "$1" || ! has_journal $(members); }
}

# Puts the command line flags of a node into the array `flags`.
flags_of() {
    local number=$1 shard=$((($1 - 1) / NODES + 1))
    flags=(--id "node$number" --listen "$(client_address "$number")")
    flags+=(--peer-listen "$(peer_address "$number")" --data-dir "$DATA/node$number")
    if ((SHARDS > 1)); then flags+=(--listen-cluster "$(cluster_address "$number")"); fi
    if ((shard > 1)); then flags+=(--shard "${SHARD_NAMES[shard - 1]}"); fi
    if [[ -n ${TOGETHER:-} ]] && ((NODES > 1)); then
        flags+=(--join "$(all_addresses)")
    elif ! founds "$number"; then
        flags+=(--join "$(all_addresses "$number")")
    fi
}

# pids[number] is the process id of a node that this script has started.
pids=()

# Starts a node. Its log goes to this function's standard output.
start_node() {
    local flags
    flags_of "$1"
    "$CACHED" "${flags[@]}" 2>&1 </dev/null &
    pids[$1]=$!
}

runs() { kill -0 "$1" 2>/dev/null; }

# Stops a node and waits for it. Fails if the node's exit code isn't 0.
stop_node() {
    local pid=${pids[$1]}
    unset "pids[$1]"
    kill -TERM "$pid" 2>/dev/null || true
    wait "$pid"
}

# Stops all nodes that still run. For traps.
stop_everything() {
    local pid
    for pid in ${pids[@]+"${pids[@]}"}; do kill -TERM "$pid" 2>/dev/null || true; done
    for pid in ${pids[@]+"${pids[@]}"}; do wait "$pid" 2>/dev/null || true; done
    pids=()
}

cli() { "$CACHECLI" --addr "$(all_addresses)" "$@"; }

# Prints the lines of `status` about the shard's nodes.
status_lines() {
    cli status --output raw 2>/dev/null |
        awk -v n="$NODES" -v shard="$shard" -v shards="$SHARDS" 'shards == 1 || int((substr($1, 5) - 1) / n) + 1 == shard'
}

# Prints the names of the nodes with this role, one per line.
nodes_with_role() { status_lines | awk -F '\t' -v role="$1" '$4 == role { print $1 }'; }

# Prints how many nodes lead or follow and have applied all committed entries; 0 without a leader.
nodes_ready() {
    status_lines |
        awk -F '\t' '($4 == "leader" || $4 == "follower") && $11 == 0 { ready++ }
                     $4 == "leader" { leaders++ }
                     END { print (leaders == 1 ? ready + 0 : 0) }'
}

all_ready() { [[ $(nodes_ready) == "$NODES" ]]; }
has_leader() { [[ -n $(nodes_with_role leader) ]]; }

# wait_for WHAT COMMAND…: waits until the command succeeds.
wait_for() {
    local what=$1 until=$((SECONDS + PATIENCE)) number
    shift
    until "$@"; do
        for number in "${!pids[@]}"; do
            runs "${pids[$number]}" && continue
            echo "node$number has stopped; its log says why." >&2
            return 1
        done
        if ((SECONDS > until)); then
            echo "Gave up after $PATIENCE s of waiting for $what." >&2
            return 1
        fi
        sleep 0.1
    done
}

# add_shards LAST: adds the shards from the second to this one, and waits until they have their slots.
add_shards() {
    local shard addresses=()
    for shard in $(seq 2 "$1"); do
        wait_for "the nodes of shard ${SHARD_NAMES[shard - 1]}" all_ready
        addresses+=("$(client_address $((shard * NODES)))")
    done
    shard=1 cli shards add --yes "${addresses[@]}"
}
