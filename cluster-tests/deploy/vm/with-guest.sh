#!/usr/bin/env bash
# Boots a guest from the disk of prepare.sh, and runs a command beside it.
#   cluster-tests/deploy/vm/with-guest.sh DIRECTORY COMMAND...
# The guest's shell, Docker and kubelet have no authentication. So both sides run in a network namespace without a route out.
# They also have their own mounts and process ids, so that nothing but DIRECTORY/logs outlasts the command.
set -euo pipefail
[ $$ = 1 ] || exec unshare --net --pid --mount-proc --kill-child "$0" "$@"
trap 'exit 130' INT TERM
work=$(cd "${1:?name the directory of prepare.sh}" && pwd)

export VM_DIRECTORY=$work TMPDIR=$work/tmp PATH=$work/guest/docker/bin:$work/kubernetes/env/bin:$PATH no_proxy='*' NO_PROXY='*'
rm -rf "$work/logs"
mkdir -p "$work/logs" "$TMPDIR"
mount -t tmpfs tmpfs "$TMPDIR"
export DOCKER_HOST=tcp://10.77.0.2:2375 DOCKER_CONFIG=$TMPDIR/docker KUBECACHEDIR=$TMPDIR/kubectl
unset DOCKER_CONTEXT DOCKER_TLS_VERIFY
mkdir "$DOCKER_CONFIG"
ln -s "$work/guest/docker/cli-plugins" "$DOCKER_CONFIG/"

ip link set lo up
ip tuntap add tap0 mode tap
ip address add 10.77.0.1/24 dev tap0
ip link set tap0 up
printf '127.0.0.1 localhost chat.example.com\n10.77.0.2 guest\n' > "$TMPDIR/hosts"
mount --bind "$TMPDIR/hosts" /etc/hosts

# Emulation is several times faster with one processor, fixed addresses and small pages.
processor=(-accel "tcg,tb-size=2047" -cpu "qemu64,+ssse3,+sse4.1,+sse4.2,+popcnt" -smp 1)
kernel="norandmaps transparent_hugepage=never mitigations=off tsc=reliable nowatchdog init_on_alloc=0 apparmor=0 audit=0"
[ ! -w /dev/kvm ] || [ "${KVM-}" = 0 ] || processor=(-accel kvm -cpu host -smp 2)
echo "booting a guest with ${processor[1]%%,*}. Its logs are in $work/logs"
qemu-system-x86_64 "${processor[@]}" -m 4G -nodefaults -display none -no-reboot -serial "file:$work/logs/console.log" \
    -kernel "$work/guest/vmlinuz" -initrd "$work/guest/initrd.cpio" -append "console=ttyS0 quiet net.ifnames=0 panic=-1 $kernel" \
    -drive "file=$work/guest/disk,format=raw,if=virtio,snapshot=on" \
    -netdev tap,id=link,ifname=tap0,script=no,downscript=no -device virtio-net-pci,netdev=link,romfile= &
qemu=$!
until timeout 10 docker version &> /dev/null; do
    if ! kill -0 $qemu || ((SECONDS > 900)); then
        echo "Docker has not started in the guest. See $work/logs/console.log" >&2
        exit 1
    fi
    sleep 2
done

# In the background, so that a signal ends this script at once.
"${@:2}" <&0 &
wait $!
