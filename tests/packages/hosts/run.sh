#!/usr/bin/env bash
# run.sh NAME…: runs the checks systemd, docker or kubernetes in Debian guests; ../README.md
# describes them. No guest needs hardware virtualization, and none has a route out.
set -euo pipefail
cd "$(dirname "$0")/../../.."
target=$(realpath "${CARGO_TARGET_DIR:-target}")
built=$target/hosts
work=$(mktemp -d "${TMPDIR:-/tmp}/raftcache-hosts.XXXXXX")
trap 'rm -rf "$work"' EXIT
job=$work/job
stage=$work/stage
mkdir -p "$built" "$job"
mirror=${MIRROR:-$(apt-get indextargets --format "\$(REPO_URI)" 'Label: Debian' | sed -n 1p)}

# The guest runs /job/guest.sh from its second disk at each boot, with its output on the second serial port.
build_guest() {
    mmdebstrap --quiet --variant=apt trixie "$work/root" "$mirror" \
        --include=systemd-sysv,udev,dbus,linux-image-cloud-amd64,iproute2,adduser,curl,rclone \
        --include=docker.io,docker-cli,apparmor,iptables,ca-certificates
    mkdir "$work/root/job"
    echo '/dev/vdb /job ext4 defaults' >"$work/root/etc/fstab"
    cat >"$work/root/etc/systemd/system/job.service" <<END
[Unit]
RequiresMountsFor=/job
After=multi-user.target
[Service]
ExecStart=/job/guest.sh
StandardOutput=tty
TTYPath=/dev/ttyS1
[Install]
WantedBy=graphical.target
END
    systemctl --quiet --root "$work/root" enable job.service
    systemctl --quiet --root "$work/root" disable docker.service containerd.service
    cp "$work"/root/boot/vmlinuz-* "$built/kernel"
    cp "$work"/root/boot/initrd.img-* "$built/initrd"
    mke2fs -q -t ext4 -d "$work/root" "$work/disk" 8G
    # There is no registry of images here, so this stands for debian:bookworm-slim.
    mmdebstrap --quiet --variant=apt bookworm "$built/base.tar" "$mirror"
    mv "$work/disk" "$built/disk"
}

prepare_systemd() {
    cp "$target"/dist/raftcache_*.deb "$job/new.deb"
    mkdir "$work/release"
    git archive "$RELEASE_COMMIT" | tar -xC "$work/release"
    SOURCE_DATE_EPOCH=0 bash "$work/release/tools/dist/build.sh" "$RELEASED" "$work/release/built" >/dev/null
    cp "$work"/release/built/*.deb "$job/old.deb"
    cp "$target/servers/rclone/bin/rclone" "$job/s3-server"
}

# The build stage needs a network, so its commands run here, in a folder that stands for its image.
# Those before WORKDIR are left out, because they would change this machine's toolchain.
run_build_stage() {
    if [[ -d $stage ]]; then return; fi
    mkdir "$stage"
    sed -En '/^WORKDIR .source/,/^FROM.*slim/ s,^RUN ,,p' tools/dist/Containerfile |
        sed -E "s, /(unpacked|rclone|redis), $stage/\1,g; s, target/, $target/,g" |
        while read -r line; do sh -ec "$line" </dev/null >/dev/null; done
    install -D -t "$stage/etc/ssl/certs" /etc/ssl/certs/ca-certificates.crt
}

prepare_docker() {
    run_build_stage
    tar -cf "$job/build.tar" -C "$stage" .
    mkdir -p "$job/source/tools/dist"
    sed -n '/^FROM.*slim/,$p' tools/dist/Containerfile >"$job/source/tools/dist/Containerfile"
    cp tools/dist/compose.yaml "$job/source/tools/dist"
    cp -r tests/packages/hosts/for-redis "$job"
    cp "$built/base.tar" "$target/servers/compose/bin/docker-compose" "$stage/unpacked/bin/cachecli" "$job"
}

# Runs the prepared checks in one guest without a network card.
run_guest() {
    cp tests/packages/hosts/{guest,expect,systemd,docker}.sh "$job"
    mke2fs -q -t ext4 -d "$job" "$work/job.disk" 2G
    timeout 40m qemu-system-x86_64 -accel tcg -cpu max -smp 2 -m 4096 -nic none -display none \
        -serial "file:$built/console" -serial stdio -kernel "$built/kernel" -initrd "$built/initrd" \
        -append 'root=/dev/vda rw console=ttyS0' \
        -drive "file=$built/disk,format=raw,if=virtio,snapshot=on" \
        -drive "file=$work/job.disk,format=raw,if=virtio,cache=unsafe" </dev/null | tee "$work/output"
    grep -q '^All checks have passed' "$work/output"
}

# When the script exits, the kernel kills all processes of its namespace.
run_kubernetes() {
    run_build_stage
    mkdir "$work/kubernetes"
    TARGET=$target STAGE=$stage unshare --net --mount --pid --mount-proc --kill-child \
        tests/packages/hosts/kubernetes/cluster.sh "$work/kubernetes"
}

[[ -e $built/disk ]] || build_guest
for name in "${@:?name a check}"; do
    if [[ $name == kubernetes ]]; then continue; fi
    "prepare_$name"
    echo "$name" >>"$job/checks"
done
if [[ -e $job/checks ]]; then run_guest; fi
if [[ " $* " == *' kubernetes '* ]]; then run_kubernetes; fi
