# Every command of the project. `make help` lists them; CI calls `make test`.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DELETE_ON_ERROR:
# Clusters, builds and tests each need the whole machine.
.NOTPARALLEL:

# Options of `make cluster`: the number of nodes, the first port, and the delivery mode of `/` (replicated or direct).
NODES ?= 3
PORT ?= 3001
DELIVERY ?= replicated
# The seconds until a killed node is started again; 0 leaves it dead.
RESTART ?= 8
# The build that `make cluster`, `make run` and the examples run: `quick` compiles fast, `release` runs fast.
PROFILE ?= quick
# Options of `make bench`, `make bench-growth`, `make compare` and `make fuzz-test`.
BENCH_ARGS ?=
GROWTH_ARGS ?=
COMPARE_ARGS ?=
FUZZ_SECONDS ?= 20

JS := cluster-tests/js
# npm writes this file last, so its timestamp marks the end of the installation.
JS_INSTALLED := $(JS)/node_modules/.package-lock.json
PY := cluster-tests/py
PY_INSTALLED := $(PY)/.venv/installed
WORKERS_INSTALLED := workers/node_modules/.package-lock.json
WORKERS_PY_INSTALLED := workers/.venv/installed
WEB := node/web
WEB_INSTALLED := $(WEB)/node_modules/.package-lock.json
CLIENT_DIR := $(WEB)/node_modules/socket.io-client/dist
ADMIN_UI_DIR := $(WEB)/node_modules/@socket.io/admin-ui/ui/dist
CHROMIUM ?= /usr/bin/chromium
export CHROMIUM
HAPROXY ?= /usr/sbin/haproxy
export HAPROXY

FLOTILLA := target/release/flotilla
CLUSTER = target/$(PROFILE)/cluster --nodes $(NODES) --port $(PORT) --config deploy/local.toml --dir target/$@ \
	--restart-after $(RESTART) $(if $(filter quick,$(PROFILE)),--slow-build)

# The suites run the test build, which has debug assertions.
BUILT := target/debug
# The suites run copies, because other builds replace the programs in $(BUILT) at the same time.
PROGRAMS := target/programs
NODES_OF = $(PROGRAMS)/cluster --nodes $(NODES) --client-dir $(CLIENT_DIR) --config deploy/local.toml --flotilla $(PROGRAMS)/$(1) --dir target/$@
TEST_CLUSTER = $(call NODES_OF,flotilla) --delivery $(DELIVERY)

# Long timeouts for suites that test no node failures, so that no node is declared dead when the machine stalls briefly.
CALM := FLOTILLA_CLUSTER__LEASE=20s FLOTILLA_RAFT__PROPOSE_TIMEOUT=20s

.PHONY: help setup build cluster run dist check format test test-build programs unit-test part-test doc-test released-test started-test \
	cluster-test client-test differential-test matrix-test balancer-test browser-test dialects-test \
	sim-test sim-build sim-run fuzz-test fuzz-build fuzz-run bench reference

# Prints a heading, and the commands whose names match a pattern but not a second one.
help_group = awk -F ':.*\#\# ' 'BEGIN { print "$(1)" } /^[a-z-]+%?:.*\#\# / { sub("%", "NAME", $$1); sub(":.*", "", $$1); \
	if ($$1 ~ /^($(2))$$/ && $$1 !~ /^($(3))$$/) printf "  make %-18s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)
HELP_USE := cluster|run|example-.*|build|dist
HELP_DEVELOP := setup|check|test|part-test
HELP_MEASURE := bench.*|compare

help: ## Lists these commands.
	@$(call help_group,Run and build,$(HELP_USE),none)
	@$(call help_group,\nDevelop,$(HELP_DEVELOP),none)
	@$(call help_group,\nSingle test suites,.*-test|reference,$(HELP_DEVELOP))
	@$(call help_group,\nMeasure,$(HELP_MEASURE),none)
	@$(call help_group,\nOther,.*,$(HELP_USE)|$(HELP_DEVELOP)|$(HELP_MEASURE)|.*-test|reference)

setup: $(WEB_INSTALLED) $(JS_INSTALLED) $(PY_INSTALLED) $(WORKERS_INSTALLED) $(WORKERS_PY_INSTALLED) $(CHROMIUM) $(HAPROXY) ## Installs what the tests need: npm and Python packages, Chromium, HAProxy.

$(WEB_INSTALLED) $(JS_INSTALLED): %/node_modules/.package-lock.json: %/package.json %/package-lock.json
	npm --prefix $* ci --no-audit --no-fund
	@touch $@

$(WORKERS_INSTALLED): workers/package.json workers/package-lock.json workers/node/package.json
	cd workers && npm ci
	@touch $@

$(PY_INSTALLED) $(WORKERS_PY_INSTALLED): %/.venv/installed: %/requirements.txt
	@python3 -c 'import ensurepip' 2> /dev/null || $(call debian,python3-venv)
	python3 -m venv $(@D)
	$(@D)/bin/pip install --quiet --disable-pip-version-check --requirement $<
	@touch $@

# Installs Debian packages. Without root, prints the command to run and fails.
debian = { [ "$$(id -u)" = 0 ] || { echo "the tests need: apt-get install $(1)" >&2; exit 1; }; \
	apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $(1); }

# Debian's package; another browser's path may be given as CHROMIUM=.
/usr/bin/chromium:
	@[ "$$(id -u)" = 0 ] || { echo "the browser test needs Chromium: apt-get install chromium, or CHROMIUM=path" >&2; exit 1; }
	apt-get update -qq
	DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends chromium fonts-dejavu-core

/usr/sbin/haproxy:
	@[ "$$(id -u)" = 0 ] || { echo "the balancer test needs HAProxy: apt-get install haproxy, or HAPROXY=path" >&2; exit 1; }
	apt-get update -qq
	DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends haproxy

# Builds the node and the tools. The node embeds the browser client and the admin UI, if npm has installed them.
BUILD = if [ -f $(WEB_INSTALLED) ]; then export FLOTILLA_CLIENT_DIR="$(CURDIR)/$(CLIENT_DIR)" FLOTILLA_ADMIN_UI_DIR="$(CURDIR)/$(ADMIN_UI_DIR)"; fi; \
	cargo build --locked --package flotilla --package cluster-tests
WEB_IF_NPM := $(if $(shell command -v npm),$(WEB_INSTALLED))

build: $(WEB_IF_NPM) ## Builds the node and the tools, optimised.
	@$(BUILD) --release --bin flotilla --bin bench --bin cluster

dist: $(WEB_IF_NPM) ## Packs the node for other machines: .deb, .tar.gz, the npm package and their checksums in target/dist.
	@$(BUILD) --release --bin flotilla
	deploy/dist.sh $(FLOTILLA)

# The quick build leaves out jemalloc, and all of cluster-tests but the runner.
LOCAL_BUILD = $(BUILD) --profile $(PROFILE) $(if $(filter quick,$(PROFILE)),--no-default-features) --bin cluster

# A cluster also runs without these files. The runner and the page then say what is missing.
.PHONY: web-if-possible local-build
web-if-possible:
	@$(if $(WEB_IF_NPM),$(MAKE) --no-print-directory --silent $(WEB_INSTALLED) || echo "npm has failed; building without the files for browsers",true)

local-build: web-if-possible
	@$(LOCAL_BUILD) --bin flotilla

cluster: local-build ## Starts a local cluster with the demo until Ctrl-C; NODES=3 PORT=3001 DELIVERY=replicated RESTART=8 PROFILE=quick.
	@exec $(CLUSTER) --flotilla target/$(PROFILE)/flotilla --delivery $(DELIVERY) --admin-ui --push

run: local-build ## Starts one node in the foreground, with deploy/single.toml.
	@exec target/$(PROFILE)/flotilla --config deploy/single.toml --data-dir target/single

check: format js-check workers-check packages-check ## Format and lints; a warning is an error.
	cargo clippy --workspace --all-targets --locked -- -D warnings

format:
	cargo fmt --all --check

.PHONY: js-check
js-check: $(WORKERS_INSTALLED)
	workers/node_modules/.bin/eslint --config workers/eslint.config.mjs --max-warnings 0 $(JS) cluster-tests/compare cluster-tests/released node/src
	cd workers && node_modules/.bin/tsc --project tsconfig.page.json

# The parts of `make test`. WAITING_PARTS mostly wait for timers and clients, so BUSY_PARTS run in parallel with them.
PARTS := setup deploy-tools format js-check test-build programs unit-test doc-test cluster-test
WAITING_PARTS := client-test differential-test balancer-test browser-test dialects-test deploy-test matrix-test workers-test push-test packages-test parcels-test
BUSY_PARTS := rust-client sim-build sim-run fuzz-build fuzz-run released-build
LAST_PARTS := released-test started-test

# Clippy also compiles. It replaces rustc here, so that our crates are not compiled twice.
test: export RUSTC_WORKSPACE_WRAPPER := clippy-driver
test: export CLIPPY_ARGS := -Dwarnings__CLIPPY_HACKERY__
test: ## Everything that CI runs, and how long each part of it took.
	@cluster-tests/run_parts.sh $(PARTS) -- $(WAITING_PARTS) -- $(BUSY_PARTS) -- $(LAST_PARTS)

# All parts select the whole workspace and build what the tests need. Another selection of packages has other features,
# so cargo would compile the dependencies again.
TEST := cargo test --locked --workspace

# Only libraries and tests/ hold tests.
test-build: ## Builds the Rust tests.
	$(TEST) --no-run --lib --test '*'

# The examples that have a web page and a test suite.
EXAMPLES := api controllers routes mixed

programs: $(WEB_INSTALLED) ## Builds the programs that the suites run.
	cargo build --locked --workspace --bins --examples
	@rm -rf $(PROGRAMS) && mkdir -p $(PROGRAMS)
	@cd $(BUILT) && find . examples -maxdepth 1 -type f -executable ! -name '*-*' -exec cp --link --parents -t $(CURDIR)/$(PROGRAMS) {} +

# Most tests spend most of their time waiting, so three threads per core halve the run time.
SIDE_BY_SIDE := --test-threads=$$((3 * $$(nproc)))

unit-test: ## The node's own tests: cores, properties, one node at its public API.
	$(TEST) --lib --test node --test whole_process -- $(SIDE_BY_SIDE)

# Selects only the node's package, so that no other package has to be compiled again.
part-test: ## The unit tests of one part of the node, after a change to it: make part-test PART=raft
	cargo test --locked --package flotilla --lib -- $(SIDE_BY_SIDE) $(PART)::

doc-test: ## The code blocks of the documentation.
	$(TEST) --doc

.PHONY: released-build
released-build:
	env -u RUSTC_WORKSPACE_WRAPPER cluster-tests/released/programs.sh --no-run

released-test: programs ## The releases' examples, tests, public paths and the programs in their docs, built against this version.
	env -u RUSTC_WORKSPACE_WRAPPER cluster-tests/released/programs.sh

started-test: $(JS_INSTALLED) $(CHROMIUM) ## docs/getting-started.md, as a newcomer follows it.
	env -u RUSTC_WORKSPACE_WRAPPER node --test --test-reporter=spec --test-timeout=900000 $(JS)/examples/getting-started.test.mjs

# Each test starts several nodes, and a busy machine can look like a lost lease. So at most two tests run at once.
cluster-test: programs ## Tests of several real nodes with faults.
	$(TEST) --test stories -- --test-threads=2

# An optimised build runs a seed in a sixth of the time. It needs its own path, because the tests also build `simulate`
# and compare the output of both builds for one seed.
SIMULATE := target/optimised/simulate

sim-test: sim-build sim-run ## The deterministic simulation.

sim-build:
	env -u RUSTC_WORKSPACE_WRAPPER $(TEST) --no-run --test 'sim*' \
		--config profile.test.package.flotilla.opt-level=1 --config profile.test.package.simulation.opt-level=1
	@mkdir -p $(dir $(SIMULATE)) && cp $(BUILT)/simulate $(SIMULATE)

sim-run:
	FLOTILLA_SIMULATE=$(CURDIR)/$(SIMULATE) $(TEST) --test 'sim*'

client-test: programs $(JS_INSTALLED) $(PY_INSTALLED) $(CHROMIUM) $(HAPROXY) ## Official and raw clients against real clusters.
	$(CALM) $(TEST_CLUSTER) --exec npm --prefix $(JS) run --silent client
	$(CALM) $(TEST_CLUSTER) --exec npm --prefix $(JS) run --silent raw
	$(CALM) $(TEST_CLUSTER) --exec npm --prefix $(JS) run --silent grpc
	. $(JS)/timers/settings.sh && $(CALM) $(TEST_CLUSTER) --exec npm --prefix $(JS) run --silent timers
	. $(JS)/msgpack/settings.sh && $(CALM) $(TEST_CLUSTER) --exec npm --prefix $(JS) run --silent msgpack
	. $(JS)/options/settings.sh && FLOTILLA_BIN=$(CURDIR)/$(PROGRAMS)/flotilla $(CALM) $(TEST_CLUSTER) --exec npm --prefix $(JS) run --silent options

differential-test: programs $(JS_INSTALLED) ## Raw scripts against a node and the official server: the same answers, byte for byte.
	@for eio3 in false true; do \
		FLOTILLA_ENGINE__ALLOW_EIO3=$$eio3 $(CALM) $(TEST_CLUSTER) --exec bash $(JS)/reference/differential.sh || exit 1; \
	done

# Debian has no packages of Helm and of Kubernetes' servers. Without them and without micromamba, the tests of the chart are skipped.
.PHONY: deploy-tools deploy-test
deploy-tools deploy-test: export PATH := $(PATH):$(CURDIR)/target/helm/bin
deploy-tools:
	@command -v promtool > /dev/null || $(call debian,prometheus)
	@hash helm etcd kube-apiserver kube-controller-manager 2> /dev/null || ! command -v micromamba > /dev/null || \
		micromamba create --quiet --yes --prefix $(CURDIR)/target/helm --channel conda-forge kubernetes-helm kubernetes-server etcd

deploy-test: programs deploy-tools $(JS_INSTALLED) $(PY_INSTALLED) $(WORKERS_INSTALLED) ## The files in deploy/, with a running cluster and Prometheus.
	$(PY)/.venv/bin/ruff check --no-cache --select E4,E7,E9,F,B cluster-tests/deploy
	$(CALM) $(TEST_CLUSTER) --exec $(PY)/.venv/bin/python cluster-tests/deploy/run.py

# A separate package with its own target directory, because the crate under test depends on a TLS library.
.PHONY: rust-client
rust-client:
	@pkg-config --exists openssl || $(call debian,pkg-config libssl-dev)
	cargo build --locked --manifest-path cluster-tests/rust-client/Cargo.toml --target-dir target/rust-client

# The nodes run a test application that also exists for the official server: see cluster-tests/matrix/README.md.
matrix-test: programs rust-client $(JS_INSTALLED) $(PY_INSTALLED) $(CHROMIUM) ## Runs the same scenarios with every client library.
	@for parser in default msgpack; do \
		(. $(JS)/matrix/settings.sh && FLOTILLA_SOCKETIO__PARSER=$$parser $(CALM) $(call NODES_OF,scenarios) \
			--exec bash $(JS)/matrix/run.sh) || exit 1; \
	done

balancer-test: programs $(JS_INSTALLED) $(HAPROXY) ## The client suites through HAProxy, with round-robin by connection and by request.
	$(CALM) $(TEST_CLUSTER) --exec npm --prefix $(JS) run --silent balancer

browser-test: programs $(JS_INSTALLED) $(CHROMIUM) ## The demo page and the admin UI in Chromium; UPDATE_SCREENSHOT=1 renews docs/demo.png.
	PROGRAMS=$(CURDIR)/$(PROGRAMS) npm --prefix $(JS) run --silent demo
	$(CALM) $(TEST_CLUSTER) --exec npm --prefix $(JS) run --silent browser
	FLOTILLA_APPS=relay,admin FLOTILLA_ADMIN_UI__PASSWORD=password-of-the-test FLOTILLA_ADMIN_UI__DIR=$(CURDIR)/$(ADMIN_UI_DIR) \
		$(CALM) $(TEST_CLUSTER) --exec npm --prefix $(JS) run --silent admin

# Nodes that serve only the application of the given program, and none of the built-in ones.
DIALECT = FLOTILLA_APPS='[]' $(call NODES_OF,$(1))

dialects-test: programs $(JS_INSTALLED) $(CHROMIUM) ## Applications in each dialect, and the dialects' examples with their pages, on three nodes.
	. $(JS)/api/settings.sh && $(CALM) $(call DIALECT,dialects) --exec npm --prefix $(JS) run --silent api
	@for dialect in controllers routes; do \
		$(CALM) $(call DIALECT,dialects) --exec npm --prefix $(JS) run --silent $$dialect || exit 1; \
	done
	@for example in $(EXAMPLES); do \
		$(CALM) $(call DIALECT,examples/$$example) --exec npm --prefix $(JS) run --silent $$example-example || exit 1; \
	done

.PHONY: workers-check workers-test example-node
workers-check: $(WORKERS_INSTALLED) $(WORKERS_PY_INSTALLED) ## Format, lints and types of the workers for Node.js and Python.
	cd workers && npm run --silent check
	cd workers && .venv/bin/ruff check --config ruff.toml . ../cluster-tests/compare ../cluster-tests/released
	cd workers && .venv/bin/ruff format --check --config ruff.toml . ../cluster-tests/compare ../cluster-tests/released
	cd workers && .venv/bin/mypy --strict python ../cluster-tests/released/write_api.py
	cd workers && .venv/bin/mypy --strict $(addprefix ../cluster-tests/compare/,nodes.py growth.py charts.py)

workers-test: programs workers-check $(CHROMIUM) ## Workers for Node.js and Python on real clusters, under load and with restarts.
	@command -v openssl > /dev/null || $(call debian,openssl)
	cd workers && FLOTILLA_BIN=$(CURDIR)/$(PROGRAMS)/flotilla npm test --silent

.PHONY: push-test
push-test: programs $(JS_INSTALLED) $(CHROMIUM) ## The HTTP API and tokens on real clusters, and the programs in docs/push.md.
	@command -v php > /dev/null && command -v go > /dev/null && command -v curl > /dev/null && command -v openssl > /dev/null || \
		$(call debian,php-cli golang-go curl openssl)
	FLOTILLA_BIN=$(CURDIR)/$(PROGRAMS)/flotilla npm --prefix $(JS) run --silent push

.PHONY: packages-check packages-test
packages-check: $(WORKERS_PY_INSTALLED) ## The licences of the dependencies, and lints and types of the scripts that pack.
	deploy/notices.py > /dev/null
	cd workers && .venv/bin/ruff check --config ruff.toml ../deploy && .venv/bin/ruff format --check --config ruff.toml ../deploy
	cd workers && .venv/bin/mypy --strict ../deploy/*.py
	@command -v shellcheck > /dev/null || $(call debian,shellcheck)
	shellcheck deploy/dist.sh $(JS)/packages/*.sh $(JS)/packages/stand-ins/*/*

packages-test: programs packages-check deploy-tools $(JS_INSTALLED) $(HAPROXY) ## The packages, and docs/production.md on three network namespaces.
	@for tool in lintian ip curl openssl; do command -v $$tool > /dev/null || $(call debian,lintian iproute2 curl openssl); done
	rm -rf target/$@ && deploy/dist.sh $(PROGRAMS)/flotilla target/$@
	FLOTILLA_DIST=$(CURDIR)/target/$@ node --test --test-reporter=spec --test-concurrency=1 --test-timeout=900000 $(JS)/packages/*.test.mjs

.PHONY: parcels-test
parcels-test: programs $(JS_INSTALLED) $(WORKERS_INSTALLED) ## Packets that travel beside the log, on five and six nodes, also with kills.
	FLOTILLA_BIN=$(CURDIR)/$(PROGRAMS)/flotilla npm --prefix $(JS) run --silent parcels

example-node: local-build $(WORKERS_INSTALLED) ## Runs a Node.js chat as two processes on three nodes until Ctrl-C.
	@PORT=$(PORT) FLOTILLA_BIN="$(CURDIR)/target/$(PROFILE)/flotilla" exec node workers/example/run.mjs

example-%: web-if-possible ## Runs an example of node/examples on three nodes until Ctrl-C: make example-routes.
	@$(LOCAL_BUILD) --example $*
	@FLOTILLA_APPS='[]' exec $(CLUSTER) --flotilla target/$(PROFILE)/examples/$*

# Fuzzing uses no sanitizer: there is no unsafe code to check, and the stable compiler is then enough. The fuzzer writes
# new inputs to the first corpus folder, outside the sources. The second folder holds selected inputs.
FUZZ_TARGETS := $(basename $(notdir $(wildcard node/fuzz/fuzz_targets/*.rs)))

fuzz-test: fuzz-build fuzz-run ## Each fuzz target, of the codecs and of queries, for FUZZ_SECONDS; as many at once as there are cores.

# Default features are off, because jemalloc would otherwise be compiled again.
fuzz-build:
	RUSTC_WORKSPACE_WRAPPER=$(CURDIR)/node/fuzz/instrument.sh \
		cargo build --locked --workspace --no-default-features --features flotilla-fuzz/fuzz $(FUZZ_TARGETS:%=--bin fuzz-%)

fuzz-run:
	@printf '%s\n' $(FUZZ_TARGETS) | xargs -P "$$(nproc)" -I{} bash -c 'found=target/fuzz-corpus/{}; mkdir -p $$found; \
		$(BUILT)/fuzz-{} $$found node/fuzz/corpus/{} -artifact_prefix=$$found- -max_total_time=$(FUZZ_SECONDS) \
			-verbosity=0 -print_final_stats=1 > $$found.log 2>&1; status=$$?; \
		echo "fuzzing {} for $(FUZZ_SECONDS) s"; [ $$status = 0 ] && grep ^stat:: $$found.log || cat $$found.log; exit $$status'

GROWTH = { command -v ss > /dev/null || $(call debian,iproute2); } && \
	python3 cluster-tests/compare/growth.py --flotilla $(FLOTILLA) $(GROWTH_ARGS)

bench: build ## Starts a cluster with the local settings and measures deliveries, latencies, losses, server CPU; then bench-growth. Only one load: BENCH_ARGS="--scenario echo"
	FLOTILLA_RAFT__DURABILITY=os FLOTILLA_NODE__SCHEDULING=batch \
		target/release/bench --start $(NODES) --flotilla $(FLOTILLA) $(BENCH_ARGS)
	$(if $(BENCH_ARGS),,@$(GROWTH))

.PHONY: bench-growth
bench-growth: build ## What one emit costs each kind of node, on 3 to 15 nodes, with and without parcels. GROWTH_ARGS="--nodes 5,9"
	@$(GROWTH)

.PHONY: bench-push
bench-push: build $(JS_INSTALLED) ## CPU time of a publish by HTTP, beside nchan, and of a connect with a token.
	@command -v wrk > /dev/null && [ -f /usr/lib/nginx/modules/ngx_nchan_module.so ] || $(call debian,wrk nginx libnginx-mod-nchan)
	FLOTILLA_BIN=$(CURDIR)/$(FLOTILLA) node $(JS)/push/benchmark.mjs

.PHONY: bench-compression
bench-compression: build $(JS_INSTALLED) ## CPU time, bytes and memory with compressed WebSocket messages, beside the official server.
	FLOTILLA_BIN=$(CURDIR)/$(FLOTILLA) node $(JS)/options/compression-benchmark.mjs

# A separate package, like rust-client.
.PHONY: compare
compare: build $(WORKERS_INSTALLED) ## The same load on socketioxide and the official server, with Redis: COMPARE_ARGS="--scenario join"
	@command -v redis-server > /dev/null || $(call debian,redis-server)
	npm --prefix cluster-tests/compare ci --no-audit --no-fund
	cargo build --locked --release --manifest-path cluster-tests/compare/Cargo.toml --target-dir target/compare
	@python3 cluster-tests/compare/compare.py $(COMPARE_ARGS)

reference: rust-client $(JS_INSTALLED) $(PY_INSTALLED) $(CHROMIUM) ## Validates the client suites by running them against the official server.
	npm --prefix $(JS) run --silent reference
