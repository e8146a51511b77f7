#!/usr/bin/env bash
# Builds deploy/Dockerfile as `flotilla` and workers/example/Dockerfile as `chat`, without a container engine or a registry of images.
#   cluster-tests/js/images/build.sh DIRECTORY
# The directory keeps the stand-ins for the base images and the Dockerfile's caches. Remove it to renew them.
#
#   debian:*   a minimal Debian from mmdebstrap
#   node:*     that, with Node.js from conda-forge. Without micromamba, with the Node.js of this machine
#   rust:*     that, with a C compiler, Python, and the Rust of this machine
set -euo pipefail
[ "$(id -u)" = 0 ] || { echo "only root can build the images" >&2; exit 1; }
mkdir -p "${1:?name a directory}"
work=$(cd "$1" && pwd)
cd "$(dirname "$0")/../../.."

# buildah keeps the cache mounts in TMPDIR.
export BUILDAH_ISOLATION=chroot BUILDAH_FORMAT=docker CONTAINERS_STORAGE_CONF=$work/storage.conf TMPDIR=$work/tmp
mkdir -p "$TMPDIR"
use_storage() {
    printf '[storage]\ndriver = "%s"\ngraphroot = "%s"\nrunroot = "%s"\n' "$1" "$work/$1" "$work/$1-run" > "$CONTAINERS_STORAGE_CONF"
    # Otherwise the directory stays a mount point, and cannot be removed.
    printf '[storage.options.overlay]\nskip_mount_home = "true"\n' >> "$CONTAINERS_STORAGE_CONF"
    buildah images > /dev/null
}
# vfs copies each layer, but also works inside a container.
use_storage overlay 2> /dev/null || use_storage vfs
buildah rm --all > /dev/null

# How this machine reaches its registries. Only the steps of a build see these files. buildah passes on the proxy variables.
machine=$work/machine
rm -rf "$machine"
install -d -m 755 "$machine"
trap 'rm -rf "$machine"' EXIT
for file in /etc/ssl/certs/ca-certificates.crt "${SSL_CERT_FILE:-}" "${NODE_EXTRA_CA_CERTS:-}" "${CARGO_HTTP_CAINFO:-}" "$(npm config get cafile)"; do
    if [ -f "$file" ]; then cat "$file"; echo; fi
done > "$machine/authorities.pem"
{
    apt-config dump Acquire::http Acquire::https
    echo 'Acquire::https::CAInfo "/mnt/machine/authorities.pem";'
} > "$machine/apt.conf"
{
    cat "$(npm config get globalconfig)" "$(npm config get userconfig)" 2> /dev/null || true
    printf '\nregistry=%s\ncafile=/mnt/machine/authorities.pem\n' "$(npm config get registry)"
} | install -m 600 /dev/stdin "$machine/npmrc"
install -d -m 700 "$machine/cargo"
cp "${CARGO_HOME:-$HOME/.cargo}/config.toml" "$machine/cargo/" 2> /dev/null || true

# Prints the image on which a stage of the node's Dockerfile begins: base NAME
base() { grep -m 1 -oP "^FROM \K$1:\S+" deploy/Dockerfile; }
debian=$(base debian) node=$(base node) rust=$(base rust)

# Makes an image unless it exists: stand_in IMAGE PARENT FUNCTION. The function gets a container to fill.
stand_in() {
    if buildah inspect --type image "$1" &> /dev/null; then return; fi
    echo "making a stand-in for $1"
    local container
    container=$(buildah from --pull-never "$2")
    "$3" "$container"
    buildah commit --quiet --rm "$container" "$1" > /dev/null
}

fill_debian() {
    local suite=${debian#*:} mirror
    # shellcheck disable=SC2016 # apt-get replaces this name.
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | grep -m 1 '^http' || true)
    mmdebstrap --quiet --mode=root --variant=minbase --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
        --aptopt='Acquire::Languages "none"' "${suite%-slim}" "$TMPDIR/debian.tar" ${mirror:+"$mirror"} < /dev/null
    buildah add --quiet "$1" "$TMPDIR/debian.tar" /
    rm "$TMPDIR/debian.tar"
    buildah run "$1" ln -s /mnt/machine/apt.conf /etc/apt/apt.conf.d/90machine
    buildah config --env PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin --cmd bash "$1"
}

fill_node() {
    local version=${node#*:} prefix=$TMPDIR/node
    rm -rf "$prefix"
    if command -v micromamba > /dev/null; then
        micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge "nodejs=${version%%-*}"
    else
        local own
        own=$(node --print 'path.resolve(process.execPath, "../..")')
        [ -d "$own/lib/node_modules/npm" ] || { echo "the test needs micromamba, or a Node.js from nodejs.org" >&2; exit 1; }
        mkdir -p "$prefix"/{bin,lib/node_modules}
        cp "$own/bin/node" "$prefix/bin/"
        cp -R "$own/lib/node_modules/npm" "$prefix/lib/node_modules/"
        ln -s ../lib/node_modules/npm/bin/npm-cli.js "$prefix/bin/npm"
    fi
    buildah copy --quiet "$1" "$prefix/bin" /usr/local/bin
    buildah copy --quiet "$1" "$prefix/lib" /usr/local/lib
    rm -rf "$prefix"
    buildah run "$1" ln -s /mnt/machine/npmrc /root/.npmrc
}

fill_rust() {
    buildah run --volume "$machine:/mnt/machine:ro" "$1" sh -c \
        'apt-get update -qq && apt-get install -qq --no-install-recommends gcc libc6-dev make python3 > /dev/null'
    # Cargo also reads the settings in the parents of its directory.
    buildah run "$1" ln -s /mnt/machine/cargo /.cargo
    buildah config --env CARGO_HOME=/usr/local/cargo --env CARGO_HTTP_CAINFO=/mnt/machine/authorities.pem \
        --env PATH=/mnt/rust/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin "$1"
}

stand_in "$debian" scratch fill_debian
stand_in "$node" "$debian" fill_node
stand_in "$rust" "$debian" fill_rust

build() {
    buildah build --pull-never --volume "$machine:/mnt/machine:ro" --volume "$(rustc --print=sysroot):/mnt/rust:ro" \
        --file "$2" --tag "$1" .
}
build chat workers/example/Dockerfile
build flotilla deploy/Dockerfile
buildah rmi --prune > /dev/null
