# shellcheck shell=bash disable=SC2034
# The functions and variables for the commands in parts.toml. The Makefile also calls cargo through these functions,
# because cargo would compile everything again with another wrapper, other variables or another selection of packages.
# The runner sets `part` to the suite's name, and `programs` to the folder of its build. Make's options are in the environment.

root=$(pwd -P)
js=cluster-tests/js

# The node embeds the browser client and the admin UI, if npm has installed them.
client_dir=node/web/node_modules/socket.io-client/dist
admin_ui_dir=$root/node/web/node_modules/@socket.io/admin-ui/ui/dist
embed_web() {
  [ ! -f node/web/node_modules/.package-lock.json ] || export FLOTILLA_CLIENT_DIR=$root/$client_dir FLOTILLA_ADMIN_UI_DIR=$admin_ui_dir
}

# The quick build leaves out jemalloc. Other `packages` must give the dependencies the same features as the workspace.
packages=(--workspace --features cluster-tests/suites)
quick_cargo() {
  embed_web
  RUSTC_WORKSPACE_WRAPPER=$root/cluster-tests/runner/clippy.sh cargo "$1" --locked --profile quick --no-default-features "${packages[@]}" "${@:2}"
}

# The build of `make test-all`. With PROFILE=dev, the daily suites use it too.
full_cargo() { RUSTC_WORKSPACE_WRAPPER=$root/cluster-tests/runner/compile.sh cargo "$@"; }
full_test() { full_cargo test --locked --workspace --no-fail-fast "$@"; }
is_one_build() { [ "${PROFILE-}" = dev ]; }

daily_test() {
  set -- --config 'target."cfg(unix)".runner="cluster-tests/runner/each_test.py"' "$@"
  if is_one_build; then full_test "$@"; else quick_cargo test --no-fail-fast "$@"; fi
}
# Only libraries and tests/ hold tests.
unit_tests() { daily_test --lib --test node --test whole_process "$@"; }

# The optimised `simulate` runs the seeds. With PLAIN=1, cargo also builds a plain one, which must write the same history.
sim_test() {
  local cargo=full_cargo
  [ "${PLAIN-}" != 1 ] || cargo=cargo
  FLOTILLA_SIMULATE=$root/${programs:?}/simulate $cargo test --locked --workspace --no-fail-fast --test "sim*" -- "$@"
}

# Without optimisation, these tests compute for many seconds.
slow_library_tests=(raft::tests::restarts:: raft::tests::storage::compaction:: config::values_tests:: net::tls::certificate_tests::)
slow_node_tests=(protocols::fuzz_short:: project::import_circles:: project::public_items::
  project::manual_code:: server::compiler_messages::)

draw_seed() {
  seed=${SEED:-$((RANDOM * 32768 + RANDOM + 1))}
  echo "SEED=$seed repeats the random inputs of make ${part:?}"
}

# These tests of the simulation search for planted bugs, compare two runs, or have only fixed seeds.
sim_tests_without_new_seeds=(_found seed_repeats_ sockets_of_a_dead_leader node_that_dies_during_a_move users_stay_connected
  recoveries_wait_for_old_sockets only_a_refused_leader recovered_socket_that_ends emit_with_an_ack_waits)

# Runs $1 consecutive seeds. A file keeps the first one until all have passed, so that a second try cannot replace a failing seed.
sim_with_new_seeds() {
  local kept=target/$part.seed each
  [ -n "${SEED-}" ] || [ ! -f "$kept" ] || SEED=$(< "$kept")
  draw_seed
  [ -f "$kept" ] || echo "$seed" > "$kept"
  for ((each = seed; each < seed + $1; each++)); do
    FLOTILLA_SIM_SEED=$each sim_test "${sim_tests_without_new_seeds[@]/#/--skip=}" || return
  done
  [ "$(< "$kept")" != "$seed" ] || rm "$kept"
}

# The unit tests share one process, and some of them start several nodes.
prepare_tests() {
  draw_seed
  export PROPTEST_RNG_SEED=$seed
  ulimit -Sn "$(ulimit -Hn)" 2> /dev/null || true
}

# Most tests mostly wait, so three threads per core halve the run time. A test of three nodes needs up to 128 open files.
side_by_side() {
  local by_cores=$((3 * $(nproc 2> /dev/null || getconf _NPROCESSORS_ONLN))) by_files=$(($(ulimit -Hn | sed s/unlimited/65536/) / 128))
  echo "--test-threads=$((by_cores < by_files ? by_cores : by_files))"
}

# Each test starts several nodes, and a busy machine can look like a lost lease. So at most two tests run at once.
# They start without cargo, which would wait for other builds.
stories() { cd cluster-tests && "../$programs/stories" --test-threads=2 "$@"; }

# Each target and its limit. A number of inputs, unlike a time, does not depend on the load. Each takes about 10 s of a core.
fuzz_limits() {
  local -A runs=([client]=375000 [engineio]=425000 [msgpack]=375000 [push]=1650000 [query]=27500 [socketio]=1550000)
  for name in ${FUZZ_TARGETS:-$(basename --suffix=.rs node/fuzz/fuzz_targets/*.rs)}; do
    if [ -n "${FUZZ_SECONDS-}" ]; then echo "$name -max_total_time=$FUZZ_SECONDS"; else echo "$name -runs=${runs[$name]:-100000}"; fi
  done
}

# Tests that start their own nodes. Generated tests can run for hours, and on another build.
test_runner=(node --test --test-reporter=spec --test-concurrency=1)
node_test() { FLOTILLA_BIN=$root/$programs/flotilla "${test_runner[@]}" --test-timeout=900000 "$@"; }
endless_test() { FLOTILLA_BIN=${FLOTILLA_BIN:-$root/$programs/flotilla} "${test_runner[@]}" "$@"; }
package_test() {
  rm -rf "target/$part" && PATH=$root/workers/.venv/bin:$PATH deploy/dist.sh "$programs/flotilla" "target/$part" &&
    FLOTILLA_DIST=$root/target/$part node_test --test-timeout=3000000 "$@"
}

# Long timeouts for suites that test no node failures, so that no node is declared dead when the machine stalls briefly.
calm() { FLOTILLA_CLUSTER__LEASE=20s FLOTILLA_RAFT__PROPOSE_TIMEOUT=20s "$@"; }
nodes_of() {
  calm "$programs/cluster" --nodes "${NODES:-3}" --client-dir $client_dir --config deploy/local.toml --flotilla "$programs/$1" --dir "target/$part" "${@:2}"
}
on_cluster() { nodes_of flotilla --delivery "${DELIVERY:-replicated}" --exec "$@"; }

# Test files of cluster-tests/js on a running cluster. The nodes of a dialect's program serve no built-in application.
in_js=(env -C "$js" "${test_runner[@]}" --test-timeout=900000)
client_test() { on_cluster "${in_js[@]}" "${@#"$js/"}"; }
dialect_test() {
  local files=("${@:2}")
  FLOTILLA_APPS='[]' nodes_of "$1" --exec "${in_js[@]}" "${files[@]#"$js/"}"
}

last_release() { sed -n 's/^"\([0-9.]*\)" = .*/\1/p' "$root/cluster-tests/released/releases.toml" | tail -n 1; }

# Runs another suite, after its builds.
suite() { cluster-tests/runner/run_parts.py --direct "$1"; }
# One in $1 of the minutes of a long run, rounded up.
share() { echo $(((${long_minutes:?} + $1 - 1) / $1)); }
# Succeeds and draws a new `seed` until a share of the minutes has passed.
next_seed() { ((SECONDS < 60 * $(share "$1"))) && draw_seed; }
