#!/usr/bin/env bash
# binary.sh [--or-skip] COMMIT prints where the program of a release is. If the file is missing, it is built from the commit.
# With --or-skip, it is no failure if Git lacks the commit, unless FLOTILLA_REQUIRE_RELEASES is 1.
set -euo pipefail
cd "$(dirname "$0")/../.."
may_skip=
if [ "${1-}" = --or-skip ]; then
    [ "${FLOTILLA_REQUIRE_RELEASES-}" = 1 ] || may_skip=1
    shift
fi
commit=${1:?name the commit of a release}

binary=$PWD/target/released/$commit/flotilla
if [ ! -x "$binary" ] && ! { [ -e .git ] && git cat-file -e "$commit^{commit}" 2> /dev/null; }; then
    reason="the release $commit cannot be built without the Git history. Use a full clone, or git fetch --unshallow"
    [ -n "$may_skip" ] || { echo "$reason" >&2; exit 1; }
    echo "skipped '$reason'"
    exit
fi
mkdir -p "$(dirname "$binary")"
# Tests that run side by side wait for one build.
exec 9> target/released/lock
flock 9
if [ ! -x "$binary" ]; then
    source=$PWD/target/released/$commit/source
    rm -rf "$source"
    mkdir "$source"
    git archive "$commit" | tar -x -C "$source"
    # With our profiles and target directory, cargo takes dependencies that the tests were built with. By the version it
    # tells the release's own crates from ours, and by the name the program.
    { sed '/^\[profile/,$d; s/^version = "[0-9.]*/&+released/' "$source/Cargo.toml"; sed -n '/^\[profile/,$p' Cargo.toml; } > "$source/Cargo.toml.new"
    mv "$source/Cargo.toml.new" "$source/Cargo.toml"
    printf '\n[[bin]]\nname = "flotilla-released"\npath = "src/main.rs"\n' >> "$source/node/Cargo.toml"
    printf '[build-dependencies]\n%s\n' "$(grep '^cc = ' Cargo.toml)" >> "$source/node/Cargo.toml"
    cargo build --workspace --bin flotilla-released --example axum --manifest-path "$source/Cargo.toml" --target-dir target \
        --message-format=json-render-diagnostics > "$source/built.json"
    # The test of the compiler's messages takes the newest library of this name.
    grep -oP '[^"]*/libflotilla-\w+\.rlib' "$source/built.json" | xargs -d '\n' rm
    cp target/debug/flotilla-released "$binary"
fi
echo "$binary"
