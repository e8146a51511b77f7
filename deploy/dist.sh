#!/usr/bin/env bash
# Packs a built node for machines without a checkout, as .tar.gz for any Linux and as .deb for Debian and Ubuntu:
#   deploy/dist.sh [PROGRAM [DIRECTORY]]     by default target/release/flotilla and target/dist
set -euo pipefail
umask 022
root=$(cd "$(dirname "$0")/.." && pwd)
program=${1:-$root/target/release/flotilla}
dist=${2:-$root/target/dist}
[ -x "$program" ] || { echo "there is no program $program: run make build" >&2; exit 1; }

mkdir -p "$dist"
dist=$(cd "$dist" && pwd)
work=$(mktemp -d "$dist/work.XXXXXX")
trap 'rm -rf "$work"' EXIT
version=$("$program" --version)
version=${version#* }
machine=$(uname -m)

# Packs the content of a directory as files of root: pack DIRECTORY ARCHIVE ENTRY...
pack() {
    tar --owner=root:0 --group=root:0 --sort=name -C "$1" -czf "$2" "${@:3}"
}

name=flotilla-$version-linux-$machine
folder=$work/$name
install -D -m 755 --strip "$program" "$folder/flotilla"
install -m 644 "$root/LICENSE" "$folder/"
mkdir "$folder/deploy"
install -m 644 "$root"/deploy/{single.toml,node.toml,flotilla.service,alerts.yml} "$folder/deploy/"
cp -R "$root"/deploy/{grafana,prometheus} "$folder/deploy/"
cp -R "$root/docs" "$folder/docs"
cat > "$folder/README.md" <<END
# Flotilla $version

Start a single node, and open its demo page, <http://127.0.0.1:3001/>:

    ./flotilla --config deploy/single.toml

[docs/deploy.md](docs/deploy.md) says how to install a cluster on several machines.
END
pack "$work" "$dist/$name.tar.gz" "$name"

case $machine in
    x86_64) architecture=amd64 ;;
    aarch64) architecture=arm64 ;;
    *) architecture=$(dpkg --print-architecture) ;;
esac
# The newest version of the C library whose functions the program uses.
glibc=$(LC_ALL=C grep -aoE 'GLIBC_2\.[0-9]+' "$program" | sort -uV | tail -n 1) ||
    { echo "$program does not use the C library of Debian" >&2; exit 1; }

package=$work/package
unit=$package/usr/lib/systemd/system/flotilla.service
doc=$package/usr/share/doc/flotilla
install -D -m 755 "$folder/flotilla" "$package/usr/bin/flotilla"
install -D -m 644 "$root/deploy/node.toml" "$package/etc/flotilla.toml"
install -D -m 644 "$root/deploy/flotilla.service" "$unit"
sed -i 's|^ExecStart=/usr/local/bin/|ExecStart=/usr/bin/|' "$unit"
install -D -m 644 "$root/LICENSE" "$doc/copyright"
install -m 644 "$root"/deploy/{single.toml,alerts.yml} "$doc/"
cp -R "$root"/deploy/{grafana,prometheus} "$doc/"
cp -R "$root/docs/." "$doc/"
size=$(du -sk "$package" | cut -f 1)

mkdir "$package/DEBIAN"
echo /etc/flotilla.toml > "$package/DEBIAN/conffiles"
cat > "$package/DEBIAN/control" <<END
Package: flotilla
Version: $version
Architecture: $architecture
Maintainer: Flotilla maintainers
Depends: libc6 (>= ${glibc#GLIBC_}), libgcc-s1
Section: net
Priority: optional
Installed-Size: $size
Description: clustered Socket.IO server
 Clients connect to any node. Rooms, sessions and broadcasts span all nodes.
END
# Nothing starts or restarts the node by itself. It only ends before its program is removed.
cat > "$package/DEBIAN/prerm" <<'END'
#!/bin/sh
set -e
if [ "$1" = remove ] && [ -d /run/systemd/system ]; then
    systemctl disable --now flotilla.service
fi
END
chmod 755 "$package/DEBIAN/prerm"

deb=$dist/flotilla_${version}_$architecture.deb
dpkg_deb=${DPKG_DEB:-dpkg-deb}
if command -v "$dpkg_deb" > /dev/null; then
    "$dpkg_deb" --root-owner-group -Zgzip --build "$package" "$deb" > /dev/null
else
    echo 2.0 > "$work/debian-binary"
    pack "$package/DEBIAN" "$work/control.tar.gz" .
    pack "$package" "$work/data.tar.gz" --exclude=./DEBIAN .
    rm -f "$deb"
    ar rc "$deb" "$work/debian-binary" "$work/control.tar.gz" "$work/data.tar.gz"
fi
du -h "$dist/$name.tar.gz" "$deb"
