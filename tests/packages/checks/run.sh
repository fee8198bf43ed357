#!/usr/bin/env bash
# run.sh NAME…: runs the checks containers, redis_conf, uploads, package or clients; ../README.md describes them.
set -euo pipefail
cd "$(dirname "$0")/../../.."
TARGET=$(realpath "${CARGO_TARGET_DIR:-target}")
export TARGET PATH=$TARGET/sim:$TARGET/servers/helm/bin:$PATH:$TARGET/linters/python/bin

for name in "${@:?name a check}"; do
    if [[ $name == clients ]]; then
        bash tests/packages/checks/clients.sh
    else
        # When the check exits, the kernel kills all processes of its namespace.
        unshare --net --mount --pid --mount-proc --kill-child \
            "$TARGET/linters/python/bin/python" -B "tests/packages/checks/$name.py"
    fi
done
