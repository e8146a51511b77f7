#!/usr/bin/env bash
# run.sh FOLDER SEED TARGET LIMIT... runs the fuzzers in FOLDER, as many at once as there are cores.
set -euo pipefail
export folder=$1 seed=$2
shift 2

fuzz() {
  local found=target/fuzz-corpus/$1 status=0
  mkdir -p "$found"
  "$folder/fuzz_$1" "$found" "node/fuzz/corpus/$1" -artifact_prefix="$found-" "$2" -seed="$seed" -verbosity=0 -print_final_stats=1 \
    > "$found.log" 2>&1 || status=$?
  echo "fuzzing $1 with $2"
  if [ "$status" = 0 ]; then grep ^stat:: "$found.log"; else cat "$found.log"; fi
  return "$status"
}
export -f fuzz

printf '%s\n' "$@" | xargs -P "$(nproc)" -n 2 bash -c 'fuzz "$@"' fuzz
