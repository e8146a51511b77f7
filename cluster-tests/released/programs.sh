#!/usr/bin/env bash
# Builds the released version's examples, and the code in its docs, against the current crate, and runs their tests.
# With --no-run it only builds them.
set -euo pipefail
cd "$(dirname "$0")/../.."
commit=c4527106
# Pages whose blocks of Rust are programs; those of the other pages stand in the examples.
pages=(api controllers routes server-api)

programs=$PWD/target/released/programs
rm -rf "$programs"
mkdir -p "$programs/node/src"
git archive "$commit" docs node/examples node/tests/examples.rs node/tests/common | tar -x -C "$programs"
# Compiled as our own crates are, and so with the dependencies of the tests.
profiles=$(sed -n '/^\[profile/,$p' Cargo.toml | sed 's/^flotilla.opt-level = 0$/&\nreleased-programs.opt-level = 0/')
{ cat cluster-tests/released/programs.toml; echo; echo "$profiles"; } > "$programs/node/Cargo.toml"
cp Cargo.lock "$programs/node/"
for page in "${pages[@]}"; do
    printf '#[doc = include_str!("../../docs/%s.md")]\npub mod %s {}\n' "$page" "${page//-/_}"
done > "$programs/node/src/lib.rs"
# An unchanged time lets cargo use what it has built.
touch --reference=cluster-tests/released/programs.sh "$programs/node/src/lib.rs"

cd "$programs/node"
target=(--target-dir ../../..)
cargo build --examples "${target[@]}"
cargo test --test '*' "${target[@]}" "$@"
[ "${1-}" = --no-run ] || cargo test --doc "${target[@]}"
