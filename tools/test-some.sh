#!/usr/bin/env bash
# test-some.sh ARGUMENT…: runs `cargo test` with these arguments, and fails if one of the suites that
# they name runs no test. Cargo passes then, so a renamed test would leave a check empty.
set -euo pipefail

log=$(mktemp)
trap 'rm -f "$log"' EXIT

# CARGO may have arguments, such as a toolchain.
read -ra cargo <<<"${CARGO:-cargo}"
"${cargo[@]}" test --locked "$@" | tee "$log"

if grep -q '^test result: ok\. 0 passed' "$log" || ! grep -q '^test result: ' "$log"; then
    echo "No test matches in a suite of: cargo test $*" >&2
    exit 1
fi
