#!/usr/bin/env bash
# Packs a built node for machines without a checkout: a .tar.gz, a .deb for Debian and Ubuntu, packages for npm and pip, and SHA256SUMS.
#   deploy/dist.sh [PROGRAM [DIRECTORY]]     by default target/release/flotilla and target/dist
# DEBFULLNAME and DEBEMAIL name the maintainer of the .deb. SYSTEM_ONLY=1 leaves out the packages for npm and pip.
set -euo pipefail
umask 022
root=$(cd "$(dirname "$0")/.." && pwd)
program=${1:-$root/target/release/flotilla}
dist=${2:-$root/target/dist}
[ -x "$program" ] || { echo "there is no program $program: run make build" >&2; exit 1; }
command -v python3 > /dev/null || { echo "packing needs Python 3: apt-get install python3" >&2; exit 1; }

mkdir -p "$dist"
dist=$(cd "$dist" && pwd)
work=$(mktemp -d "$dist/work.XXXXXX")
trap 'rm -rf "$work"' EXIT
version=$("$program" --version)
version=${version#* }
machine=$(uname -m)
# The newest version of the C library whose functions the program uses. A build for musl has none.
glibc=$(LC_ALL=C grep -aoE 'GLIBC_2\.[0-9]+' "$program" | sort -uV | tail -n 1) || true
glibc=${glibc#GLIBC_}

# Packs the content of a directory as files of root: pack DIRECTORY ARCHIVE ENTRY...
pack() {
    tar --owner=root:0 --group=root:0 --sort=name -C "$1" -czf "$2" "${@:3}"
}

# The archive.
name=flotilla-$version-linux-$machine
folder=$work/$name
install -D -m 755 --strip "$program" "$folder/flotilla"
"$root/deploy/notices.py" > "$folder/THIRD-PARTY-NOTICES"
"$root/deploy/copy_docs.py" "$folder" LICENSE SECURITY.md CHANGELOG.md docs \
    deploy/{single.toml,node.toml,flotilla.service,alerts.yml,grafana,prometheus,helm,kubernetes}
# These paths are the same below /usr and /usr/local.
share=$folder/share
mkdir -p "$share"/{man/man1,bash-completion/completions,zsh/site-functions,fish/vendor_completions.d}
"$program" man | gzip -9n > "$share/man/man1/flotilla.1.gz"
"$program" completions bash > "$share/bash-completion/completions/flotilla"
"$program" completions zsh > "$share/zsh/site-functions/_flotilla"
"$program" completions fish > "$share/fish/vendor_completions.d/flotilla.fish"
cat > "$folder/README.md" <<END
# Flotilla $version

For Linux on $machine${glibc:+, with glibc $glibc or newer}. Start a single node, and open its demo page, <http://127.0.0.1:3001/>:

    ./flotilla --config deploy/single.toml

[docs/deploy.md](docs/deploy.md#install) says how to install these files, and [docs/production.md](docs/production.md) how to set up a cluster.

Flotilla is under the [Apache License 2.0](LICENSE). The program contains [works of others](THIRD-PARTY-NOTICES).
END
pack "$work" "$dist/$name.tar.gz" "$name"
packed=("$name.tar.gz")

# The .deb.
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
cp -R "$share" "$package/usr/"
mv "$package"/usr/share/zsh/{site-functions,vendor-completions}
# Minimal systems do not install /usr/share/doc, so these two are not only there.
install -D -m 644 -t "$package/usr/share/flotilla" "$root/deploy/alerts.yml" "$folder/THIRD-PARTY-NOTICES"
samples=()
for sample in single.toml node.toml alerts.yml grafana prometheus helm kubernetes; do samples+=("deploy/$sample=$sample"); done
"$root/deploy/copy_docs.py" "$doc" docs=. SECURITY.md CHANGELOG.md "${samples[@]}"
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

mkdir "$package/DEBIAN"
echo /etc/flotilla.toml > "$package/DEBIAN/conffiles"
(cd "$package" && find usr -type f -print0 | sort -z | xargs -0 md5sum > DEBIAN/md5sums)
cat > "$package/DEBIAN/control" <<END
Package: flotilla
Version: $version
Architecture: $architecture
Maintainer: $maintainer
Depends: libc6${glibc:+ (>= $glibc)}, libgcc-s1
Recommends: ca-certificates
Section: net
Priority: optional
Installed-Size: $size
Description: clustered Socket.IO server
 Clients connect to any node. Rooms, sessions and broadcasts span all nodes.
END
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
    pack "$package/DEBIAN" "$work/control.tar.gz" .
    pack "$package" "$work/data.tar.gz" --exclude=./DEBIAN .
    rm -f "$dist/$deb"
    ar rc "$dist/$deb" "$work/debian-binary" "$work/control.tar.gz" "$work/data.tar.gz"
fi
packed+=("$deb")

cd "$dist"
if [ -z "${SYSTEM_ONLY:-}" ]; then
    "$root/deploy/pack_node.py" "$folder" . "$version" "$machine" "$glibc" > "$work/names"
    mapfile -t -O ${#packed[@]} packed < "$work/names"

    # The packages for workers.
    if command -v npm > /dev/null; then
        packed+=("$(npm pack --silent "$root/workers/node")")
    else
        echo "there is no npm, so the package for Node.js is left out" >&2
    fi
    if python3 -m pip wheel --quiet --disable-pip-version-check --no-deps --wheel-dir "$work/wheel" "$root/workers/python"; then
        packed+=("$(basename "$work"/wheel/*.whl)")
        mv "$work"/wheel/*.whl .
    else
        echo "pip cannot build the package for Python, so it is left out. It needs python3-pip, and hatchling from PyPI" >&2
    fi
fi
sha256sum "${packed[@]}" > SHA256SUMS
du -h "${packed[@]/#/$dist/}"
