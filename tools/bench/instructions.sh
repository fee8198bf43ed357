#!/usr/bin/env bash
# Counts the CPU instructions that a server needs per request: this version, the last release, and
# a lone Valkey that syncs each write. It names each row that has risen by more than 3 % since the release.
# Counts vary less than times do, but on a busy machine those without a pipeline can be a quarter higher.
# This needs valgrind, which slows everything down fifty times, faketime and redis-benchmark.
#
#   RELEASED  the folder with the last release, built with the same settings as CACHED
#   ONLY      counts only the rows whose title contains this text; `|` separates several texts
set -euo pipefail

NODES=3
work=$(mktemp -d "${TMPDIR:-/tmp}/raftcache-bench.XXXXXX")
DATA=$work
# shellcheck source=tools/nodes.sh
source "$(dirname "$0")/../nodes.sh"

# An orderly stop would take minutes if the nodes' clocks are slowed.
kill_everything() {
    kill -KILL "${pids[@]}" || true
    stop_everything
} 2>/dev/null
trap 'kill_everything; rm -rf "$work"' EXIT
trap 'exit 130' INT TERM

for tool in valgrind faketime redis-benchmark redis-cli; do
    command -v "$tool" >/dev/null || { echo "$tool is not installed"; exit 1; }
done

value=$(printf '%0100d' 0)
script="redis.call('get',KEYS[1])return(redis.call('set',KEYS[1],ARGV[1]))"
limiter="local count = redis.call('INCR', KEYS[1])
    if count == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end
    if count > tonumber(ARGV[2]) then return 0 end
    return 1"
limiter_digest=$(printf %s "$limiter" | sha1sum | cut -d ' ' -f 1)

# Each row has its title, its requests, its clients, its pipeline and its command. The title begins
# with the place of the node that is counted: one that is alone, or the leader or a follower of three.
# redis-benchmark sends only one kind of command, so cachecli sends the mix, for a fixed time.
all_rows=(
    "alone: SET, 1 client|1000|1|1|SET key:__rand_int__ $value"
    "alone: SET, pipeline of 16|16000|50|16|SET key:__rand_int__ $value"
    "alone: HSET, pipeline of 16|16000|50|16|HSET hash:__rand_int__ field $value"
    "alone: GET|8000|50|1|GET key:__rand_int__"
    "alone: GET, pipeline of 16|16000|50|16|GET key:__rand_int__"
    "alone: HGET, pipeline of 16|16000|50|16|HGET hash:__rand_int__ field"
    "alone: EVAL, pipeline of 16|4000|50|16|EVAL $script 1 key:__rand_int__ $value"
    "alone: 9 GETs to 1 SET, of 16||50|16|mix"
    "leader: GET|8000|50|1|GET key:__rand_int__"
    "leader: GET, pipeline of 16|16000|50|16|GET key:__rand_int__"
    "leader: HGET, pipeline of 16|16000|50|16|HGET hash:__rand_int__ field"
    "leader: RPOP of an empty list|8000|50|1|RPOP list:__rand_int__"
    "leader: limiter, 200 in flight|8000|1|200|EVALSHA $limiter_digest 1 count:__rand_int__ 9000000000000 100"
    "leader: XADD to a capped stream|16000|50|16|XADD jobs MAXLEN ~ 10000 * field $value"
    "follower: GET, pipeline of 16|16000|50|16|GET key:__rand_int__"
)
mapfile -t rows < <(printf '%s\n' "${all_rows[@]}" | awk -F '|' -v only="${ONLY:-}" '
    BEGIN { count = split(only "|", texts, "|") - 1 }
    { for (i = 1; i <= count; i++) if (texts[i] == "" || index($1, texts[i])) { print; next } }')
((${#rows[@]} > 0)) || { echo "ONLY=$ONLY: no row has this text in its title" >&2; exit 2; }

ask() { redis-cli -h "$HOST" -p "$PORT_BASE" "$@" 2>/dev/null; }
takes_writes() { [[ $(ask set ready yes) == OK ]]; }
control() { callgrind_control "$1" "${pids[1]}" >/dev/null 2>&1; }

# send REQUESTS CLIENTS PIPELINE COMMAND: uses 2,000 keys, and fails at the first error reply.
send() {
    local words
    read -ra words <<<"$4"
    # Without the timeout, it would wait for ever for a server that has crashed.
    timeout 300 redis-benchmark -h "$HOST" -p "$PORT_BASE" -q -r 2000 -n "$1" -c "$2" -P "$3" "${words[@]}" >/dev/null
}

# send_mix DURATION CLIENTS PIPELINE FLAG…: sends nine GETs to one SET, on 2,000 other keys.
send_mix() {
    "$CACHECLI" bench --addr "$HOST:$PORT_BASE" --protocol resp --keys 2000 --value-bytes 100 --read-share 0.9 \
        --timeout-ms 300000 --keep-keys --duration "$1" --clients "$2" --pipeline "$3" "${@:4}" >/dev/null
}

count_commands() { ask info stats | tr -d '\r' | sed -n 's/^total_commands_processed://p'; }

# Prints the selected rows whose place matches this pattern. Fails if there are none.
rows_at() { printf '%s\n' "${rows[@]}" | grep -E "^($1):"; }

# All servers get this environment, and the first one runs under this command.
environment=()
counter=(valgrind --tool=callgrind --callgrind-out-file="$work/counts" --instr-atstart=no)

# start NUMBER COMMAND…
start() {
    local command=("${@:2}")
    if (($1 == 1)); then command=("${counter[@]}" "${command[@]}"); fi
    env "${environment[@]}" "${command[@]}" >>"$work/log$1" 2>&1 </dev/null &
    pids[$1]=$!
}

# Stores the keys in the first server.
fill() {
    wait_for "the server" takes_writes
    send 16000 50 16 "SET key:__rand_int__ $value"
    send 16000 50 16 "HSET hash:__rand_int__ field $value"
    send 16000 50 16 "XADD jobs * field $value"
    [[ $(ask script load "$limiter") == "$limiter_digest" ]]
    send 16000 50 16 "EVALSHA $limiter_digest 1 count:__rand_int__ 9000000000000 100"
    send_mix 100ms 50 16
}

# measure NAME PLACE: appends the first server's count for each row at that place to the file NAME.
measure() {
    local requests clients pipeline command before total
    # Under valgrind every request is slow. Writing them all to the slow log would be counted, too.
    [[ $(ask config set slowlog-log-slower-than -1) == OK ]]

    while IFS='|' read -r -u 3 _ requests clients pipeline command; do
        before=$(count_commands)
        control --instr=on
        if [[ $command == mix ]]; then
            send_mix 8s "$clients" "$pipeline" --no-prepare
        else
            send "$requests" "$clients" "$pipeline" "$command"
        fi
        control --instr=off
        requests=${requests:-$(($(count_commands) - before))}
        control --dump

        # The sum in the file itself is 0 once counting is off.
        total=$(callgrind_annotate "$work"/counts.* 2>/dev/null | awk '/PROGRAM TOTALS/ { print $1 }' | tr -d ,)
        rm "$work"/counts.*
        ((total > 0)) || { echo "$1: nothing was counted" >&2; return 1; }
        echo $((total / requests)) >>"$work/$1"
    done 3< <(rows_at "$2")
}

# start_nodes PROGRAM: starts all nodes. Releases up to 0.8 have another default read mode.
start_nodes() {
    local number flags
    for number in $(members); do
        flags_of "$number"
        start "$number" "$1" "${flags[@]}" --io-threads 1 --request-timeout-ms 600000 --read-mode read-index
    done
    wait_for "the nodes" all_ready
}

# measure_alone NAME PROGRAM
measure_alone() {
    local NODES=1 DATA=$work/$1.alone
    rows_at alone >/dev/null || return 0
    find_ports
    start_nodes "$2"
    fill
    measure "$1" alone
    stop_everything
}

# bootstrap PROGRAM: creates a cluster with the keys, and stops it. No node could join under
# faketime, where a thread's wait for a timeout never ends.
bootstrap() {
    local counter=()
    start_nodes "$1"
    fill
    stop_everything
}

# writes_soon COMMAND…: for the same reason, a node that delays a sync waits until the next write comes.
writes_soon() { [[ $(timeout 3 redis-cli -h "$HOST" -p "$PORT_BASE" "$@") == OK ]]; }

# lead NUMBER: makes this node the leader.
lead() { [[ $(nodes_with_role leader) == "node$1" ]] || cli transfer "node$1" >/dev/null; }

# measure_three NAME PROGRAM: counts with clocks that are slowed 400 times. Otherwise the timers
# would fire fifty times as often per request as they do without valgrind.
measure_three() {
    local DATA=$work/$1.three environment=()
    rows_at 'leader|follower' >/dev/null || return 0
    find_ports
    bootstrap "$2"

    # The binary `faketime` would remain the parent process of a node, so only its library is used.
    environment=("LD_PRELOAD=$(faketime now printenv LD_PRELOAD)" "FAKETIME_TIMESTAMP_FILE=$work/clock")
    environment+=(FAKETIME_CACHE_DURATION=1 FAKETIME_XRESET=1 NO_FAKE_STAT=1)
    echo '+0 x1' >"$work/clock"
    start_nodes "$2"

    # Each node reads the file once a second, so for that long their clocks have different speeds.
    wait_for "the election timeout" writes_soon config set election-timeout-ms 10000
    wait_for "the nodes" all_ready
    echo '+0 x0.0025' >"$work/clock.new"
    mv "$work/clock.new" "$work/clock"
    sleep 2

    # By the slow clocks, syncs are quick. After these, no node delays one any more.
    for _ in 1 2 3 4; do wait_for "a write" writes_soon set ready yes; done

    lead 1
    measure "$1" leader
    lead 2
    measure "$1" follower
    kill_everything
}

measure_alone ours "$CACHED"
measure_three ours "$CACHED"
measure_alone release "${RELEASED:?}/cached"
measure_three release "$RELEASED/cached"
if command -v valkey-server >/dev/null; then
    find_ports
    # Its title would overwrite the environment, from which valgrind makes the names of its pipes.
    start 1 valkey-server --bind "$HOST" --port "$PORT_BASE" --dir "$work" --save '' \
        --appendonly yes --appendfsync always --set-proc-title no
    fill
    measure valkey '.*'
else
    [[ ${CI:-} != true ]] || { echo "valkey-server is not installed, and CI=true" >&2; exit 1; }
    touch "$work/valkey"
fi

printf '%s\n' "${rows[@]%%|*}" | paste - "$work/ours" "$work/release" "$work/valkey" | awk -F '\t' '
    BEGIN { printf "%-32s %9s %9s %6s %9s %6s\n", "", "now", "release", "ratio", "Valkey", "ratio" }
    {
        printf "%-32s %9d %9d %6.2f", $1, $2, $3, $2 / $3
        if ($4) printf " %9d %6.2f", $4, $2 / $4
        print ""
        if ($2 > 1.03 * $3) risen = risen sprintf("%s has risen by %.0f %%.\n", $1, 100 * $2 / $3 - 100)
    }
    END { printf "\n%s", risen ? risen : "No row has risen by more than 3 %.\n" }'
