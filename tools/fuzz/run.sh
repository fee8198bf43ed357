#!/usr/bin/env bash
# run.sh FOLDER [TARGET…]: builds the fuzzer in FOLDER, and runs these targets or all of them. Each
# keeps its corpus, its findings and its log in FOLDER/runs/TARGET, and stops at its first finding.
#
# The targets start from inputs that our encoders make. They check round trips, the size of
# allocations, and that a result doesn't depend on how the input is split.
#
#   FUZZ_SECONDS  the time for each target; 300 by default
#   INPUT         a file to replay instead, with one target
#   FUZZ_FLAGS    further flags for libFuzzer, such as '-minimize_crash=1 -runs=100000' with INPUT
set -euo pipefail

work=$1
shift
read -ra cargo <<<"${CARGO:-cargo}"
read -ra more_flags <<<"${FUZZ_FLAGS:-}"
host=$(rustc --print host-tuple)
fuzzer=$work/$host/fuzz/raftcache-fuzz

fail() {
    echo "$1" >&2
    exit 1
}

build() {
    local flags=(
        -Zsanitizer=address -Cforce-frame-pointers=yes -Cpasses=sancov-module
        -Cllvm-args=-sanitizer-coverage-{level=4,inline-8bit-counters,pc-table,trace-compares}
    )
    compgen -G "$(rustc --print target-libdir)/*_rt.asan.*" >/dev/null ||
        fail "This Rust has no runtime of AddressSanitizer for $host. That of rustup for x86-64 Linux has one."

    # RUSTC_BOOTSTRAP lets a stable compiler accept the sanitizer, and --target keeps it out of build
    # scripts. On x86-64 Linux, the crate `cc` also applies it to C, such as Lua, and to C++. The only
    # C++ is libFuzzer, which must not be instrumented.
    RUSTC_BOOTSTRAP=1 RUSTFLAGS="${flags[*]}" CFLAGS=-DLUA_USE_APICHECK CXXFLAGS=-fno-sanitize=address \
        "${cargo[@]}" build --locked --manifest-path "$(dirname "$0")/Cargo.toml" \
        --features libfuzzer --profile fuzz --target "$host" --target-dir "$work"
}

# run TARGET ARGUMENT…
run() {
    local target=$1 allocation_mib=32 detects_leaks=1
    shift
    case $target in
    # A reply, a block of a snapshot and a script may take 64 MiB, in a buffer that grows by doubling.
    resp | binary | http | snapshot | rdb_* | lua_*) allocation_mib=129 ;;
    esac
    # This target keeps its interpreter, so most inputs seem to leak. The check at the exit remains.
    if [[ $target == lua_libraries ]]; then detects_leaks=0; fi

    mkdir -p "$work/runs/$target/findings"
    FUZZ_TARGET=$target "$fuzzer" -timeout=30 -malloc_limit_mb=$allocation_mib -detect_leaks=$detects_leaks \
        -artifact_prefix="$work/runs/$target/findings/" "$@" "${more_flags[@]}"
}

# fuzz TARGET
fuzz() {
    local target=$1 folder=$work/runs/$1
    mkdir -p "$folder/corpus"
    printf '%-14s ' "$target"
    # The longest input exceeds the limit for the head of an HTTP request.
    if FUZZ_CORPUS=$folder/corpus run "$target" -max_len=20000 -max_total_time="${FUZZ_SECONDS:-300}" \
        "$folder/corpus" >"$folder/log" 2>&1; then
        grep -a '^#[0-9]*.DONE' "$folder/log" || echo 'done'
        return
    fi

    echo "FAILED, see $folder/log"
    grep -a -m 2 -A 3 -E 'panicked at|ERROR: |Assertion' "$folder/log" | cut -c 1-300
    sed -n "s/.*Test unit written to /Replay it with: make fuzz ONLY=$target INPUT=/p" "$folder/log" | tail -n 1
    return 1
}

if [[ -n ${INPUT:-} && ($# != 1 || ! -f $INPUT) ]]; then
    fail 'A replay needs one target and a file: make fuzz ONLY=resp INPUT=file'
fi
build

export ASAN_OPTIONS=detect_odr_violation=0:${ASAN_OPTIONS:-}
# The sanitizer makes stack frames several times as large as those for which our limits are made.
ulimit -S -s 65536 || true

all=$(env -u FUZZ_TARGET "$fuzzer")
read -ra targets <<<"${*:-$all}"
for target in "${targets[@]}"; do
    [[ " $all " == *" $target "* ]] || fail "There is no target $target. Choose from: $all"
done

if [[ -n ${INPUT:-} ]]; then
    run "$1" "$INPUT"
    exit
fi

failed=()
for target in "${targets[@]}"; do
    fuzz "$target" || failed+=("$target")
done
((${#failed[@]} == 0)) || fail "These targets have failed: ${failed[*]}"
