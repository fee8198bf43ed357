#!/usr/bin/env bash
# run.sh PROGRAM: runs the comparison with a temporary directory for the data, and deletes it at the
# end. The servers stop when PROGRAM stops.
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
