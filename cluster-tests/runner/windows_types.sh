#!/usr/bin/env bash
# Checks the types of the node's library and program for Windows: windows_types.sh C_LIBRARY...
# Cargo skips the build scripts of these libraries, so the check needs no C compiler for Windows.
set -euo pipefail
target=x86_64-pc-windows-msvc
# A folder of its own, so that no other build waits for this one.
folder=$PWD/target/windows-check
options=()
for library in "$@"; do options+=(--config "target.$target.$library.rustc-cfg=[]"); done

if [ ! -d "$(rustc --print=target-libdir --target $target)" ]; then
    version=$(rustc --version | cut -d ' ' -f 2)
    sysroot=$folder/rust-$version
    # With its own cache, micromamba does not wait for the one of another part.
    if [ -d "$sysroot/lib/rustlib/$target" ] || { command -v micromamba > /dev/null && CONDA_PKGS_DIRS=$folder/downloads \
        micromamba create --quiet --yes --no-deps --channel conda-forge --prefix "$sysroot" "rust-std-$target=$version"; }; then
        export CARGO_ENCODED_RUSTFLAGS=--sysroot=$sysroot
    else
        rustup target add $target
    fi
fi
CARGO_INCREMENTAL=0 exec cargo check --locked --profile quick --package flotilla --lib --bin flotilla \
    --target $target --target-dir "$folder" "${options[@]}"
