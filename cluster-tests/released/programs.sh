#!/usr/bin/env bash
# Builds the programs of each release against the current crate: its examples, its tests, the code in its docs, and api.rs.
# Then runs the docs and the tests of the examples. With --no-run it only builds; other arguments select other tests.
set -euo pipefail
cd "$(dirname "$0")/../.."
root=$PWD
programs=$root/target/released/programs
rm -rf "$programs"
mkdir -p "$programs"
cp Cargo.lock "$programs/"
# Compiled as our own crates are, and so with the dependencies of the tests.
{
    printf '[workspace]\nresolver = "3"\nmembers = ["*/node"]\n\n'
    sed -n '/^\[profile/,$p' Cargo.toml | sed '/^\(cluster-tests\|flotilla-fuzz\|simulation\)\.opt-level/d'
} > "$programs/Cargo.toml"

for release in cluster-tests/released/*/; do
    commit=$(basename "$release")
    package=$programs/$commit/node
    mkdir -p "$package/src"
    git archive "$commit" docs node/examples node/tests node/fuzz/src node/src/apps | tar -x -C "$package/.."
    sed "s/COMMIT/$commit/; s|ROOT|$root|" cluster-tests/released/programs.toml > "$package/Cargo.toml"
    sed -i "s/^flotilla.opt-level = 0$/&\nreleased-$commit = { opt-level = 0, debug = false }/" "$programs/Cargo.toml"
    cp --preserve=timestamps "$release/api.rs" "$package/src/"
    {
        echo '#![allow(warnings)] mod api;'
        git grep -hoP '(?<=doc = include_str!\(")[./]*\Kdocs/[^"]*' "$commit" -- node/src | while read -r page; do
            printf '#[doc = include_str!("../../%s")]\npub mod %s {}\n' "$page" "${page//[\/.-]/_}"
        done
        # As modules, the examples are checked without the cost of a program for each.
        for example in "$package"/examples/*.rs; do
            printf '#[path = "%s"]\nmod example_%s;\n' "$example" "$(basename "$example" .rs)"
        done
    } > "$package/src/lib.rs"
    (
        cd "$package/tests"
        if [ -f main.rs ]; then
            printf '\n[[test]]\nname = "whole_process"\n' >> ../Cargo.toml
        else
            # 0.1.0 has a program for each file of tests. One program takes a fraction of the time to build.
            mv controllers/main.rs controllers/mod.rs
            sed -i '/^#\[path = "..\/common/d; s/^mod \(common\|support\);/use crate::\1;/' ./*.rs controllers/mod.rs
            sed -i 's/crate::/super::/' controllers/[!m]*.rs
            modules=$(printf 'mod %s;\n' * | sed 's/\.rs;/;/')
            echo "$modules" > main.rs
        fi
        # Unchanged times let cargo use what it has built.
        find . ../src/lib.rs -type f -exec touch --reference="$root/cluster-tests/released/programs.sh" {} +
    )
done

cd "$programs"
export CARGO_TARGET_DIR=$root/target CARGO_BIN_EXE_flotilla=$root/target/programs/flotilla
if [ "${1-}" = --no-run ]; then
    cargo test --test '*' --no-run
else
    cargo test --test '*' --no-fail-fast -- "${@:-examples::}"
    cargo test --doc
fi
