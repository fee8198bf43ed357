#!/usr/bin/env bash
# Builds cached and cachecli of an earlier commit into a folder, unless they are there already.
# Usage: build-release.sh COMMIT FOLDER TARGET [PROFILE]
set -euo pipefail
commit=$1 folder=$2 target=$3 profile=${4:-sim}

if [[ -x $folder/cached && -x $folder/cachecli ]]; then exit 0; fi
if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
    echo "commit $commit is not in this checkout: fetch the history with 'git fetch --unshallow'" >&2
    exit 1
fi
mkdir -p "$folder/source"
git archive "$commit" | tar -x -C "$folder/source"

# With today's profiles in place of its own, the build reuses the dependencies that the tests have
# left in TARGET, and differs from ours only in its source.
manifest=$folder/source/Cargo.toml
git show "$commit:Cargo.toml" | sed '/^\[profile/,$d' >"$manifest"
sed -n '/^\[profile/,$p' "$(dirname "$0")/../Cargo.toml" >>"$manifest"

read -ra cargo <<<"${CARGO:-cargo}"
CARGO_BUILD_BUILD_DIR=$target "${cargo[@]}" build --locked --bins --profile "$profile" \
    --manifest-path "$manifest" --target-dir "$folder/build"
mv "$folder/build/$profile/cached" "$folder/build/$profile/cachecli" "$folder"
rm -rf "$folder/source" "$folder/build"
