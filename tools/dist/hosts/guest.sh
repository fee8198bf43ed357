#!/usr/bin/env bash
# Runs in the guest at each boot. It takes the checks from the file `checks`, and then switches off.
# A check that reboots leaves its name there, and goes on afterwards.
set -euo pipefail
cd /job
trap 'systemctl poweroff --force' EXIT

# wait_for COMMAND…: repeats a command until it succeeds. The emulated processor is slow.
wait_for() {
    local until=$((SECONDS + 180))
    until "$@" >/tmp/waiting 2>&1; do
        if ((SECONDS > until)); then
            echo "gave up waiting for: $*"
            cat /tmp/waiting
            return 1
        fi
        sleep 1
    done
}

# expect TEXT COMMAND…: fails unless the command succeeds and prints a match of this expression.
expect() {
    local output
    output=$("${@:2}" 2>&1) && [[ $output =~ $1 ]] && return
    echo "expected '$1' from: ${*:2}"$'\n'"$output"
    return 1
}

export -f wait_for expect
while [[ -s checks ]]; do
    name=$(head -n 1 checks)
    echo "==== $name"
    bash -Eeuo pipefail -c "trap 'echo \"$name: this has failed: \$BASH_COMMAND\"' ERR; source ./$name.sh"
    sed -i 1d checks
done
echo 'All checks have passed.'
