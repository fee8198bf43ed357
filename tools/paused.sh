#!/usr/bin/env bash
# paused.sh COMMAND…: runs a command, and suspends it with all its children for 0.7 s of each second.
# A test that relies on the speed of its machine fails that way.
set -euo pipefail

# With job control, the command gets a process group of its own.
set -m
"$@" </dev/null &
group=$!
set +m
trap 'kill -KILL -- "-$group" 2>/dev/null || true' EXIT

while sleep 0.3 && kill -0 "$group" 2>/dev/null; do
    kill -STOP -- "-$group" 2>/dev/null || break
    sleep 0.7
    kill -CONT -- "-$group" 2>/dev/null || break
done
wait "$group"
