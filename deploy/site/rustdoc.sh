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

# As in compile.sh, lints are errors with one version of Rust only.
linted=$(sed -n 's/^LINTED_RUST=//p' "$(dirname "$0")/../../cluster-tests/runner/compile.sh")
if [[ $(rustdoc --version) == "rustdoc $linted."* ]]; then lints=(-D warnings); else lints=(--cap-lints warn); fi
exec rustdoc "${arguments[@]}" --crate-version "$CARGO_PKG_VERSION" --out-dir "$RUSTDOC_OUTPUT" "${lints[@]}"
