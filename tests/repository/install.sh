#!/usr/bin/env bash
# Checks that the programs can be installed from the repository and from a package, and that they
# work outside of the checkout. The builds share CARGO_TARGET_DIR, so the dependencies are
# compiled once.
set -euo pipefail
cd "$(dirname "$0")/../.."
target=${CARGO_TARGET_DIR:?}
work=$(mktemp -d "${TMPDIR:-/tmp}/raftcache-install.XXXXXX")
trap 'rm -rf "$work"' EXIT

# Only a release names its commit. Its speed doesn't matter here.
export CARGO_PROFILE_RELEASE_OPT_LEVEL=0

# Cargo never looks for changes in its own checkouts. It would reuse the commit that the build script
# has found in an earlier build in this folder, or in an earlier run's package.
for output in "$target"/release/build/raftcache-*/output; do
    grep -qs "SOURCE=$(git rev-parse --short=7 HEAD) " "$output" || rm -f "$output"
done
cargo install --quiet --locked --git "file://$PWD" --rev "$(git rev-parse HEAD)" \
    --root "$work/from-git" raftcache
cargo package --quiet --locked --no-verify
package=$target/package/raftcache-$(cargo pkgid | sed 's/.*[@#]//').crate
tar -xf "$package" -C "$work"
ls "$work"/raftcache-*/tools/dist/LICENSE-{MIT,APACHE} >/dev/null
(cd "$work/$(basename "$package" .crate)" &&
    cargo install --quiet --locked --path . --root "$work/from-package")
for way in from-git from-package; do
    (
        NODES=1 HOST=127.0.0.1 PORT_BASE=1 PEER_BASE=2 DATA=$work/$way/data
        CACHED=$work/$way/bin/cached CACHECLI=$work/$way/bin/cachecli
        source tools/nodes.sh
        trap stop_everything EXIT
        find_ports
        [[ $("$CACHED" --version) == *"($(git rev-parse HEAD | cut -c 1-7)"* ]]
        cd "$work"
        start_node 1 >"$work/$way/log"
        wait_for "the node" all_ready
        cli set greeting hello
        [[ $(cli get greeting) == hello ]]
    )
    echo "The programs installed $way work."
done
