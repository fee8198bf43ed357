#!/usr/bin/env bash
# machine.sh NUMBER: runs as the first process of a guest, and makes it a machine of the cluster that
# cluster.sh has started.
set -euo pipefail
export PATH=/usr/sbin:/usr/bin
# Go would interrupt its threads with signals, which are slow under this kernel.
export GODEBUG=asyncpreemptoff=1
cd /job
number=$1

mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t cgroup2 cgroup /sys/fs/cgroup
mount -t tmpfs run /run
mount -t devpts --mkdir pts /dev/pts
mount --bind modules /lib/modules
mount --make-rshared /
modprobe --all overlay br_netfilter nf_conntrack
echo "machine$number" >/proc/sys/kernel/hostname
systemd-machine-id-setup
ulimit -n 65536

# This kernel has only the older interface of iptables. It also states no clock speed, without which
# the kubelet doesn't start.
update-alternatives --quiet --set iptables /usr/sbin/iptables-legacy
update-alternatives --quiet --set ip6tables /usr/sbin/ip6tables-legacy
printf '%s\n' 'processor : 0' 'cpu MHz : 1000.0' >cpuinfo
mount --bind cpuinfo /proc/cpuinfo

ip link set lo up
ip link set vec0 up
ip address add "10.0.0.$number/24" dev vec0
ip route add default via 10.0.0.254
echo 1 >/proc/sys/net/ipv4/ip_forward
mkdir -p /etc/cni/net.d
cat >/etc/cni/net.d/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{
    "type": "bridge", "isDefaultGateway": true, "hairpinMode": true,
    "ipam": {"type": "host-local", "subnet": "10.1.$number.0/24"}}]}
END

# Like a new file system, a volume belongs to root and has this folder.
mkdir -p /volumes/{1..20}/lost+found
chmod 700 /volumes/*/lost+found

cat >/etc/containerd/config.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:latest"
cni.bin_dir = "/job/cni"
END
containerd --root /job/containerd --log-level warn &
until [[ -S /run/containerd/containerd.sock ]]; do sleep 1; done

cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {x509: {clientCAFile: /job/ca.crt}}
clusterDNS: [10.0.0.254]
clusterDomain: cluster.local
resolvConf: ""
END
./kube-proxy --kubeconfig kubeconfig --cluster-cidr 10.1.0.0/16 &
./kubelet --kubeconfig kubeconfig --config kubelet.yaml --node-ip "10.0.0.$number" --housekeeping-interval 1m
