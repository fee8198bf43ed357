#!/usr/bin/env bash
# Runs in the guest at each boot. It takes the checks from the file `checks`, and then switches off.
# A check that reboots leaves its name there, and goes on afterwards.
set -euo pipefail
cd /job
trap 'systemctl poweroff --force' EXIT

while [[ -s checks ]]; do
    name=$(head -n 1 checks)
    echo "==== $name"
    bash -Eeuo pipefail -c "trap 'echo \"$name: this has failed: \$BASH_COMMAND\"' ERR; source ./expect.sh; source ./$name.sh"
    sed -i 1d checks
done
echo 'All checks have passed.'
