#!/bin/sh
# Compiles a crate of this workspace for the profile `quick`. Cargo calls it in place of `rustc` (RUSTC_WORKSPACE_WRAPPER).
# Clippy also compiles, so the lints need no build of their own. `make cluster` runs without Clippy, too.
# No lint stops a build: deny_warnings.sh judges them.
if clippy-driver --version > /dev/null 2>&1; then
  exec clippy-driver "$@" --cap-lints warn
fi
exec "$@"
