#!/usr/bin/env bash
# run.sh PROGRAM: runs the comparison with a temporary directory for the data, and deletes it at the
# end. The servers stop when PROGRAM stops.
#
# src/main.rs lists the variables. An empty text in ONLY selects all rows that needn't be asked for by
# name. After `make bench-release`, the last release is measured too, with `--read-mode read-index`.
# The README's chart is a copy of readme.svg in the results.
#
# The manual's page internals/performance.md has the method of most rows. These are the others, by
# their text in ONLY:
#
#   three million    As `commands`, with strings of 100 bytes and hashes of one field. At the fixed
#                    rate, each latency counts from the time at which its request was due.
#   cluster port     Compares the cost of a pipelined SET with and without shards.
#   restart:         One node and one Valkey restart with five million values of 16 bytes, until the
#                    first reply. Valkey starts from its append-only file, whose first part is a
#                    snapshot. Neither server shortens its log meanwhile.
#   import           A million keys of 100 bytes move from a running Redis, without its delay for
#                    further replicas. For `--follow`, the keys are written to the source meanwhile.
#                    A proxy adds the delay to each round trip of both tools.
#   history          Pipelined SETs with and without `--history`.
#   replicas         One of three voters is down, and eight clients write values of 1 KiB. The read
#                    replica and the proxy that delays it share the cores and the disk with the voters.
#   links            The figure is the share of the link that 300 to 400 MB of random values of 10 kB
#                    use, in one round. Valkey has a replica or `valkey-cli --rdb` behind the link.
#                    The time runs from the end of an outage or the start of the replica or tool,
#                    until the replica has applied the data or the tool exits. All connections of a
#                    direction share the proxy's rate. The direction of the data has the whole delay,
#                    and connections that a read replica opens pass no proxy. A transfer that doesn't
#                    finish counts as 0 %.
#   shapes           The growth of `used_memory` for each key or element of common shapes, in one round.
#   applications     Pub/sub and blocked clients.
#   snapshots        The waits that a snapshot causes.
#
# The sections "Large collections", "More cores" and "Shards" of that page are selected by
# `collections` and `DEL`, and `shards:`. `large-failover` needs about 5 GB of
# memory and 6 GB of disk space.
#
# The simulator counts the messages per write of a cluster with 2 and with 33 shards:
#   cargo test --profile sim --test sim messages_per_request -- --ignored --nocapture
set -euo pipefail

# Valkey stays optional, because Debian 12 has no package of it.
if [[ ${CI:-} == true ]]; then
    for tool in redis-server redis-benchmark memcached etcd protoc npm; do
        command -v "$tool" >/dev/null || { echo "$tool is not installed, and CI=true" >&2; exit 1; }
    done
fi

# BullMQ is among the packages of `make clients`. Without it, its row is skipped.
clients=$(dirname "$0")/../../tests/compatibility/third_party/node
if command -v npm >/dev/null && ! cmp -s "$clients/package-lock.json" "$NODE_PACKAGES/installed"; then
    bash "$clients/install.sh" "$NODE_PACKAGES" "$clients/package-lock.json" >&2 || [[ ${CI:-} != true ]]
fi

WORK=$(mktemp -d "${TMPDIR:-/tmp}/raftcache-bench.XXXXXX")
export WORK
bench=
finish() {
    trap - EXIT
    if [[ -n $bench ]]; then kill "$bench" 2>/dev/null || true; fi
    wait
    # A server that was just killed may still have been writing.
    rm -rf "$WORK" 2>/dev/null || { sleep 1; rm -rf "$WORK"; }
}
trap finish EXIT
trap 'exit 130' INT TERM

# In the foreground, the shell would handle signals only after the program has ended.
"$1" &
bench=$!
wait "$bench"
