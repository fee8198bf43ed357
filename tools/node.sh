#!/usr/bin/env bash
# Runs one node of the cluster in this terminal: node.sh NUMBER
set -euo pipefail
source "$(dirname "$0")/nodes.sh"

if [[ ! $1 =~ ^[1-9][0-9]*$ ]]; then
    echo "node$1: the nodes are called node1, node2 and so on." >&2
    exit 2
fi
if (($1 > NODES * SHARDS)); then
    if ((SHARDS > 1)); then larger=SHARDS=$((($1 - 1) / NODES + 1)); else larger=NODES=$1; fi
    echo "A cluster of $((NODES * SHARDS)) has no node$1; for a larger one, add $larger." >&2
    exit 1
fi
flags_of "$1"
echo "$CACHED ${flags[*]}"
exec "$CACHED" "${flags[@]}"
