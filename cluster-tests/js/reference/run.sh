#!/usr/bin/env bash
# Runs every suite against the official server, which shows that the suites themselves are right.
# The suite of the gRPC port is left out: the official server has none.
set -euo pipefail
shopt -s extglob
cd "$(dirname "$0")/.."

reference() { node reference/relay-server.mjs --exec "$@"; }
reference_test() { reference node --test --test-reporter=spec --test-concurrency=1 --test-timeout=900000 "$@"; }

reference_test client/*.test.mjs
reference_test raw/*.test.mjs
# shellcheck source=../timers/settings.sh
(. timers/settings.sh && reference_test timers/*.test.mjs)
# shellcheck source=../msgpack/settings.sh
(. msgpack/settings.sh && reference_test client/!(*eio3*|*recovery*).test.mjs msgpack/*.test.mjs)
# The tests of the demo page are left out: its namespace reports on the nodes of a cluster.
reference node --test --test-reporter=spec --test-timeout=900000 browser/eio3.test.mjs

# The shared scenarios, with both parsers.
for parser in default msgpack; do
  # shellcheck source=../matrix/settings.sh
  (. matrix/settings.sh && FLOTILLA_SOCKETIO__PARSER=$parser reference bash matrix/run.sh)
done
