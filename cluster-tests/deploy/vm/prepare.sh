#!/usr/bin/env bash
# Downloads the programs of the suite, and makes the guest's disk and the layers of the stand-ins for the base images.
#   cluster-tests/deploy/vm/prepare.sh DIRECTORY
# Only this script uses the network. The directory keeps the results. Remove it to renew them.
set -euo pipefail
[ "$(id -u)" = 0 ] || { echo "only root can make the guest's disk and its network" >&2; exit 1; }
here=$(cd "$(dirname "$0")" && pwd)
mkdir -p "${1:?name a directory}"
cd "$1"
umask 022

# Calls the function NAME in the empty directory NAME, unless it has succeeded before.
once() {
    [ ! -e "$1/done" ] || return 0
    echo "preparing $PWD/$1"
    rm -rf --one-file-system "$1"
    mkdir "$1"
    (cd "$1"; "$1"; touch "done")
}

# Installs Debian: debian SUITE DIRECTORY OPTION...
debian() {
    local mirror
    # shellcheck disable=SC2016 # apt-get replaces this name.
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | grep -m 1 '^http' || true)
    mmdebstrap --quiet --mode=root --variant=apt --dpkgopt=force-unsafe-io --aptopt='Acquire::Languages "none"' \
        --dpkgopt='path-exclude=/usr/share/'{man,locale,doc,zoneinfo}'/*' "${@:3}" \
        "$1" "$2" "deb ${mirror:-http://deb.debian.org/debian} $1 main" < /dev/null
}

conda() { micromamba create --quiet --yes --prefix "$PWD/$1" --channel conda-forge "${@:2}"; }

kubernetes() { conda env kubernetes-{server,node,client,helm} etcd coredns traefik; }

guest() {
    # The kernel is only unpacked, because its installation would build a large initrd.
    # shellcheck disable=SC2016 # The hook's shell expands these.
    debian trixie root --include=docker.io,docker-cli,docker-buildx,docker-compose,containerd,runc,crun,containernetworking-plugins \
        --include=iptables,nftables,conntrack,iproute2,kmod,mount,procps,socat,curl,tini,busybox-static \
        --chrooted-customize-hook='apt-get -o APT::Sandbox::User=root download -qq $(apt-cache depends linux-image-cloud-amd64 | grep -o "linux-image-[0-9].*")'
    dpkg --extract root/linux-image-*.deb kernel
    rm root/linux-image-*.deb
    mv kernel/boot/vmlinuz-* vmlinuz
    mv kernel/usr/lib/modules root/usr/lib/
    local version module
    version=$(ls root/usr/lib/modules)
    chroot root depmod "$version"

    mkdir -p initrd/{dev,root}
    cp root/usr/bin/busybox initrd/
    {
        echo '#!/busybox sh'
        echo '/busybox mount -t devtmpfs dev /dev'
        for module in $(chroot root modprobe -S "$version" -a --show-depends virtio_pci virtio_blk crc32c_generic ext4 | awk '/^insmod/ && !seen[$2]++ {print $2}'); do
            xz --decompress --stdout "root/usr${module#/usr}" > "initrd/$(basename "$module" .xz)"
            echo "/busybox insmod /$(basename "$module" .xz)"
        done
        echo 'until /busybox mount -t ext4 /dev/vda /root; do /busybox sleep 1; done'
        echo '/busybox cp /guest-init.sh /root/'
        echo 'exec /busybox switch_root /root /usr/bin/tini -- /bin/bash /guest-init.sh'
    } | install /dev/stdin initrd/init

    # Docker's clients run outside, where they are faster.
    install -D --target-directory=docker/bin root/usr/bin/docker
    install -D --target-directory=docker/cli-plugins root/usr/libexec/docker/cli-plugins/docker-{buildx,compose}
    cp ../kubernetes/env/bin/{kubelet,kube-proxy} root/usr/local/bin/
    mke2fs -q -t ext4 -O ^has_journal -E lazy_itable_init=0 -d root disk 12G
    rm -rf --one-file-system root kernel
}

# Copies a program of conda-forge and its libraries into a layer: add_program PATH LAYER
add_program() {
    install -D --target-directory="$2/usr/local/bin" "$1"
    ldd "$1" | awk -v prefix="$PWD" 'index($3, prefix) == 1 {print $3}' | xargs install -D --strip --target-directory="$2/usr/local/lib"
}

layers() {
    debian bookworm debian --include=ca-certificates
    # Without sources, the Dockerfile's `apt-get install ca-certificates` needs no network.
    rm -rf debian/etc/apt/sources.list* debian/dev/* debian/usr/lib/*/{gconv,perl-base}

    conda env nodejs=26 nginx
    add_program env/bin/node node
    # The guest has no registry of packages. So the layer has the dependencies, and its npm only adds the worker's package.
    npm install --silent --no-audit --no-fund --prefix node/chat socket.io@4.8
    printf '#!/bin/sh\nmkdir node_modules/@flotilla && cp -R /package node_modules/@flotilla/socket.io\n' | install /dev/stdin node/usr/local/bin/npm

    add_program env/sbin/nginx nginx
    mkdir -p nginx/etc/nginx/conf.d
    cat > nginx/etc/nginx/nginx.conf << EOF
user nobody nogroup; pid /tmp/nginx.pid; error_log stderr;
events {}
http {
  add_header X-Upstream \$upstream_addr;
  access_log off;
  $(printf '%s_temp_path /tmp; ' client_body proxy fastcgi uwsgi scgi)
  include /etc/nginx/conf.d/*.conf;
}
EOF

    install -D --target-directory=idle ../guest/initrd/busybox
    local layer
    for layer in debian node nginx idle; do tar --create --file "$layer.tar" --directory "$layer" .; done
    rm -rf --one-file-system debian node nginx idle env
}

once kubernetes
once guest
once layers
cp "$here/guest-init.sh" guest/initrd/
(cd guest/initrd && find . | ./busybox cpio -o -H newc 2> /dev/null) > guest/initrd.cpio
