#!/usr/bin/env bash
# Runs all nodes of a cluster in this terminal, until Ctrl-C. The data stays, and the next start
# uses it again.
set -euo pipefail
source "$(dirname "$0")/nodes.sh"
TOGETHER=1

# Prints each line of the input with the node's name in front. It ignores Ctrl-C, to show what the
# node logs while it stops.
with_name() {
    trap '' INT TERM
    local line
    while IFS= read -r line; do printf '%s | %s\n' "$1" "$line"; done
}

finish() {
    trap '' INT TERM
    echo "Stopping."
    stop_everything
    echo "The nodes of this terminal have stopped. 'make cluster${OVERRIDES:+ $OVERRIDES}' starts them again with the data in $DATA."
    exit 0
}
trap finish INT TERM
trap stop_everything EXIT

check_ports
for number in $(seq $((NODES * SHARDS))); do
    start_node "$number" > >(with_name "node$number")
done
wait_for "a leader and all members" all_ready
stored=$(cli shards --output raw 2>/dev/null | grep -c $'\t' || true)
if ((stored > SHARDS)); then
    echo "The data in $DATA belongs to $stored shards: add SHARDS=$stored, or run 'make clean-data'." >&2
    exit 1
fi
if ((SHARDS > 1)); then add_shards "$SHARDS"; fi

echo
echo "In another terminal, begin with:"
printf '    export PATH=%q:"$PATH"\n\n' "$(cd "$(dirname "$CACHECLI")" && pwd)"
for number in $(seq $((NODES * SHARDS))); do
    cat <<END
node$number   process ${pids[$number]}
    cachecli --addr $(client_address "$number") set greeting hello
    cachecli --addr $(client_address "$number") get greeting
    kill -9 ${pids[$number]}
END
done
echo
if ((SHARDS > 1)); then
    echo "The shards:  cachecli --addr $(all_addresses) shards"
    echo "As a client of Redis Cluster:  redis-cli -c -u redis://$(cluster_address 1)"
fi
cat <<END
All nodes:   cachecli --addr $(all_addresses) status
The cluster of $((NODES * SHARDS)) is ready. Ctrl-C stops it.
END

# If one node is killed, the others go on.
while ((${#pids[@]} > 0)); do
    for number in "${!pids[@]}"; do
        runs "${pids[$number]}" && continue
        unset "pids[$number]"
        echo "node$number has stopped. To start it again, type in another terminal:"
        echo "    make node$number${OVERRIDES:+ $OVERRIDES}"
    done
    # Waits half a second, but a signal can end the wait at once.
    sleep 0.5 &
    { wait $! || true; } 2>/dev/null
done
echo "The nodes of this terminal have stopped."
