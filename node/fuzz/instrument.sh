#!/usr/bin/env bash
# Compiles a crate of this workspace so that libFuzzer sees which branches an input takes. Cargo calls it in place of
# `rustc` (RUSTC_WORKSPACE_WRAPPER), for our own crates only. `make fuzz-build` selects the features of the tests, so that
# the only further dependency is libFuzzer.
case " $* " in
*" proc-macro "* | *" build_script_build "*) exec "$@" ;;
esac

command=("$@")

# The targets reach only a small part of the node. With this hint, no code is generated for the rest.
if [[ $* == *"--crate-name flotilla "* && $(RUSTC_BOOTSTRAP=1 "$1" -Z help) == *hint-mostly-unused* ]]; then
  export RUSTC_BOOTSTRAP=1
  command+=(-Z hint-mostly-unused)
fi

exec "${command[@]}" --cfg fuzzing -C opt-level=1 \
  -C passes=sancov-module \
  -C llvm-args=-sanitizer-coverage-level=4 \
  -C llvm-args=-sanitizer-coverage-inline-8bit-counters \
  -C llvm-args=-sanitizer-coverage-pc-table \
  -C llvm-args=-sanitizer-coverage-trace-compares \
  -C llvm-args=-sanitizer-coverage-stack-depth \
  -C llvm-args=-simplifycfg-branch-fold-threshold=0
