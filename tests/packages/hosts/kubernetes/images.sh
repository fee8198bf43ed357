#!/usr/bin/env bash
# images.sh FOLDER: builds the images raftcache:new, raftcache:old and pause, and makes FOLDER a root
# of containerd that has them. The old image has the last release's programs and Containerfile.
set -euo pipefail

base=docker.io/library/debian:bookworm-slim
buildah() { command buildah --root "$PWD/images" --runroot "$PWD/images.run" --storage-driver overlay "$@"; }

# build TAG STAGE: builds the last stage of the Containerfile on standard input. The folder STAGE
# stands for the build stage.
build() {
    sed -n '/^FROM.*slim/,$p' >Containerfile
    buildah build --quiet --pull-never --isolation chroot --build-context "build=$2" \
        --file Containerfile --tag "localhost/$1" context
}

mkdir context
container=$(buildah from scratch)
buildah add --quiet "$container" "$TARGET/hosts/base.tar"
buildah config --env PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin "$container"
buildah commit --quiet --rm "$container" $base

build raftcache:new "$STAGE" <"$ROOT/tools/dist/Containerfile"

install -D --strip -t old/unpacked/bin "$RELEASED"/{cached,cachecli}
cp -r "$STAGE"/{etc,rclone} old
git -C "$ROOT" show "$RELEASE_COMMIT:tools/dist/Containerfile" | build raftcache:old "$PWD/old"

# The process of this image holds the namespaces of a pod.
printf '%s\n' "FROM $base" 'ENTRYPOINT ["sleep", "infinity"]' | build pause "$STAGE"

# Each guest would need long to unpack the images, so their containerd does it here, once.
for program in containerd ctr; do
    debugfs -R "dump -p /usr/bin/$program $program" "$TARGET/hosts/disk" 2>/dev/null
done
printf '%s\n' 'version = 2' 'disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]' >config.toml
./containerd --config config.toml --root "$1" --state "$PWD/state" --address "$PWD/socket" --log-level error &
containerd=$!
for image in localhost/{raftcache:new,raftcache:old,pause:latest}; do
    buildah push --quiet "$image" "docker-archive:${image##*:}.tar:$image"
    ./ctr --address "$PWD/socket" --namespace k8s.io images import "${image##*:}.tar"
done
kill $containerd
wait $containerd
