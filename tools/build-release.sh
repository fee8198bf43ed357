#!/usr/bin/env bash
# Builds cached and cachecli of an earlier commit into a folder, unless they are there already.
# Usage: build-release.sh COMMIT FOLDER TARGET
set -euo pipefail
commit=$1 folder=$2 target=$3

if [[ -x $folder/cached && -x $folder/cachecli ]]; then exit 0; fi
if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
    echo "commit $commit is not in this checkout: fetch the history with 'git fetch --unshallow'" >&2
    exit 1
fi
mkdir -p "$folder/source"
git archive "$commit" | tar -x -C "$folder/source"
# With today's profiles, the build reuses the dependencies that the tests have left in TARGET.
sed -n '/^\[profile/,$p' "$(dirname "$0")/../Cargo.toml" >"$folder/source/profiles.toml"
CARGO_BUILD_BUILD_DIR=$target "${CARGO:-cargo}" build --locked --bins --profile sim \
    --config "$folder/source/profiles.toml" \
    --manifest-path "$folder/source/Cargo.toml" --target-dir "$folder/build"
mv "$folder/build/sim/cached" "$folder/build/sim/cachecli" "$folder"
rm -rf "$folder/source" "$folder/build"
