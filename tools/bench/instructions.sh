#!/usr/bin/env bash
# Counts the CPU instructions that a single node needs per request, and shows the recorded
# numbers beside them. They vary less than times do, but compare only those of an idle machine: on a
# busy one, they can be a quarter higher. This needs valgrind, which slows everything down fifty
# times, and redis-benchmark. RECORD=1 saves the new numbers.
set -euo pipefail

NODES=1
work=$(mktemp -d "${TMPDIR:-/tmp}/raftcache-bench.XXXXXX")
DATA=$work
recorded=$(dirname "$0")/instructions.txt
program=$CACHED
source "$(dirname "$0")/../nodes.sh"
trap 'stop_everything; rm -rf "$work"' EXIT
trap 'exit 130' INT TERM

for tool in valgrind redis-benchmark; do
    command -v "$tool" >/dev/null || { echo "$tool is not installed"; exit 1; }
done
CACHED=$work/cached
cat >"$CACHED" <<END
#!/bin/sh
exec valgrind --tool=callgrind --callgrind-out-file='$work/counts' --instr-atstart=no '$program' \\
    --io-threads 1 --request-timeout-ms 600000 "\$@"
END
chmod +x "$CACHED"
find_ports
start_node 1 >"$work/log"
wait_for "the node" all_ready
cli seed --keys 10000 --value-bytes 256 >/dev/null
# Under valgrind every request is slow. Writing them all to the slow log would be counted, too.
exec 3<>"/dev/tcp/$HOST/$PORT_BASE"
printf 'HELLO 2\r\nCONFIG SET slowlog-log-slower-than -1\r\nQUIT\r\n' >&3
[[ $(cat <&3) == *+OK*+OK* ]]
exec 3>&-

control() { callgrind_control "$1" "${pids[1]}" >/dev/null 2>&1; }
dumps=0
touch "$work/new"

# Each of these two loads prints the number of requests that were answered.
get_and_set() {
    cli --output json bench --protocol resp --no-prepare --keep-keys --duration 3s "$@" |
        grep -o '"count":[0-9]*' | awk -F : '{ sum += $2 } END { print sum }'
}

# repeat COUNT WORDS…: redis-benchmark fails at the first error reply.
repeat() {
    local count=$1
    shift
    redis-benchmark -h "$HOST" -p "$PORT_BASE" -q -c 50 -P 16 -r 1000 -n "$count" "$@" >/dev/null &&
        echo "$count"
}

# measure NAME LOAD…: prints the instructions per request of a load.
measure() {
    local name=$1 requests instructions before
    shift
    control --instr=on
    requests=$("$@") || requests=0
    ((requests > 0)) || { echo "$name: the load has failed" >&2; return 1; }
    control --instr=off
    control --dump
    dumps=$((dumps + 1))
    # The sum in the file itself is 0 once counting is off.
    instructions=$(callgrind_annotate "$work/counts.$dumps" 2>/dev/null |
        awk '/PROGRAM TOTALS/ { print $1 }' | tr -d ,)
    ((instructions > 0)) || { echo "$name: nothing was counted" >&2; return 1; }
    before=$(awk -F '\t' -v name="$name" '$1 == name { print $2 }' "$recorded" 2>/dev/null) || true
    printf '%s\t%d\n' "$name" $((instructions / requests)) >>"$work/new"
    printf '%-30s %8d  recorded %8s\n' "$name" $((instructions / requests)) "${before:-nothing}"
}

measure 'SET, 1 client' get_and_set --read-share 0 --clients 1
measure 'SET, 50 clients, pipeline 16' get_and_set --read-share 0 --pipeline 16
measure 'GET, 50 clients' get_and_set --read-share 1
measure 'GET, 50 clients, pipeline 16' get_and_set --read-share 1 --pipeline 16
# There are 1,000 hashes, which stay small, and the script reads and writes one of 1,000 strings.
measure 'HSET, 50 clients, pipeline 16' repeat 16000 HSET hash:__rand_int__ field:__rand_int__ value
measure 'EVAL, 50 clients, pipeline 16' repeat 4000 \
    EVAL "redis.call('get', KEYS[1]) return redis.call('set', KEYS[1], ARGV[1])" 1 key:__rand_int__ value
if [[ -n ${RECORD:-} ]]; then mkdir -p "$(dirname "$recorded")" && cp "$work/new" "$recorded"; fi
