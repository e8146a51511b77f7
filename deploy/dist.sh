#!/usr/bin/env bash
# Packs a built node for machines without a checkout: a .tar.gz, a .deb for Debian and Ubuntu, packages for npm and pip, and SHA256SUMS.
#   deploy/dist.sh [PROGRAM [DIRECTORY]]     by default target/release/flotilla and target/dist
# DEBFULLNAME and DEBEMAIL name the maintainer of the .deb. SYSTEM_ONLY=1 leaves out the packages for npm and pip.
# CROSS_PROGRAMS names a directory of cross/programs.py. Its programs are then packed, and PROGRAM only writes the manual page.
# With OWN_SYSTEM=1, that directory has only the program for this machine, and the printed commands are those without it.
# FOR_REGISTRY=1 packs the launcher of a release: see pack_node.py.
# This script is also for macOS, which has bash 3.2 and the tools of BSD. It packs no .deb there.
set -euo pipefail
umask 022
root=$(cd "$(dirname "$0")/.." && pwd)
program=${1:-$root/target/release/flotilla}
dist=${2:-$root/target/dist}
[ -x "$program" ] || { echo "there is no binary at $program: run make build" >&2; exit 1; }
command -v python3 > /dev/null || { echo "packing needs Python 3: apt-get install python3" >&2; exit 1; }

mkdir -p "$dist"
dist=$(cd "$dist" && pwd)
work=$(mktemp -d "$dist/work.XXXXXX")
trap 'rm -rf "$work"' EXIT
version=$("$program" --version)
version=${version#* }
case $(uname -s) in
    Linux)
        own_system=Linux
        tar=(tar --owner=root:0 --group=root:0 --sort=name)
        checksum=(sha256sum)
        ;;
    Darwin)
        own_system=macOS
        # Without this variable, the archive gets a further file for the attributes of each file.
        tar=(env COPYFILE_DISABLE=1 bsdtar --uid 0 --gid 0 --no-xattrs)
        checksum=(shasum -a 256)
        ;;
    *) echo "the node can be packed on Linux and macOS, not on $(uname -s)" >&2; exit 1 ;;
esac

# The files that all archives have.
common=$work/common
mkdir "$common"
"$root/deploy/copy_docs.py" "$common" LICENSE SECURITY.md CHANGELOG.md docs workers/{,client/}PROTOCOL.md proto/FORMATS.md \
    deploy/{single.toml,node.toml,flotilla.service,alerts.yml,grafana,prometheus,helm,kubernetes}
# These paths are the same below /usr and /usr/local.
share=$common/share
mkdir -p "$share"/{man/man1,bash-completion/completions,zsh/site-functions,fish/vendor_completions.d}
"$program" man | gzip -9n > "$share/man/man1/flotilla.1.gz"
"$program" completions bash > "$share/bash-completion/completions/flotilla"
"$program" completions zsh > "$share/zsh/site-functions/_flotilla"
"$program" completions fish > "$share/fish/vendor_completions.d/flotilla.fish"
packed=()

# Packs one program: pack PROGRAM SYSTEM MACHINE [TARGET]. Only the programs of cross/programs.py have a TARGET.
pack() {
    local built=$1 system=$2 machine=$3 target=${4:-} glibc='' variant='' start=./flotilla name folder file
    if [ "$system" = Linux ]; then
        # The newest version of the C library whose functions the program uses. A build for musl has none.
        glibc=$(LC_ALL=C grep -aoE 'GLIBC_2\.[0-9]+' "$built" | sort -uV | tail -n 1) || true
        glibc=${glibc#GLIBC_}
    fi
    case $target in
        *-musl) variant=musl glibc='' ;;
        *-windows-*) start='.\flotilla' ;;
    esac
    name=flotilla-$version-$(echo "$system" | tr '[:upper:]' '[:lower:]')-$machine${variant:+-$variant}
    folder=$work/system/$name
    rm -rf "$work/system"
    mkdir "$work/system"
    cp -R "$common" "$folder"
    if [ -n "$target" ]; then
        install -m 755 "$built" "$folder"
        "$root/deploy/notices.py" "$target" | cat - "$(dirname "$built")/LINKER-NOTICES" > "$folder/THIRD-PARTY-NOTICES"
    else
        install -s -m 755 "$built" "$folder/flotilla"
        "$root/deploy/notices.py" > "$folder/THIRD-PARTY-NOTICES"
    fi
    cat > "$folder/README.md" <<END
# Flotilla $version

For $system on $machine${glibc:+, with glibc $glibc or newer}${variant:+, with any C library or none}. Start a single node, and open its demo page, <http://127.0.0.1:3001/>:

    $start --config deploy/single.toml

[docs/getting-started/installation.md](docs/getting-started/installation.md#install-on-a-linux-server) says how to install these files, and [docs/operations/deploying-with-systemd.md](docs/operations/deploying-with-systemd.md) how to set up a cluster.

Flotilla is under the [Apache License 2.0](LICENSE). The program contains [works of others](THIRD-PARTY-NOTICES).
END
    if [ "$system" = Windows ]; then
        python3 -m zipfile --create "$dist/$name.zip" "$folder"
        packed+=("$name.zip")
    else
        "${tar[@]}" -czf "$dist/$name.tar.gz" -C "$work/system" "$name"
        packed+=("$name.tar.gz")
    fi
    if [ "$system" = Linux ] && [ -z "$variant" ]; then
        file=$("$root/deploy/pack_deb.sh" "$built" "$folder" "$dist" "$version" "$machine" "$glibc")
        packed+=("$file")
    fi
    if [ -z "${SYSTEM_ONLY:-}" ]; then
        "$root/deploy/pack_node.py" "$folder" "$dist" "$version" "$machine" "$glibc" "$system" "$variant" > "$work/names"
        while read -r file; do
            # Each call writes the launcher for npm again, so the last one must name all platforms.
            [[ " ${packed[*]} " == *" $file "* ]] || packed+=("$file")
            if [[ $file =~ ^flotilla-node-(.+)-$version\.tgz$ ]]; then export NPM_PLATFORMS="${NPM_PLATFORMS:-} ${BASH_REMATCH[1]}"; fi
        done < "$work/names"
    fi
}

if [ -z "${CROSS_PROGRAMS:-}" ]; then
    pack "$program" "$own_system" "$(uname -m)"
else
    for built in "$CROSS_PROGRAMS"/*/flotilla*; do
        target=$(basename "$(dirname "$built")")
        machine=${target%%-*}
        case $target in
            *-linux-*) pack "$built" Linux "$machine" "$target" ;;
            *-darwin) pack "$built" macOS "${machine/aarch64/arm64}" "$target" ;;
            *-windows-*) pack "$built" Windows "$machine" "$target" ;;
            *) echo "$built is not a program of deploy/cross/programs.py" >&2; exit 1 ;;
        esac
    done
fi

cd "$dist"
if [ -z "${SYSTEM_ONLY:-}" ]; then
    # The packages for workers and pages.
    if command -v npm > /dev/null; then
        packed+=("$(npm pack --silent "$root/workers/node")")
    else
        echo "there is no npm, so the package for Node.js is left out" >&2
    fi

    if command -v npm > /dev/null && [ -f "$root/workers/client/dist/index.js" ]; then
        # The package is compiled already, and tests may be reading it.
        packed+=("$(npm pack --silent --ignore-scripts "$root/workers/client")")
    else
        echo "the client package is left out. It needs npm, and make dist compiles it" >&2
    fi

    if python3 -m pip wheel --quiet --disable-pip-version-check --no-deps --wheel-dir "$work/wheel" "$root/workers/python"; then
        packed+=("$(basename "$work"/wheel/*.whl)")
        mv "$work"/wheel/*.whl .
    else
        echo "pip cannot build the package for Python, so it is left out. It needs python3-pip, and hatchling from PyPI" >&2
    fi
fi
"${checksum[@]}" "${packed[@]}" > SHA256SUMS
du -h "${packed[@]/#/$dist/}"

if [ -n "${CROSS_PROGRAMS:-}" ] && [ -z "${SYSTEM_ONLY:-}${OWN_SYSTEM:-}" ]; then
    printf '\nCopy the packages into your project. On each system, either command installs the matching binary:\n\n'
    # The shells of Windows do not expand a pattern.
    echo npm install --save-optional ./flotilla-node-*"$version".tgz
    echo pip install --no-index --find-links . "flotilla-node==$version"
elif [ -z "${SYSTEM_ONLY:-}" ]; then
    printf '\nIn the directory of a Node.js project:\n  cp %q/*-%s.tgz .\n' "$dist" "$version"
    echo "  npm install ./flotilla-socket.io-$version.tgz"
    echo "  npm install --save-optional ./flotilla-node-*$version.tgz"
    printf '\nIn the directory of a Python project:\n  cp %q/*-%s-*.whl .\n' "$dist" "$version"
    echo "  pip install --upgrade --no-index --find-links . flotilla-node"
    echo "  pip install './flotilla_worker-$version-py3-none-any.whl[socketio]'"
    if [ "$own_system" = Linux ]; then printf '\nFor docs/operations/deploying-with-systemd.md, also:\n  cp %q/flotilla_%s*.deb .\n' "$dist" "$version"; fi
fi
