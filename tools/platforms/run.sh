#!/usr/bin/env bash
# run.sh PART…: checks on Linux what can be checked of the other systems, and installs what it needs.
#
#   macos     runs clippy for macOS. Nothing is linked or run.
#   windows   runs clippy for Windows, builds for it, and tests the result under Wine.
set -euo pipefail
cd "$(dirname "$0")/../.."

mkdir -p "${CARGO_TARGET_DIR:-target}/platforms"
tools=$(realpath "${CARGO_TARGET_DIR:-target}/platforms")
# shellcheck source=tools/platforms/toolchain.sh
source tools/platforms/toolchain.sh

step() { printf '\n==== %s\n' "$*"; }

# lint TARGET FLAG…: --all-targets leaves out the second tier of tests, so that needs a second run.
lint() {
    cargo clippy --locked --all-targets --target "$1" -- -D warnings "${@:2}"
    cargo clippy --locked --test '*' --target "$1" -- -D warnings "${@:2}"
}

check_macos() {
    local target=aarch64-apple-darwin
    step 'clippy for macOS'
    add_target $target check
    # Clippy links nothing, so the C code of the dependencies needs no compiler for macOS.
    CC_aarch64_apple_darwin=true CXX_aarch64_apple_darwin=true AR_aarch64_apple_darwin=true \
        lint $target
}

check_windows() {
    local target=x86_64-pc-windows-gnu
    step 'clippy and a build for Windows'
    .ci/install windows
    add_target $target build
    # For this target, clippy overlooks the `const` in a `thread_local!`.
    lint $target -A clippy::missing_const_for_thread_local
    # This is the profile of `cargo install`. Whether Lua can raise an error depends on it.
    cargo build --locked --release --bins --target $target
    start_wine
    trap stop_wine EXIT
    wrap_programs "$tools/../$target/release"

    step 'the unit tests under Wine'
    export CARGO_TARGET_X86_64_PC_WINDOWS_GNU_RUNNER=wine
    cargo test --locked --target $target --lib --bin cachecli

    # These tests run on Linux, and their nodes under Wine. CI=true lets none of them be skipped.
    export TESTED_PROGRAMS=$tools/programs CI=true
    step 'the demo, kills and restarts, and a cluster of mixed systems under Wine'
    cargo test --locked --test smoke --test platforms -- --include-ignored --test-threads=1
    step 'the comparison with Redis under Wine'
    bash tools/test-some.sh --test compatibility differential:: -- --test-threads=1
}

for part in "$@"; do
    case $part in
        macos) check_macos ;;
        windows) check_windows ;;
        *) echo "$part: the parts are macos and windows." >&2; exit 2 ;;
    esac
done
