#!/usr/bin/env bash
# run.sh PART…: checks on Linux what can be checked of the other systems, and installs what it needs.
#
#   macos     runs clippy for macOS. Nothing is linked or run.
#   windows   runs clippy for Windows, builds for it, and tests the result under Wine.
#   arm64     builds for Linux on arm64, and tests the result under qemu-user.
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

# test_programs FOLDER EMULATOR: runs tests on this machine, whose nodes are the scripts in a folder.
test_programs() {
    # CI=true lets no test be skipped.
    export TESTED_PROGRAMS=$1 CI=true
    step "the demo, kills and restarts, and clusters of mixed platforms under $2"
    cargo test --locked --test smoke --test platforms -- --include-ignored --test-threads=1
    step "the comparison with Redis under $2"
    bash tools/test-some.sh --test compatibility differential:: -- --test-threads=1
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
    wrap_for_wine "$tools/../$target/release"

    step 'the unit tests under Wine'
    export CARGO_TARGET_X86_64_PC_WINDOWS_GNU_RUNNER=wine
    cargo test --locked --target $target --lib --bin cachecli

    UNDER_WINE=1 test_programs "$tools/programs" Wine
}

check_arm64() {
    local target=aarch64-unknown-linux-gnu
    step 'a build for arm64'
    .ci/install arm64
    export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
    add_target $target build
    # This profile is optimised and checks all assertions. Lua gets the level of the packages,
    # because GCC fuses a multiplication and an addition only from level 2 on.
    cargo build --locked --profile sim --config profile.sim.package.mlua-sys.opt-level=3 \
        --bins --target $target
    wrap_for_qemu "$tools/../$target/sim"

    test_programs "$tools/programs-arm64" qemu
}

for part in "$@"; do
    # Each part has a subshell, so that its variables and its trap don't affect the next one.
    case $part in
        macos) (check_macos) ;;
        windows) (check_windows) ;;
        arm64) (check_arm64) ;;
        *) echo "$part: the parts are macos, windows and arm64." >&2; exit 2 ;;
    esac
done
