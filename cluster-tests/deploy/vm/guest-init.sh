#!/bin/bash
# The guest's first script. It starts containerd and Docker, and then offers a shell on the private link.
set -eu
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin HOME=/root
# The daemons save CPU time if they collect garbage less often.
export GOGC=400
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount -t devtmpfs devtmpfs /dev
mount --mkdir -t devpts devpts /dev/pts
mount --mkdir -t tmpfs tmpfs /dev/shm
mount -t tmpfs tmpfs /run
mount --make-rshared /
ln -s /proc/self/fd /dev/fd
ln -s fd/0 /dev/stdin
modprobe -a virtio_net overlay br_netfilter veth nf_conntrack
ulimit -n 524288
# Timers may be 10 ms late. The guest then has a quarter of the interrupts, which are expensive to emulate.
echo 10000000 > /proc/self/timerslack_ns

# In the root group, each thread of a daemon would get more CPU time than all pods together.
mkdir /sys/fs/cgroup/daemons
echo +cpu > /sys/fs/cgroup/cgroup.subtree_control
echo 40 > /sys/fs/cgroup/daemons/cpu.weight
echo $$ > /sys/fs/cgroup/daemons/cgroup.procs

hostname guest
echo '127.0.0.1 localhost guest' > /etc/hosts
echo 'nameserver 10.77.0.1' > /etc/resolv.conf
tr -d - < /proc/sys/kernel/random/uuid > /etc/machine-id
ip link set lo up
ip link set eth0 up
ip address add 10.77.0.2/24 dev eth0
ip route add default via 10.77.0.1
sysctl -q net.ipv4.ip_forward=1 net.ipv4.conf.eth0.route_localnet=1
# Docker and Compose publish these ports on the guest's loopback.
iptables -t nat -A PREROUTING -i eth0 -d 10.77.0.2 -p tcp -m multiport --dports 3001,4001:4003,7001,8080 -j DNAT --to 127.0.0.1

cat > /etc/containerd/config.toml << EOF
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/idle:1"
disable_apparmor = true
cni.bin_dir = "/usr/lib/cni"
# With runc, each probe that runs a command would take the emulated guest two seconds.
containerd.default_runtime_name = "crun"
containerd.runtimes.crun = { runtime_type = "io.containerd.runc.v2", options = { BinaryName = "crun" } }
EOF
containerd &> /var/log/containerd.log &
until [ -S /run/containerd/containerd.sock ]; do sleep 1; done
# Docker keeps its images where the kubelet looks for them, so they need no registry.
echo '{"features": {"containerd-snapshotter": true}}' | install -D /dev/stdin /run/docker.json
dockerd --config-file /run/docker.json --containerd /run/containerd/containerd.sock --containerd-namespace k8s.io \
    --tls=false --host tcp://10.77.0.2:2375 &> /var/log/dockerd.log &

exec socat -t 900 TCP-LISTEN:2222,bind=10.77.0.2,fork EXEC:bash,nofork,stderr
