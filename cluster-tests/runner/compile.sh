#!/bin/sh
# Compiles a crate of this workspace for the tests. Cargo calls it in place of `rustc` (RUSTC_WORKSPACE_WRAPPER).
# Clippy also compiles, so the lints need no build of their own.
#
# What runs in the suites and in the simulation is optimised, which saves more time than it takes. Tests and examples
# are not. A profile cannot say this, because they belong to the same packages.
case " $* " in
*" --test "*) ;;
*" --crate-name flotilla "* | *" --crate-name flotilla_proto "* | *" --crate-name simulation "*)
  set -- "$@" -C opt-level=1 -C debug-assertions=on -C lto=off
  ;;
esac
exec clippy-driver "$@" -D warnings
