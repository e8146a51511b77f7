#!/usr/bin/env bash
# Packs the .deb, and prints its name. dist.sh calls this.
#   pack_deb.sh PROGRAM FOLDER DIRECTORY VERSION MACHINE GLIBC
# FOLDER has the content of the archive, and lies in a temporary directory. The package gets the date of PROGRAM.
set -euo pipefail
program=$1 folder=$2 dist=$3 version=$4 machine=$5 glibc=$6
root=$(cd "$(dirname "$0")/.." && pwd)
work=$(dirname "$folder")

case $machine in
    x86_64) architecture=amd64 ;;
    aarch64) architecture=arm64 ;;
    *) architecture=$(dpkg --print-architecture) ;;
esac
# Debian requires an address. Mail to the domain `invalid` reaches nobody.
maintainer="${DEBFULLNAME:-Flotilla maintainers} <${DEBEMAIL:-not-set@flotilla.invalid}>"
package=$work/package
unit=$package/usr/lib/systemd/system/flotilla.service
doc=$package/usr/share/doc/flotilla
install -D -m 755 "$folder/flotilla" "$package/usr/bin/flotilla"
install -D -m 644 "$root/deploy/node.toml" "$package/etc/flotilla.toml"
install -D -m 644 "$root/deploy/flotilla.service" "$unit"
sed -i 's|^ExecStart=/usr/local/bin/|ExecStart=/usr/bin/|' "$unit"
cp -R "$folder/share" "$package/usr/"
mv "$package"/usr/share/zsh/{site-functions,vendor-completions}
# Minimal systems do not install /usr/share/doc, so these two are not only there.
install -D -m 644 -t "$package/usr/share/flotilla" "$root/deploy/alerts.yml" "$folder/THIRD-PARTY-NOTICES"
samples=()
for sample in single.toml node.toml alerts.yml grafana prometheus helm kubernetes; do samples+=("deploy/$sample=$sample"); done
"$root/deploy/copy_docs.py" "$doc" docs=. SECURITY.md CHANGELOG.md workers/{,client/}PROTOCOL.md proto/FORMATS.md "${samples[@]}"
cat > "$doc/copyright" <<END
Copyright $(date -u -r "$program" +%Y) the authors of Flotilla

Flotilla is licensed under the Apache License, Version 2.0. Its text is in
/usr/share/common-licenses/Apache-2.0.

The program contains works of others. Their copyright notices, their licences
and the places of their source code are in
/usr/share/flotilla/THIRD-PARTY-NOTICES.
END
gzip -9n > "$doc/changelog.gz" <<END
flotilla ($version) unstable; urgency=medium

  * Version $version. CHANGELOG.md in this directory lists the changes.

 -- $maintainer  $(date -uR -r "$program")
END
size=$(du -sk "$package" | cut -f 1)

depends="libc6${glibc:+ (>= $glibc)}"
# A program that zig has linked does not need this package, and older distributions lack it.
if LC_ALL=C grep -qaF libgcc_s.so "$folder/flotilla"; then depends+=", libgcc-s1"; fi

mkdir "$package/DEBIAN"
echo /etc/flotilla.toml > "$package/DEBIAN/conffiles"
(cd "$package" && find usr -type f -print0 | sort -z | xargs -0 md5sum > DEBIAN/md5sums)
cat > "$package/DEBIAN/control" <<END
Package: flotilla
Version: $version
Architecture: $architecture
Maintainer: $maintainer
Depends: $depends
Recommends: ca-certificates
Section: net
Priority: optional
Installed-Size: $size
Description: clustered Socket.IO server
 Clients connect to any node. Rooms, sessions and broadcasts span all nodes.
END
install -m 755 "$root/deploy/preinst" "$package/DEBIAN/preinst"
# Writes a script that dpkg calls, and that runs a command of systemd for one action: on_action SCRIPT ACTION COMMAND
on_action() {
    install -m 755 /dev/stdin "$package/DEBIAN/$1" <<END
#!/bin/sh
set -e
if [ "\$1" = $2 ] && [ -z "\$DPKG_ROOT" ] && [ -d /run/systemd/system ]; then
    $3
fi
END
}
# Nothing starts or restarts the node by itself, because the nodes of a cluster must restart one at a time.
on_action postinst configure 'systemctl --system daemon-reload || true'
on_action prerm remove 'systemctl disable --now flotilla.service'
on_action postrm remove 'systemctl --system daemon-reload || true'

deb=flotilla_${version}_$architecture.deb
dpkg_deb=${DPKG_DEB:-dpkg-deb}
if command -v "$dpkg_deb" > /dev/null; then
    "$dpkg_deb" --root-owner-group -Zgzip -z6 --build "$package" "$dist/$deb" > /dev/null
else
    echo 2.0 > "$work/debian-binary"
    as_root=(--owner=root:0 --group=root:0 --sort=name)
    tar "${as_root[@]}" -C "$package/DEBIAN" -czf "$work/control.tar.gz" .
    tar "${as_root[@]}" -C "$package" -czf "$work/data.tar.gz" --exclude=./DEBIAN .
    rm -f "$dist/$deb"
    ar rc "$dist/$deb" "$work/debian-binary" "$work/control.tar.gz" "$work/data.tar.gz"
fi
echo "$deb"
