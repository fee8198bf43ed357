#!/usr/bin/env bash
# pgo.sh TARGET: builds the binaries of the packages in TARGET/packaged, with profile-guided
# optimization. Without the tools for that, they are a build of the profile `lto`. The file BUILD
# beside them says which. TARGET is cargo's directory.
#
# It builds an instrumented `cached`, runs the training on up to six nodes at free ports on loopback,
# and builds both binaries with the recorded profile. C code, such as Lua's, gets no profile. A failed
# training fails the build. llvm-profdata may be in rustup's toolchain, in PATH, or in
# target/servers/llvm/bin, where `.ci/install all` puts it.
#
# A second run neither compiles nor trains, unless the sources, the commit or the training changed.
set -euo pipefail
mkdir -p "$1"
target=$(realpath "$1")
cd "$(dirname "$0")/../.."
read -ra cargo <<<"${CARGO:-cargo}"
rustc=${RUSTC:-rustc}
host=$("$rustc" -vV | sed -n 's/^host: //p')
llvm=$("$rustc" -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
libraries=$("$rustc" --print target-libdir)
work=$target/pgo
built=$work/$host/lto
profile=$work/cached.profdata

# publish FOLDER NAME: copies the binaries to TARGET/packaged, and records the name of their build.
publish() {
    mkdir -p "$target/packaged"
    install -C "$1/cached" "$1/cachecli" "$target/packaged"
    echo "$2" >"$target/packaged/BUILD"
}

# fall_back REASON: makes a build without the training, and exits.
fall_back() {
    echo "This build is not profile-guided, because $1" >&2
    "${cargo[@]}" build --locked --profile lto --bins --target-dir "$target"
    publish "$target/lto" release
    exit
}

# The format of raw profiles changes between the major versions of LLVM.
find_profdata() {
    local tool
    for tool in {"$libraries/../bin/","$target/servers/llvm/bin/",}llvm-profdata "llvm-profdata-$llvm"; do
        if [[ $("$tool" --version 2>/dev/null) == *"LLVM version $llvm."* ]]; then
            echo "$tool"
            return
        fi
    done
    return 1
}

# cargo_with FLAG COMMAND ARGUMENT…: runs cargo with one more flag for all crates. Both builds may
# differ only in that flag: another profile or target of cargo changes the hashes in the symbols, by
# which LLVM finds a function's counts. Cargo keeps the results for each set of flags apart.
cargo_with() {
    local flags
    read -ra flags <<<"${RUSTFLAGS:-}"
    if [[ -n ${CARGO_ENCODED_RUSTFLAGS:-} ]]; then flags=("$CARGO_ENCODED_RUSTFLAGS"); fi
    flags+=("$1")

    # The encoded form allows spaces in a path. --target keeps the flags from the build scripts.
    CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && echo "${flags[*]}") \
        "${cargo[@]}" "$2" --locked --profile lto --target "$host" --target-dir "$work" "${@:3}"
}

train() {
    # The training needs cachecli only to set up clusters, and discards its counts. The cheapest way
    # to get one is to link the library that is built already, without optimization.
    cargo_with -Cprofile-generate rustc --bin cachecli -- -Copt-level=0 -Cdebuginfo=0

    rm -rf "$work/raw" "$work/trained"
    LLVM_PROFILE_FILE=$work/raw/%p-%m.profraw python3 -B tools/dist/training/train.py "$built"
    "$profdata" merge --output "$profile" "$work"/raw/*.profraw
    rm -r "$work/raw"
}

[[ $(uname) == Linux ]] || fall_back 'the training needs Linux.'
runtime=("$libraries"/libprofiler_builtins-*.rlib)
[[ -f ${runtime[0]} ]] || fall_back 'this Rust has no profiler runtime. Install Rust with rustup.'
profdata=$(find_profdata) ||
    fall_back "llvm-profdata of LLVM $llvm is missing. Run: rustup component add llvm-tools"
command -v python3 >/dev/null || fall_back 'the training needs python3.'

cargo_with -Cprofile-generate build --bin cached
inputs=$(cat "$built/cached" tools/dist/training/*.py | sha256sum)
if [[ ! -f $profile || $(cat "$work/trained" 2>/dev/null) != "$inputs" ]]; then
    train
    echo "$inputs" >"$work/trained"
fi

# rustc lists the profile among the sources of each crate, so cargo notices a new one.
cargo_with "-Cprofile-use=$profile" build --bins
publish "$built" profile-guided
echo "The profile-guided build is in $target/packaged."
