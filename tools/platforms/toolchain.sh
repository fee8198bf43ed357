# shellcheck shell=bash
# Functions that prepare this Linux machine to build for macOS, Windows and arm64. run.sh sources
# this file, and sets `tools` to the folder for all that is installed or built here.

: "${tools:?}"

# add_target TARGET COMMAND: provides the standard library for a target. Where rustup can't download
# it, it is made from its sources. COMMAND is `build`, or `check` if nothing will be linked.
add_target() {
    local target=$1 command=$2 version sysroot
    if [[ -d $(rustc --print target-libdir --target "$target") ]]; then return; fi
    version=$(rustc --version | cut -d ' ' -f 2)
    sysroot=$tools/std-$version-$target
    if [[ ! -d $sysroot ]]; then
        if rustup target add "$target" 2>/dev/null; then return; fi
        build_standard_library "$target" "$command" "$version" "$sysroot"
    fi
    export "CARGO_TARGET_$(tr 'a-z-' 'A-Z_' <<<"$target")_RUSTFLAGS=--sysroot=$sysroot"
}

# build_standard_library TARGET COMMAND VERSION SYSROOT: only this step uses unstable features of
# cargo, so the project itself is built as it is by users.
build_standard_library() {
    local target=$1 command=$2 sources=$tools/rust-src-$3 sysroot=$4
    local project=$tools/empty libraries=$tools/empty/sysroot/lib/rustlib/$1/lib kind=rlib
    if [[ $command == check ]]; then kind=rmeta; fi
    if [[ ! -d $sources ]]; then
        if ! command -v micromamba >/dev/null; then
            echo "Rust's standard library for $target is missing. Install rustup or micromamba." >&2
            return 1
        fi
        micromamba create --yes --quiet --prefix "$sources" --override-channels \
            --channel conda-forge --no-deps "rust-src=$3"
    fi
    rm -rf "$project"
    mkdir -p "$project/src" "$libraries"
    printf '[package]\nname = "empty"\nedition = "2024"\n[workspace]\n' >"$project/Cargo.toml"
    : >"$project/src/lib.rs"
    RUSTC_BOOTSTRAP=1 __CARGO_TESTS_ONLY_SRC_ROOT=$sources/lib/rustlib/src/rust/library \
        CARGO_PROFILE_RELEASE_OPT_LEVEL=1 cargo "$command" --release --target "$target" \
        -Zbuild-std=std,panic_abort,test --manifest-path "$project/Cargo.toml" --target-dir "$project/target"
    cp "$project/target/$target/release/build/"*/*/out/*."$kind" "$libraries"
    if [[ $command == build ]]; then cp "$project/target/$target/release/build/"*/*/out/*.rmeta "$libraries"; fi
    mv "$project/sysroot" "$sysroot"
    rm -rf "$project"
}

# Starts a Wine of its own, which stays until stop_wine. Otherwise it would end with each process.
start_wine() {
    export WINEPREFIX=$tools/wine WINEDEBUG=-all WINEDLLOVERRIDES='mscoree,mshtml,winemenubuilder.exe='
    local random=$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll
    mkdir -p "$WINEPREFIX"
    stop_wine
    wineserver --persistent
    wineboot --init >/dev/null 2>&1 </dev/null
    if [[ ! -f $random ]]; then
        x86_64-w64-mingw32-gcc -shared -o "$random" tools/platforms/process_prng.c -ladvapi32
    fi
}

# Kills all processes of that Wine, and of no other.
stop_wine() {
    wineserver --kill || true
    wineserver --wait
}

# wrap_for_wine FOLDER: makes scripts that run the two programs in this folder under Wine.
wrap_for_wine() {
    local program
    mkdir -p "$tools/programs"
    for program in cached cachecli; do
        printf '#!/bin/bash\nexport WINEPREFIX=%q WINEDEBUG=-all\nexec %q %q "$@"\n' \
            "$WINEPREFIX" "$(command -v wine)" "$1/$program.exe" >"$tools/programs/$program"
        chmod +x "$tools/programs/$program"
    done
}

# wrap_for_qemu FOLDER: makes scripts that run the two programs in this folder under qemu-user.
wrap_for_qemu() {
    local program script library=$tools/own_path.so
    aarch64-linux-gnu-gcc -shared -fPIC -o "$library" tools/platforms/own_path.c
    mkdir -p "$tools/programs-arm64"
    for program in cached cachecli; do
        script=$tools/programs-arm64/$program
        # Neoverse N1 is the core of Graviton2.
        local command=(
            "$(command -v qemu-aarch64)" -cpu neoverse-n1 -L /usr/aarch64-linux-gnu
            -E "LD_PRELOAD=$library" -E "WRAPPER_SCRIPT=$script" "$1/$program"
        )
        printf '#!/bin/bash\nexec %s"$@"\n' "$(printf '%q ' "${command[@]}")" >"$script"
        chmod +x "$script"
    done
}
