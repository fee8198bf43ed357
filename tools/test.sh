#!/usr/bin/env bash
# test.sh TIER…: runs these tiers of tests, and ends with one summary of them.
#
#   first    what plain `cargo test` runs, in the unoptimised build of the demo
#   second   in an optimised build, those tests with all their cases and seeds, and the suites that
#            Cargo.toml marks with `test = false`
set -euo pipefail
cd "$(dirname "$0")/.."

# Tests with real processes mostly wait, so more of them run at once than there are cores.
export RUST_TEST_THREADS=${RUST_TEST_THREADS:-$(($(bash tools/cores.sh) + 2))}
# A shell on macOS allows only 256 open files, which is too few for the tests.
if [[ $(uname) == Darwin ]]; then ulimit -S -n 8192; fi

log=$(mktemp)
trap 'rm -f "$log"' EXIT
code=0

# CARGO may have arguments, such as a toolchain.
read -ra cargo <<<"${CARGO:-cargo}"
cargo_test() {
    "${cargo[@]}" test --locked --no-fail-fast "$@" 2>&1 | tee -a "$log" || code=1
}

# Documentation has no slow tests, so only the first tier runs those.
run_second_tier() {
    cargo_test --profile sim --lib --bin cachecli --test '*'
}

# Rust's test harness counts a test that lacks its tool as passed. Such a test has printed a line.
print_summary() {
    awk -v code="$code" '
        /^test result: / { passed += $4; failed += $6; ignored += $8 }
        match($0, /skipped: [^ ]+: .*/) {
            line = substr($0, RSTART)
            print line
            split(line, words, " ")
            if (!seen[words[2]]++) skipped++
        }
        END {
            if (ignored) print ignored " more are meant for other commands or systems, and were ignored."
            if (code && !failed) print "A suite did not build, or has crashed."
            printf "%d passed, %d failed, %d skipped\n", passed - skipped, failed, skipped
        }
    ' "$log"
}

for tier in "${@:?name a tier: first or second}"; do
    case $tier in
        first) cargo_test ;;
        second) run_second_tier ;;
        *) echo "$tier: the tiers are first and second." >&2; exit 2 ;;
    esac
done
print_summary
exit "$code"
