#!/usr/bin/env bash
# Counts the CPU instructions that a request takes, at a lone node and at three nodes: in this version,
# in the last release, and in a lone Valkey that syncs each write. It names each row that has risen by
# more than 2 % since the release. Two runs agree within 3 % for pipelines, and within 10 % without.
# This needs valgrind, faketime and Python.
#
# The tables also have the simulated misses of an instruction cache of 32 KiB, the number of requests
# that share a poll of the event loop, and the CPU time of a run without valgrind.
#
#   RELEASED  the folder with the last release, built with the same settings as CACHED
#   ONLY      counts only the rows whose title contains this text; `|` separates several texts
set -euo pipefail

here=$(dirname "$0")
NODES=3
work=$(mktemp -d "${TMPDIR:-/tmp}/raftcache-bench.XXXXXX")
DATA=$work
# shellcheck source=tools/nodes.sh
source "$here/../nodes.sh"

# An orderly stop would take minutes if the nodes' clocks are slowed.
kill_everything() {
    kill -KILL "${pids[@]}" || true
    stop_everything
} 2>/dev/null
trap 'kill_everything; rm -rf "$work"' EXIT
trap 'exit 130' INT TERM

for tool in valgrind faketime python3 redis-cli; do
    command -v "$tool" >/dev/null || { echo "$tool is not installed"; exit 1; }
done

value=$(printf '%0100d' 0)
script="redis.call('get',KEYS[1])return(redis.call('set',KEYS[1],ARGV[1]))"
limiter="local count = redis.call('INCR', KEYS[1])
    if count == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end
    if count > tonumber(ARGV[2]) then return 0 end
    return 1"
limiter_digest=$(printf %s "$limiter" | sha1sum | cut -d ' ' -f 1)
limit="EVALSHA $limiter_digest 1 limit:# 9000000000000 100"

# Each row has its title, its requests, its clients, its pipeline and its commands. The clients of three
# nodes connect to the leader, unless the title says otherwise. Collections have about ten members.
all_rows=(
    "GET|6400|1|32|GET key:#"
    "GET, at a follower|6400|1|32|GET key:#"
    "HLEN|6400|1|32|HLEN hash:#"
    "HGET|6400|1|32|HGET hash:# field5"
    "SET|6400|1|32|SET key:# $value"
    "INCR|6400|1|32|INCR count:#"
    "HSET|3200|1|32|HSET hash:# field5 one;HSET hash:# field5 other"
    "SADD or SREM|3200|1|32|SADD set:# new;SREM set:# new"
    "LPUSH or RPOP|3200|1|32|LPUSH list:# new;RPOP list:#"
    "XADD to a capped stream|3200|1|32|XADD jobs MAXLEN ~ 2000 * field $value"
    "PUBLISH|3200|1|32|PUBLISH channel:# $value"
    "EVAL|1600|1|32|EVAL $script 1 key:# $value"
    "Ten GETs to one SET|6400|1|32|$(printf 'GET key:#;%.0s' {1..10})SET key:# $value"
    "A limiter, 200 in flight|2000|1|200|$limit"
    "GET, 50 clients|3000|50|1|GET key:#"
    "SET, 50 clients|3000|50|1|SET key:# $value"
    "RPOP of nothing, 50 clients|3000|50|1|RPOP absent:#"
    "GET, 1 client|500|1|1|GET key:#"
    "SET, 1 client|500|1|1|SET key:# $value"
)
mapfile -t rows < <(printf '%s\n' "${all_rows[@]}" | awk -F '|' -v only="${ONLY:-}" '
    BEGIN { count = split(only "|", texts, "|") - 1 }
    { for (i = 1; i <= count; i++) if (texts[i] == "" || index($1, texts[i])) { print; next } }')
((${#rows[@]} > 0)) || { echo "ONLY=$ONLY: no row has this text in its title" >&2; exit 2; }

# A run for the CPU time has this many times the requests.
TIMED_RUNS=10

# A node that delays a sync under faketime waits until the next write comes, so this has a timeout.
says_ok() { [[ $(timeout 3 redis-cli -h "$HOST" -p "$PORT_BASE" "$@" 2>/dev/null) == OK ]]; }

# send TITLE REQUESTS CLIENTS PIPELINE COMMANDS
send() {
    local port=$PORT_BASE
    if [[ $1 == *follower* ]] && ((NODES > 1)); then port=$((PORT_BASE + 1)); fi
    python3 "$here/pipelines.py" "$HOST" "$port" "${@:2}"
}

# Stores the keys of all rows.
fill() {
    local writes="SET key:# $value;INCR count:#;XADD jobs * field $value;$limit"
    writes+=";HSET hash:# $(printf 'field%d value ' {0..9})"
    writes+=";SADD set:# $(printf 'member%d ' {0..9});RPUSH list:# $(printf 'item%d ' {0..9})"
    wait_for "the server" says_ok set ready yes
    [[ $(redis-cli -h "$HOST" -p "$PORT_BASE" script load "$limiter") == "$limiter_digest" ]]
    send fill 14000 1 70 "$writes"
}

# All servers get this environment. The first `counted` of them run under valgrind.
environment=()
counted=0

# start NUMBER COMMAND…
start() {
    local command=("${@:2}")
    if (($1 <= counted)); then
        command=(valgrind --tool=callgrind --callgrind-out-file="$work/counts$1" --instr-atstart=no
            --cache-sim=yes "--I1=32768,8,64" --compress-strings=no "${command[@]}")
    fi
    env "${environment[@]}" "${command[@]}" >>"$work/log$1" 2>&1 </dev/null &
    pids[$1]=$!
}

# start_nodes PROGRAM: starts all nodes, and makes the first one the leader.
start_nodes() {
    local number flags
    for number in $(members); do
        flags_of "$number"
        start "$number" "$1" "${flags[@]}" --io-threads 1 --request-timeout-ms 600000
    done
    wait_for "the nodes" all_ready
    wait_for "the election timeout" says_ok config set election-timeout-ms 10000
    [[ $(nodes_with_role leader) == node1 ]] || cli transfer node1 >/dev/null
    wait_for "the nodes" all_ready
}

# control OPTION: passes a command to valgrind in each counted server.
control() { callgrind_control "$1" "${pids[@]:1:counted}" >/dev/null 2>&1; }

# Prints the instructions and the misses per request, and the requests per poll, of a counted server.
read_counts() {
    awk -v requests="$2" '
        /^totals:/ { instructions = $2; misses = $5 }
        /^cfn=/ { is_poll = /=epoll_wait/ }
        /^calls=/ && is_poll { polls += substr($1, 7) }
        END {
            if (!instructions) exit 1
            printf "%d %d %.1f ", instructions / requests, misses / requests, requests / (polls ? polls : 1)
        }' "$work/counts$1".*
    rm "$work/counts$1".*
}

# count_rows NAME: writes a line for each row to the file NAME.counts.
count_rows() {
    local title requests clients pipeline commands number
    # Under valgrind, every request would enter the slow log.
    for number in $(seq "$counted"); do
        redis-cli -h "$HOST" -p $((PORT_BASE + number - 1)) config set slowlog-log-slower-than -1 >/dev/null
    done
    control --instr=on

    while IFS='|' read -r -u 3 title requests clients pipeline commands; do
        control --zero
        send "$title" "$requests" "$clients" "$pipeline" "$commands"
        control --dump
        for number in $(seq "$counted"); do read_counts "$number" "$requests"; done
        echo
    done 3< <(printf '%s\n' "${rows[@]}") >"$work/$1.counts"
}

# Prints the CPU time of all threads of all servers, in nanoseconds.
cpu_time() {
    local pid
    for pid in "${pids[@]}"; do cat "/proc/$pid"/task/*/schedstat; done |
        awk '{ sum += $1 } END { printf "%.0f", sum }'
}

# time_rows NAME: writes the nanoseconds per request of each row to the file NAME.times.
time_rows() {
    local title requests clients pipeline commands before
    while IFS='|' read -r -u 3 title requests clients pipeline commands; do
        before=$(cpu_time)
        send "$title" $((requests * TIMED_RUNS)) "$clients" "$pipeline" "$commands"
        echo $((($(cpu_time) - before) / (requests * TIMED_RUNS)))
    done 3< <(printf '%s\n' "${rows[@]}") >"$work/$1.times"
}

# measure_nodes NAME PROGRAM NODES
measure_nodes() {
    local NODES=$3 DATA=$work/$1.timed environment=() counted=0
    find_ports
    start_nodes "$2"
    fill
    time_rows "$1"
    stop_everything

    # No node could join under faketime, where a thread's wait for a timeout never ends.
    DATA=$work/$1.counted
    start_nodes "$2"
    fill
    stop_everything

    # The binary `faketime` would remain the parent process of a node, so only its library is used.
    environment=("LD_PRELOAD=$(faketime now printenv LD_PRELOAD)" "FAKETIME_TIMESTAMP_FILE=$work/clock")
    environment+=(FAKETIME_CACHE_DURATION=1 FAKETIME_XRESET=1 NO_FAKE_STAT=1)
    counted=$((NODES > 1 ? 2 : 1))
    echo '+0 x1' >"$work/clock"
    start_nodes "$2"

    # The clocks are slowed 400 times, or the timers would fire far more often per request than they do
    # without valgrind. Each node reads the file once a second.
    echo '+0 x0.0025' >"$work/clock.new"
    mv "$work/clock.new" "$work/clock"
    sleep 2

    # By the slow clocks, syncs are quick. After these, no node delays one any more.
    for _ in 1 2 3 4; do wait_for "a write" says_ok set ready yes; done
    count_rows "$1"
    kill_everything
}

measure_valkey() {
    local NODES=1 counted step
    for step in time_rows count_rows; do
        if [[ $step == count_rows ]]; then counted=1; else counted=0; fi
        find_ports
        mkdir "$work/$step"
        # Its title would overwrite the environment, from which valgrind makes the names of its pipes.
        start 1 valkey-server --bind "$HOST" --port "$PORT_BASE" --dir "$work/$step" --save '' \
            --appendonly yes --appendfsync always --set-proc-title no --hz 1
        fill
        "$step" valkey
        kill_everything
    done
}

command -v valkey-server >/dev/null || { echo "valkey-server is not installed"; exit 1; }
measure_nodes alone "$CACHED" 1
measure_nodes three "$CACHED" 3
measure_nodes released-alone "${RELEASED:?}/cached" 1
measure_nodes released-three "$RELEASED/cached" 3
measure_valkey

# columns NAME…: prints the title of each row, and then the counts and the time of these measurements.
columns() {
    local name files=()
    for name in "$@"; do files+=("$work/$name.counts" "$work/$name.times"); done
    paste -d '|' <(printf '%s\n' "${rows[@]%%|*}") <(paste "${files[@]}")
}

columns alone released-alone valkey | awk -F '|' -v risen="$work/risen" '
    BEGIN {
        format = "%-28s %8s %8s %6s %8s %6s %7s %7s %8s %6s %8s %7s\n"
        printf "%-28s %40s %15s %8s %23s\n", "", "instructions", "misses", "requests", "CPU time, µs"
        printf format, "a lone node", "now", "release", "ratio", "Valkey", "ratio", "now", "Valkey", "per poll",
            "now", "release", "Valkey"
    }
    function us(ns) { return sprintf("%.1f", ns / 1000) }
    {
        split($2, n, " ")
        printf format, $1, n[1], n[5], sprintf("%.2f", n[1] / n[5]), n[9], sprintf("%.2f", n[1] / n[9]),
            n[2], n[10], n[3], us(n[4]), us(n[8]), us(n[12])
        if (n[1] > 1.02 * n[5]) printf "%s, alone, has risen by %.0f %%.\n", $1, 100 * n[1] / n[5] - 100 >>risen
    }'

# The second follower is taken to do what the first does, except for the clients of the first.
columns three released-three | awk -F '|' -v risen="$work/risen" '
    BEGIN {
        format = "%-28s %8s %8s %8s %8s %6s %7s %8s %6s %8s\n"
        printf "\n%-28s %42s %7s %8s %15s\n", "", "instructions", "misses", "requests", "CPU time, µs"
        printf format, "three nodes", "leader", "follower", "all", "release", "ratio", "leader", "per poll",
            "now", "release"
    }
    function us(ns) { return sprintf("%.1f", ns / 1000) }
    {
        split($2, n, " ")
        followers = $1 ~ /follower/ ? 1 : 2
        all = n[1] + followers * n[4]
        released = n[8] + followers * n[11]
        printf format, $1, n[1], n[4], all, released, sprintf("%.2f", all / released), n[2], n[3], us(n[7]), us(n[14])
        if (all > 1.02 * released) printf "%s has risen by %.0f %%.\n", $1, 100 * all / released - 100 >>risen
    }'

echo
cat "$work/risen" 2>/dev/null || echo "No row has risen by more than 2 %."
