#!/usr/bin/env bash
# verify.sh [STEP…]: runs these steps of `make verify` or all of them, and prints the time of each.
# A failed step doesn't stop the others. `list` names the steps.
#
#   QUICK  if set, each step gets its smallest budget
#   SEED   the first seed of the random steps; the clock gives one by default
set -euo pipefail
cd "$(dirname "$0")/.."

# The steps, the cheapest first. Each is the function below with its name, after `step_`.
steps=(
    'rdb        fuzzes the parser of RDB'
    'cases      runs the random tests with fresh seeds, and a long comparison with Redis'
    'memcheck   runs the tests of Lua under valgrind'
    'longest    checks that the longest commands cause no election'
    'paused     runs the demo and the first tier, paused for 0.7 s of each second'
    'install    installs the programs from git and from a crate'
    'optimized  runs the demo in the build that nodes use by default'
    'clients    runs all third-party clients'
    'small      runs nodes on small disks and with little memory, under five loads'
    'counts     counts instructions, and names the rows that have risen since the last release'
    'fuzz       fuzzes each parser under AddressSanitizer'
    'seeds      simulates clusters with fresh seeds'
    'mutants    breaks each rule, and checks that a test notices'
    'platforms  runs clippy for macOS, and tests builds for Windows and arm64'
    'packages   builds the packages, and installs them'
    'soak       runs the soak on the packaged build'
    'bench      runs a short benchmark of the packaged build'
)

# With CI=true, a check fails if it lacks a tool, instead of being skipped.
export CI=true
seed=${SEED:-$(date +%s)000}
quick=${QUICK:-}
make=${MAKE:-make}
read -ra cargo <<<"${CARGO:-cargo}"
mkdir -p "${CARGO_TARGET_DIR:-target}"
target=$(realpath "${CARGO_TARGET_DIR:-target}")

# These variables would narrow the commands of a step, which would then pass after a part of its work.
unset MAKEFLAGS MAKEOVERRIDES MAKELEVEL ONLY QUICK SEED SEEDS FIRST MINUTES MUTANT CONTROL PROGRAMS

# budget FULL SMALLEST: prints the one that this run uses.
budget() {
    if [[ -n $quick ]]; then echo "$2"; else echo "$1"; fi
}

run_make() { "$make" --no-print-directory CARGO="${cargo[*]}" "$@"; }
run_tests() { bash tools/test-some.sh --profile sim "$@"; }

step_rdb() {
    SEED=$seed FUZZ_SECONDS=$(budget 60 1) run_tests --lib types::rdb
}

step_cases() {
    PROPTEST_RNG_SEED=$seed FUZZ_SEED=$seed run_tests --lib --test wal --test protocols
    FAULTS_SEED=$seed run_tests --test end_to_end faults::
    FAULTS_SEED=$seed run_tests --test end_to_end resize_disasters::
    FIRST=$seed SEEDS=$(budget 100 4) run_tests --test replicas chaos::
    SEED=$seed COMMANDS=$(budget 200000 20000) run_tests --test compatibility differential
}

step_memcheck() {
    run_make memcheck
}

step_longest() {
    run_tests --test end_to_end the_longest_commands_cause_no_election -- --ignored
}

step_paused() {
    # Pausing the compiler would only take time.
    run_make build
    "${cargo[@]}" test --locked --no-run
    bash tools/paused.sh "$make" CARGO="${cargo[*]}" demo test
}

step_install() {
    CARGO_TARGET_DIR=$target/install bash tests/repository/install.sh
}

step_optimized() {
    run_make demo PROFILE=optimized
}

step_clients() {
    run_make clients PROFILE=sim ONLY="$(budget '' 'redis_cli curl')"
}

step_small() {
    SECONDS_PER_LOAD=$(budget 120 0) run_tests --test end_to_end small_machine::under \
        -- --ignored --test-threads=1 --nocapture
}

step_counts() {
    run_make instructions
}

step_fuzz() {
    run_make fuzz FUZZ_SECONDS="$(budget 15 1)"
}

step_seeds() {
    run_make sim FIRST="$seed" MINUTES="$(budget 15 1)"
}

step_mutants() {
    run_make mutants
}

step_platforms() {
    run_make platforms
}

# Without its tools, the build would be one without a training.
build_packaged() {
    run_make build PROFILE=packaged
    grep -qx profile-guided "$target/packaged/BUILD"
}

step_packages() {
    build_packaged
    run_make dist
    run_make build PROFILE=sim
    tests/packages/checks/run.sh package clients
}

step_soak() {
    build_packaged
    run_make soak SEED="$seed" MINUTES="$(budget 5 1)" SHARDS=1 PROFILE=packaged
}

step_bench() {
    build_packaged
    run_make bench QUICK=1
}

if [[ $* == list ]]; then
    printf '%s\n' "${steps[@]}"
    exit
fi

names=("${steps[@]%% *}")
read -ra chosen <<<"${*:-${names[*]}}"
for name in "${chosen[@]}"; do
    [[ " ${names[*]} " == *" $name "* ]] && continue
    echo "There is no step $name. Choose from: ${names[*]}" >&2
    exit 2
done

trap 'exit 130' INT
results=()
failed=()
for name in "${chosen[@]}"; do
    printf '\n==== %s\n' "$name"
    started=$SECONDS

    # In a condition, bash would go on after a failed command of the step.
    set +e
    (set -e; "step_$name")
    code=$?
    set -e

    verdict=passed
    if ((code != 0)); then
        verdict=FAILED
        failed+=("$name")
    fi
    results+=("$(printf '%-10s %5d s  %s' "$name" $((SECONDS - started)) "$verdict")")
    echo "${results[${#results[@]} - 1]}"
done

printf '\n'
printf '%s\n' "${results[@]}"
if ((${#failed[@]} > 0)); then
    echo "To repeat the failed steps: make verify ONLY='${failed[*]}' SEED=$seed${quick:+ QUICK=1}"
    exit 1
fi
