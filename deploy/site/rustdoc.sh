#!/usr/bin/env bash
# Writes the documentation of the crate `flotilla` to $RUSTDOC_OUTPUT. `cargo test --doc` calls it in place of rustdoc (RUSTDOC).
#
# `cargo doc` would check all dependencies again, because it cannot use their build. For documentation tests, cargo
# names the built ones. So this script keeps cargo's arguments, except those that belong to tests.
set -euo pipefail

[[ " $* " == *" --crate-name flotilla "* ]] || exit 0

arguments=()
while (($#)); do
  case "$1 ${2-}" in
  "--test "*) shift ;;
  "--test-args "* | "--test-run-directory "* | "--extern flotilla="* | '--cfg feature="planted-bugs"') shift 2 ;;
  *) arguments+=("$1") && shift ;;
  esac
done
exec rustdoc "${arguments[@]}" --crate-version "$CARGO_PKG_VERSION" --out-dir "$RUSTDOC_OUTPUT" -D warnings
