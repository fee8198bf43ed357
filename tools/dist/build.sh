#!/usr/bin/env bash
# build.sh PROGRAMS OUTPUT: packs cached and cachecli from the folder PROGRAMS as a tarball and, where
# Debian's tools are installed, as a .deb. The same commit and programs give the same bytes.
set -euo pipefail
if [[ $(uname) != Linux ]]; then
    echo "The packages are for Linux, and are built there. On this system: cargo install --locked --path ." >&2
    exit 1
fi
umask 022
mkdir -p "$2"
programs=$(realpath "$1") output=$(realpath "$2")
cd "$(dirname "$0")/../.."
work=$(mktemp -d "${TMPDIR:-/tmp}/raftcache-dist.XXXXXX")
trap 'rm -rf "$work"' EXIT
read -r _ version _ < <("$programs/cached" --version)
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --no-show-signature --format=%ct || date +%s)}
export SOURCE_DATE_EPOCH

root=$work/debian/raftcache
docs=$root/usr/share/doc/raftcache
for program in cached cachecli; do
    install -D --strip "$programs/$program" "$root/usr/bin/$program"
    "$programs/$program" --generate "$root/usr/share"
done
gzip -9n "$root"/usr/share/man/man1/*
install -D -m 644 -t "$docs" tools/dist/LICENSE-*
python3 tools/dist/manual.py "$docs/manual"
install -D -m 644 -t "$root/usr/share/raftcache" tools/dist/{alerts.yml,grafana.json}
python3 tools/dist/licences.py >"$docs/LICENSES-OF-DEPENDENCIES"

name=raftcache-$version-$(uname -m)-linux
cp -r "$root/usr" "$work/$name"
install -m 644 -t "$work/$name/share/raftcache" tools/dist/cached{.service,.env,-backup.service,-backup.timer}
tar --create --directory "$work" --sort=name --owner=0 --group=0 --numeric-owner \
    --mtime="@$SOURCE_DATE_EPOCH" "$name" | gzip -9n >"$output/$name.tar.gz"
echo "$output/$name.tar.gz"

if ! command -v dpkg-shlibdeps >/dev/null; then
    echo "No .deb was built, because dpkg-dev isn't installed."
    exit
fi
mv "$root"/usr/share/zsh/{site-functions,vendor-completions}
maintainer="${DEBFULLNAME:-The developers of raftcache} <${DEBEMAIL:-raftcache@example.invalid}>"
rm "$docs"/LICENSE-*
cat - tools/dist/LICENSE-MIT >"$docs/copyright" <<END
You may use raftcache under the Apache License 2.0, which is in
/usr/share/common-licenses/Apache-2.0, or under the licence below. The file
LICENSES-OF-DEPENDENCIES has the licences of the libraries that it contains.

END
gzip -9n >"$docs/changelog.gz" <<END
raftcache ($version) stable; urgency=medium

  * manual/reference/changelog.md says what has changed, and
    manual/operate/upgrade.md how to upgrade.

 -- $maintainer  $(date --utc --rfc-email --date="@$SOURCE_DATE_EPOCH")
END
install -D -m 644 -t "$root/lib/systemd/system" tools/dist/cached{.service,-backup.service,-backup.timer}
install -D -m 644 -t "$root/etc/cached" tools/dist/cached.env
install -D -t "$root/DEBIAN" tools/dist/debian/*
echo /etc/cached/cached.env >"$root/DEBIAN/conffiles"
cd "$root"
find usr lib -type f -print0 | sort -z | xargs -0 md5sum >DEBIAN/md5sums
cd "$work"
# dpkg-shlibdeps insists on this file, but needs nothing from it.
touch debian/control
libraries=$(dpkg-shlibdeps -O "$root"/usr/bin/*)
architecture=$(dpkg --print-architecture)
cat >"$root/DEBIAN/control" <<END
Package: raftcache
Version: $version
Architecture: $architecture
Maintainer: $maintainer
Installed-Size: $(du -sk --apparent-size "$root" | cut -f 1)
Depends: adduser, init-system-helpers (>= 1.52), ${libraries#*=}
Recommends: rclone
Section: database
Priority: optional
Description: replicated cache that speaks Redis
 A cluster of raftcache never loses a write that it has acknowledged. This package
 has the node, cached, and the command-line tool, cachecli. It starts no node.
END
deb=$output/raftcache_${version}_$architecture.deb
dpkg-deb --root-owner-group -Zxz --build "$root" "$deb" >/dev/null
echo "$deb"
