#!/usr/bin/env bash
# Counts the CPU instructions that a single server needs per request: this version, the last release,
# and a Valkey that syncs each write. It names each row that has risen by more than 3 % since the release.
# Counts vary less than times do, but on a busy machine those without a pipeline can be a quarter higher.
# This needs valgrind, which slows everything down fifty times, and redis-benchmark.
#
#   RELEASED  the folder with the last release, built with the same settings as CACHED
set -euo pipefail

NODES=1
work=$(mktemp -d "${TMPDIR:-/tmp}/raftcache-bench.XXXXXX")
DATA=$work
source "$(dirname "$0")/../nodes.sh"
trap 'stop_everything; rm -rf "$work"' EXIT
trap 'exit 130' INT TERM

for tool in valgrind redis-benchmark redis-cli; do
    command -v "$tool" >/dev/null || { echo "$tool is not installed"; exit 1; }
done

value=$(printf '%0100d' 0)
script="redis.call('get',KEYS[1])return(redis.call('set',KEYS[1],ARGV[1]))"

# Each row has its title, its requests, its clients, its pipeline and its command. redis-benchmark
# sends only one kind of command, so cachecli sends the mix, for a fixed time.
rows=(
    "SET, 1 client|1000|1|1|SET key:__rand_int__ $value"
    "SET, pipeline of 16|16000|50|16|SET key:__rand_int__ $value"
    "HSET, pipeline of 16|16000|50|16|HSET hash:__rand_int__ field $value"
    "GET|8000|50|1|GET key:__rand_int__"
    "GET, pipeline of 16|16000|50|16|GET key:__rand_int__"
    "HGET, pipeline of 16|16000|50|16|HGET hash:__rand_int__ field"
    "EVAL, pipeline of 16|4000|50|16|EVAL $script 1 key:__rand_int__ $value"
    "9 GETs to 1 SET, of 16||50|16|mix"
)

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

# measure NAME COMMAND…: runs a server, and writes its count for each row to the file NAME.
measure() {
    local name=$1 row requests clients pipeline command before total dumps=0
    shift
    valgrind --tool=callgrind --callgrind-out-file="$work/$name.counts" --instr-atstart=no "$@" \
        >"$work/$name.log" 2>&1 </dev/null &
    pids[1]=$!
    wait_for "$name" takes_writes

    # Under valgrind every request is slow. Writing them all to the slow log would be counted, too.
    [[ $(ask config set slowlog-log-slower-than -1) == OK ]]
    send 16000 50 16 "SET key:__rand_int__ $value"
    send 16000 50 16 "HSET hash:__rand_int__ field $value"
    send_mix 100ms 50 16

    for row in "${rows[@]}"; do
        IFS='|' read -r _ requests clients pipeline command <<<"$row"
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
        dumps=$((dumps + 1))

        # The sum in the file itself is 0 once counting is off.
        total=$(callgrind_annotate "$work/$name.counts.$dumps" 2>/dev/null |
            awk '/PROGRAM TOTALS/ { print $1 }' | tr -d ,)
        ((total > 0)) || { echo "$name: nothing was counted" >&2; return 1; }
        echo $((total / requests)) >>"$work/$name"
    done
    stop_everything
}

# measure_node NAME PROGRAM
measure_node() {
    find_ports
    measure "$1" "$2" --listen "$(client_address 1)" --peer-listen "$(peer_address 1)" \
        --data-dir "$work/$1.data" --io-threads 1 --request-timeout-ms 600000
}

measure_node ours "$CACHED"
measure_node release "${RELEASED:?}/cached"
if command -v valkey-server >/dev/null; then
    find_ports
    # Its title would overwrite the environment, from which valgrind makes the names of its pipes.
    measure valkey valkey-server --bind "$HOST" --port "$PORT_BASE" --dir "$work" --save '' \
        --appendonly yes --appendfsync always --set-proc-title no
else
    [[ ${CI:-} != true ]] || { echo "valkey-server is not installed, and CI=true" >&2; exit 1; }
    touch "$work/valkey"
fi

printf '%s\n' "${rows[@]%%|*}" | paste - "$work/ours" "$work/release" "$work/valkey" | awk -F '\t' '
    BEGIN { printf "%-22s %9s %9s %6s %9s %6s\n", "", "now", "release", "ratio", "Valkey", "ratio" }
    {
        printf "%-22s %9d %9d %6.2f", $1, $2, $3, $2 / $3
        if ($4) printf " %9d %6.2f", $4, $2 / $4
        print ""
        if ($2 > 1.03 * $3) risen = risen sprintf("%s has risen by %.0f %%.\n", $1, 100 * $2 / $3 - 100)
    }
    END { printf "\n%s", risen ? risen : "No row has risen by more than 3 %.\n" }'
