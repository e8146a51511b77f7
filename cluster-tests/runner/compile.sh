#!/bin/sh
# Compiles a crate of this workspace for the tests. Cargo calls it in place of `rustc` (RUSTC_WORKSPACE_WRAPPER).
# Clippy also compiles, so the lints need no build of their own.
#
# What runs in the suites and in the simulation is optimised, which saves more time than it takes. Tests and examples
# are not. A profile cannot say this, because they belong to the same packages.
case " $* " in
*" --test "*) ;;
*" --crate-name flotilla "* | *" --crate-name flotilla_proto "* | *" --crate-name simulat"*)
  set -- "$@" -C opt-level=1 -C debug-assertions=on
  # One unit of code takes a third less CPU time than many. On two cores, other parts of `make test` use the second one.
  case "$(nproc 2> /dev/null || getconf _NPROCESSORS_ONLN) $* " in
  *" incremental="*) ;;
  [12]" "*) set -- "$@" -C codegen-units=1 ;;
  esac
  ;;
esac

# Each version of Rust has other lints. They are errors with the version that CI uses, and warnings with all others.
LINTED_RUST=1.100
case "$("$1" --version)" in
"rustc $LINTED_RUST."*) exec clippy-driver "$@" -D warnings ;;
*) exec clippy-driver "$@" --cap-lints warn ;;
esac
