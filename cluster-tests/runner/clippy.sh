#!/bin/sh
# Compiles a crate of this workspace for the profile `quick`. Cargo calls it in place of `rustc` (RUSTC_WORKSPACE_WRAPPER).
# Clippy also compiles, so the lints need no build of their own. `make cluster` runs without Clippy, too.
# No lint stops a build: deny_warnings.sh judges them.

# The incremental cache costs CPU time and gigabytes, and helps only after an edit. So the first build of a crate writes none.
previous=
for argument; do
  case "$previous $argument" in
  "--crate-name "*) crate=$argument ;;
  "--out-dir "*) folder=$argument ;;
  "-C extra-filename="*) suffix=${argument#*=} ;;
  esac
  previous=$argument
done
if [ ! -e "$folder/$crate$suffix.d" ]; then
  for argument; do
    shift
    case $argument in
    incremental=*) set -- "$@" codegen-units=16 ;;
    *) set -- "$@" "$argument" ;;
    esac
  done
fi

if clippy-driver --version > /dev/null 2>&1; then
  exec clippy-driver "$@" --cap-lints warn
fi
exec "$@"
