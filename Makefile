# Builds, installs and runs the project. `make help` lists the commands. The main ones come first, and then
# their options, the helpers and the other commands. The suites are in cluster-tests/runner/parts.toml.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DELETE_ON_ERROR:
# `make test` and `make quick` decide themselves what can run side by side.
.NOTPARALLEL:
.DEFAULT_GOAL := help

# ---- Run and test ----

cluster: local-build ## Runs a local cluster with the demo until Ctrl-C; NODES=3 PORT=3001 DELIVERY=replicated RESTART=8 PROFILE=quick.
	@cat deploy/local.toml deploy/demo.toml > target/demo.toml
	@exec $(CLUSTER) --config target/demo.toml --flotilla target/$(PROFILE)/flotilla --delivery $(DELIVERY) --admin-ui --push

test: ## Runs the tests that need no root, browser or Redis; SKIP_PASSED=1 skips what has passed on this tree; PARTS="push-test sim-test" runs only these.
	@$(RUN_PARTS) $(if $(SHARD),,--tiers=daily) $(PARTS)

# These suites are in parts.toml. Their lines here are for `make help`.
# cluster-test: ## Tests clusters of real nodes with faults: kills, pauses, partitions, full disks.
# comeback-test: ## Tests real applications and clients through random faults; MINUTES=30 runs longer.
# faults-test: ## Tests that a hung disk or a broken network connection does no more harm than kill -9.
# sim-test: ## Tests simulated clusters with faults. A seed repeats its run exactly.

# ---- Develop ----

setup: tools web npm-packages pip-packages kubernetes ## Installs what the tests need. Without root, prints the command that installs the system packages.

dev: local-build ## Starts a node for development, with workers, the HTTP API, tokens and the admin UI; DEV_ARGS=--no-workers.
	@exec target/$(PROFILE)/flotilla dev $(DEV_ARGS)

part-test: web-if-possible ## The fast loop: the unit tests of one part of the node, PART=raft, or by name, ONLY=dropped_poll.
	@$(SHARED) packages=($(NODE_ALONE)); prepare_tests; quick_cargo test --lib -- $$(side_by_side) $(or $(ONLY),$(PART)::)

types: ## Only checks the types of the Rust workspace, with its tests and examples.
	cargo check --locked --workspace --all-targets --keep-going

CHECKS := format rust-check js-check python-check shell-check packages-check programs sim-build
check: TOOLS_FOR = $(CHECKS)
check: tools $(CHECKS) ## Checks formatting and runs the linters; a warning is an error.

quick: ## Runs the checks before a commit, and then lists the other suites that your changes need; SINCE=HEAD.
	@$(RUN_PARTS) --advise '$(SINCE)' format rust-check unit-test differential-test

test-ci: ## What CI runs: the parts of every run and one rotating group, on one build; CI_GROUP=2.
	@$(AS_IN_CI) rotation FIXED_GROUPS=always

test-all: ## All suites, with the options of make test. They also need a browser, servers and the Git history.
	@$(RUN_ALL) $(PARTS)

test-long: ## The nightly job: new seeds for MINUTES=180 in all, and then the fault table and the long variants.
	@$(RUN_LONG) $(PARTS)

# ---- Build and measure ----

try: ## Installs an unoptimised flotilla binary and the worker package into your project; APP=FOLDER.
	@[ -z "$${APP-}" ] || [ -x target/quick/flotilla ] || $(MAKE) --no-print-directory local-build PROFILE=quick
	@python3 -B deploy/try_in_project.py target/quick/flotilla

WEB_INSTALLED := node/web/node_modules/.package-lock.json
WEB_IF_NPM := $(if $(shell command -v npm),$(WEB_INSTALLED))
CLIENT_BUILT := workers/client/dist/index.js
WITH_PGO := $(filter 1,$(PGO))

build: $(WEB_IF_NPM) ## Builds the node and the tools, optimised.
	@$(BUILD) --release --bin flotilla --bin bench --bin cluster

dist: dist-notice $(WEB_IF_NPM) $(if $(WEB_IF_NPM),$(CLIENT_BUILT)) $(if $(WITH_PGO),release-programs) ## Packs the node for other machines: .deb, .tar.gz, packages for npm and pip, and their checksums in target/dist; PGO=1 packs a faster one.
ifdef WITH_PGO
	OWN_SYSTEM=1 CROSS_PROGRAMS=$(PUBLISHED) deploy/dist.sh $(call own_program,$(PUBLISHED))
else
	@$(BUILD) --release --bin flotilla
	deploy/dist.sh $(FLOTILLA)
endif

# Debian has no package of mdBook. The files in deploy/site depend on the markup of this version.
MDBOOK_VERSION := 0.5.2
MDBOOK_ROOT := target/mdbook-$(MDBOOK_VERSION)
MDBOOK := $(MDBOOK_ROOT)/bin/mdbook

site: $(MDBOOK) rustdoc ## Builds the manual as a site with search, with rustdoc and the reference of the HTTP API, in target/site.
	MDBOOK=$(MDBOOK) deploy/site/build.py target/rustdoc target/$@

example-%: web-if-possible ## Runs an example of node/examples on three nodes until Ctrl-C: make example-routes.
	@$(LOCAL_BUILD) --example $*
	@FLOTILLA_APPS='[]' exec $(CLUSTER) --config deploy/local.toml --flotilla target/$(PROFILE)/examples/$*

bench: build ## Measures deliveries, latencies, losses, CPU time, parcels and a reconnect storm on a local cluster. To run one scenario: BENCH_ARGS="--scenario echo"
	FLOTILLA_RAFT__DURABILITY=os FLOTILLA_NODE__SCHEDULING=batch \
		target/release/bench --start $(NODES) --flotilla $(FLOTILLA) $(BENCH_ARGS)
	$(if $(BENCH_ARGS),,@$(GROWTH) --only parcels)
	$(if $(BENCH_ARGS),,@$(MAKE) --no-print-directory bench-storm)

# ---- Options ----

# Options of `make cluster`: the number of nodes, the first port, and the delivery mode of `/` (replicated or direct).
NODES ?= 3
PORT ?= 3001
DELIVERY ?= replicated
# The seconds until a killed node is started again; 0 leaves it dead.
RESTART ?= 8
# Flags for `make dev`.
DEV_ARGS ?=
# The build that `make dev`, `make cluster`, `make run` and the examples run: `quick` compiles fast, `release` runs fast.
# Only `make test` also takes `dev`. It then uses the lightly optimised build of the other suites, and also runs the slow unit tests.
PROFILE ?= quick
# The rotating group of `make test-ci` and `make test-group`, from 1 to 7. By default, the commit selects it.
CI_GROUP ?=
# Options of `make test`, `test-all` and `test-long`: other parts to run; 1 skips those that have passed on this tree; how many suites run at once.
PARTS ?=
SKIP_PASSED ?=
SUITES ?=
# 1 lets `make test-all` and `test-ci` leave out the parts of `make test`.
SKIP_DAILY ?=
# Further parts that `make test-all` and `test-release` leave out.
EXCEPT ?=
# 2/4 runs the second quarter of the parts. 0 lifts their deadlines, as the options for long runs do.
SHARD ?=
DEADLINES ?= $(if $(MINUTES)$(FAULTS)$(ROWS)$(FUZZ_SECONDS),0,1)
# The targets of Rust that `make cross-types` checks.
SYSTEMS ?= aarch64-apple-darwin aarch64-unknown-linux-gnu
# `make quick` names the suites for the changes since this commit.
SINCE ?= HEAD
# `make unit-test`, `part-test` and `cluster-test` run only the tests whose names contain this.
ONLY ?=
# Options of `make bench`, `make bench-growth`, `make bench-storm`, `make bench-presence`, `make bench-counts`, `make compare` and `make fuzz-test`.
BENCH_ARGS ?=
GROWTH_ARGS ?=
STORM_ARGS ?=
PRESENCE_ARGS ?=
COUNTS_ARGS ?=
COMPARE_ARGS ?=
FUZZ_SECONDS ?=
# 1 lets `make sim-test` compare its build with one without optimisation, which compiles the node once more.
PLAIN ?=
# 1 lets `make sim-test` run more seeds.
LONG ?=
# The programs with which `make bench-counts` compares the node.
BASELINES ?= target/released/$(LAST_RELEASE)/optimised
# Options of `make comeback-test`: see cluster-tests/README.md. `make parity-test` takes SETUP, SEED and MINUTES, and `make soak` and `make test-long` MINUTES.
SETUP ?=
SEED ?=
FAULTS ?=
ROUNDS ?=
RELEASED ?=
MINUTES ?=
# Options of `make faults-test` and `make fault-table`: see cluster-tests/README.md. They take RELEASED too.
ROWS ?=
LANES ?=
STEADY ?=
# 1 lets `make release` build for all systems of `make dist-all`.
ALL_SYSTEMS ?=
# 1 lets `make dist` pack the program of `make release`, which has profile-guided optimisation.
PGO ?=

# ---- Helpers and other commands ----

# Empty on Linux.
OTHER_SYSTEM := $(if $(filter Windows_NT,$(OS)),Windows,$(filter-out Linux,$(shell uname -s 2> /dev/null)))
ifneq ($(OTHER_SYSTEM),)
ifneq ($(filter-out test-build,$(filter test test-% quick,$(MAKECMDGOALS))),)
$(error these tests need Linux. Run $(if $(filter Windows,$(OTHER_SYSTEM)),them in WSL 2. Or run: cargo test --package flotilla --features planted-bugs --lib -- storage:: system::,make smoke instead))
endif
# The durability of deploy/local.toml must detect a reboot, which only Linux allows.
ifeq ($(filter dev run,$(MAKECMDGOALS)),)
export FLOTILLA_RAFT__DURABILITY ?= fsync
endif
endif

# The commit of the last release.
LAST_RELEASE := $(lastword $(shell sed -n 's/^"[0-9.]*" = "\([0-9a-f]*\)"$$/\1/p' cluster-tests/released/releases.toml 2> /dev/null))
# With this, a test fails instead of being skipped if the last release is not available.
ifdef CI
export FLOTILLA_REQUIRE_RELEASES ?= 1
endif

# The tests talk only to their own servers, which a proxy cannot reach.
ifneq ($(or $(no_proxy),$(NO_PROXY)),*)
export no_proxy := localhost,127.0.0.1,127.0.0.0/8,::1$(addprefix $(shell printf ,),$(or $(no_proxy),$(NO_PROXY)))
export NO_PROXY := $(no_proxy)
endif
# Many container images set this. Each Python worker of the tests would then compile its package again.
unexport PYTHONDONTWRITEBYTECODE

# With huge pages, rustc needs about an eighth less CPU time and a tenth more memory. Redis reads this variable too, so only builds get it.
COMPILING := build local-build test-build quick-programs programs sim-build fuzz-build released-build rust-client rustdoc windows-check \
	cross-programs systems-packages release-programs
ifneq ($(wildcard /sys/kernel/mm/transparent_hugepage/enabled),)
$(COMPILING): export MALLOC_CONF ?= thp:always,metadata_thp:always
endif

JS := cluster-tests/js
# npm writes this file last, so its timestamp marks the end of the installation.
JS_INSTALLED := $(JS)/node_modules/.package-lock.json
PY_INSTALLED := cluster-tests/py/.venv/installed
WORKERS_INSTALLED := workers/node_modules/.package-lock.json
CLIENT_INSTALLED := workers/client/node_modules/.package-lock.json
WORKERS_PY_INSTALLED := workers/.venv/installed
LAUNCHERS_INSTALLED := workers/.venv/launchers/installed
LEAN_IMPORTS := workers/.venv/lean-imports
COMPARE_INSTALLED := cluster-tests/compare/node_modules/.package-lock.json
COMPARE_PY_INSTALLED := cluster-tests/compare/.venv/installed
CHROMIUM ?= /usr/bin/chromium
export CHROMIUM
HAPROXY ?= /usr/sbin/haproxy
export HAPROXY
NGINX ?= /usr/sbin/nginx
export NGINX

FLOTILLA := target/release/flotilla
CLUSTER = target/$(PROFILE)/cluster --nodes $(NODES) --port $(PORT) --dir target/$@ \
	--restart-after $(RESTART) $(if $(filter quick,$(PROFILE)),--slow-build)

# The suites of `make test-all` run a lightly optimised build with debug assertions. They run copies, because other builds
# replace the programs in target/debug at the same time. The suites of `make test` run the programs of `make cluster`.
PROGRAMS := target/programs
ONE_BUILD := $(filter dev,$(PROFILE))
# Only on the command line does PROGRAMS also select the programs of the daily suites.
ifeq ($(origin PROGRAMS),file)
unexport PROGRAMS
endif

# Gives a recipe the functions that it shares with the suites.
SHARED = . cluster-tests/runner/commands.sh; part=$@;

# A target whose name is no path is a command.
.PHONY: $(shell sed -n 's/^\([a-z-]*\):.*/\1/p' Makefile)

# Prints the heading $(1), and the text after `##` of each command in $(2). This needs no Python.
HELP_LINES := sed -n 's/^example-%/example-NAME/; s/^[\# ]*\([a-zA-Z-]*\):.*\#\# /\1 /p' Makefile
help_group = printf '$(1)\n'; for name in $(2); do $(HELP_LINES) | sed -n "s/^$$name //p" | \
	{ read -r text; printf '  make %-22s %s\n' $$name "$$text"; }; done
HELP_FIRST := cluster test cluster-test comeback-test faults-test sim-test
HELP_DEVELOP := setup dev part-test types check quick test-ci test-all test-long
HELP_BUILD := try build dist site example-NAME bench

help:
	@$(call help_group,Run and test,$(HELP_FIRST))
	@$(call help_group,\nDevelop,$(HELP_DEVELOP))
	@$(call help_group,\nBuild and measure,$(HELP_BUILD))
ifeq ($(ALL),1)
	@$(call help_group,\nOther commands,$(sort $(filter-out $(HELP_FIRST) $(HELP_DEVELOP) $(HELP_BUILD),$(shell $(HELP_LINES) | cut -d ' ' -f 1))))
	@$(RUNNER) --list
else
	@printf '\n  make %-22s %s\n' 'help ALL=1' 'Lists all other commands and suites.'
endif

RUNNER := python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2> /dev/null || \
	{ echo "the tests need Python 3.11 or newer as python3. make help lists the commands" >&2; exit 1; }; exec cluster-tests/runner/run_parts.py

# Checks the tools of all goals at once, before anything is built. parts.toml says which tools a suite needs.
TOOLS_FOR = $(or $(PARTS),$(MAKECMDGOALS))
tools:
	@$(RUNNER) --tools $(TOOLS_FOR)

# Any other target is a suite, or a mistake. The runner knows which.
.DEFAULT:
	@$(RUNNER) --direct $@ $(TOOLS_FOR)

# The runner asks for a suite's builds here, so that make does not report each one that is up to date.
needed-builds: $(NEEDED_BUILDS)
	@:

web: $(WEB_INSTALLED)
npm-packages: $(JS_INSTALLED) $(WORKERS_INSTALLED) $(CLIENT_BUILT)
pip-workers: $(WORKERS_PY_INSTALLED) $(LEAN_IMPORTS)
pip-packages: $(PY_INSTALLED) $(WORKERS_PY_INSTALLED) $(LEAN_IMPORTS) $(LAUNCHERS_INSTALLED)

$(WEB_INSTALLED) $(JS_INSTALLED) $(CLIENT_INSTALLED) $(COMPARE_INSTALLED): %/node_modules/.package-lock.json: %/package.json %/package-lock.json
	npm --prefix $* ci --no-audit --no-fund
	@touch $@

$(WORKERS_INSTALLED): workers/package.json workers/package-lock.json workers/node/package.json
	cd workers && npm ci
	@touch $@

$(CLIENT_BUILT): $(CLIENT_INSTALLED) workers/client/tsconfig.json $(wildcard workers/client/src/*)
	rm -rf $(@D) && npm --prefix workers/client run --silent prepack

$(PY_INSTALLED) $(WORKERS_PY_INSTALLED) $(COMPARE_PY_INSTALLED): %/.venv/installed: %/requirements.txt
	@python3 -c 'import ensurepip' 2> /dev/null || $(call debian,python3-venv)
	python3 -m venv $(@D)
	$(@D)/bin/pip install --quiet --disable-pip-version-check --no-compile --requirement $<
	@touch $@

# Halves the CPU time of Python's start in the tests. It has no effect without the variable SKIPPED_IMPORTS.
$(LEAN_IMPORTS): workers/test/python/lean_imports.py workers/test/python/lean_imports.pth $(WORKERS_PY_INSTALLED)
	cp $(wordlist 1,2,$^) "$$(workers/.venv/bin/python -c 'import site; print(site.getsitepackages()[0])')"
	@touch $@

# Apart from the other packages, because python-socketio and uvicorn choose their defaults by what is installed.
$(LAUNCHERS_INSTALLED): workers/test/apps/launched/requirements.txt $(WORKERS_PY_INSTALLED)
	rm -rf $(@D)
	workers/.venv/bin/pip install --quiet --disable-pip-version-check --no-compile --target $(@D) \
		--requirement $< --constraint workers/requirements.txt
	@touch $@

# Installs Debian packages for a command that is no part of `make test-all`. Without root, prints the command to run and fails.
debian = { [ "$$(id -u)" = 0 ] || { echo "this needs: sudo apt-get install $(1)" >&2; exit 1; }; \
	apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $(1); }

EMBED_WEB = $(SHARED) embed_web
BUILD = $(EMBED_WEB); cargo build --locked --package flotilla --package cluster-tests

dist-notice:
	@[[ "$(PGO)" =~ ^[01]?$$ ]] || { echo "PGO must be 0 or 1" >&2; exit 1; }
	@[ -z "$(and $(WITH_PGO),$(OTHER_SYSTEM))" ] || { echo "PGO=1 needs Linux. Run make dist without it" >&2; exit 1; }
	@echo "make dist compiles an optimised binary$(if $(WITH_PGO), twice): about $(if $(WITH_PGO),40,15) minutes on two slow cores, the first time. To try your application sooner: make try APP=FOLDER"

CROSS := target/systems/programs
# The first program for this machine, of those that deploy/cross/programs.py has written into the folder $(1).
own_program = $$(set -- $(1)/$$(uname -m)-unknown-linux-*/flotilla; echo "$$1")
# Packs the programs in the folder $(1) into the folder $(2).
pack_all = rm -rf $(2) && CROSS_PROGRAMS=$(1) deploy/dist.sh $(own_program) $(2)

cross-programs: web
	@$(EMBED_WEB); deploy/cross/programs.py $(CROSS)

dist-all: cross-programs $(CLIENT_BUILT) ## Packs the node for Linux, macOS and Windows, in target/dist-all. Needs Linux and MinGW.
	@$(call pack_all,$(CROSS),target/$@)

IS_FOR_ALL = $(filter 1,$(ALL_SYSTEMS))
PUBLISHED := target/release-programs
release-programs: web $(JS_INSTALLED) $(WORKERS_INSTALLED) $(COMPARE_INSTALLED) ## Builds only the binaries for make release. This machine's binary gets profile-guided optimisation.
	@$(QUICK_BUILD) --bin bench
	@rm -rf $(PUBLISHED); $(EMBED_WEB); \
		deploy/cross/programs.py $(PUBLISHED) --bench target/quick/bench $(if $(IS_FOR_ALL),,--targets $$(uname -m)-unknown-linux-gnu)
	$(SHARED) calm target/quick/cluster --config deploy/local.toml --flotilla $(call own_program,$(PUBLISHED)) --dir target/$@-test \
		--exec "$${test_runner[@]}" --test-timeout=900000 $(JS)/client/{rooms,sessions}.test.mjs

release: versions release-programs site $(CLIENT_BUILT) $(WORKERS_PY_INSTALLED) ## Builds all that a release publishes, in target/publish; ALL_SYSTEMS=1.
	@export PATH="$(CURDIR)/workers/.venv/bin:$$PATH:$(CURDIR)/target/helm/bin:$(CURDIR)/target/release-tools/bin"; \
		$(call conda,helm,kubernetes-helm,release-tools); \
		rm -rf target/publish && CROSS_PROGRAMS=$(PUBLISHED) deploy/release.py $(call own_program,$(PUBLISHED)) target/site target/publish

versions:
	deploy/release.py --versions

# Installs the package $(2) of conda-forge into target/$(3), if the command $(1) is missing and micromamba is not.
conda = command -v $(1) > /dev/null || ! command -v micromamba > /dev/null || \
	micromamba create --quiet --yes --prefix $(CURDIR)/target/$(3) --channel conda-forge $(2)

audit: export PATH := $(PATH):$(CURDIR)/target/cargo-audit/bin:$(CURDIR)/target/pip-audit/bin
audit: ## Checks the dependencies for known advisories, and fails if it cannot. To check only some: ONLY="rust npm python"
	@$(call conda,cargo-audit,cargo-audit,cargo-audit)
	@command -v pip-audit > /dev/null || { python3 -m venv target/pip-audit && \
		target/pip-audit/bin/pip install --quiet --disable-pip-version-check 'pip-audit>=2.10,<3'; }
	deploy/audit.py $(ONLY)

# Only with an example or a test does cargo give the dependencies the features that the tests need.
QUICK_BUILD = $(SHARED) quick_cargo build --example chat --bin cluster
LOCAL_BUILD = $(if $(filter quick,$(PROFILE)),$(QUICK_BUILD),$(BUILD) --profile $(PROFILE) --bin cluster)

# A cluster also runs without these files. The runner and the page then say what is missing.
web-if-possible:
	@$(if $(WEB_IF_NPM),$(MAKE) --no-print-directory --silent $(WEB_INSTALLED) || echo "npm has failed; building without the files for browsers",true)

local-build: web-if-possible
	@$(LOCAL_BUILD) --bin flotilla

run: local-build ## Starts one node in the foreground, with deploy/single.toml.
	@exec target/$(PROFILE)/flotilla --config deploy/single.toml --data-dir target/single

# Cargo skips the build script of a C library that has settings. So the check needs no C compiler for the other system.
C_LIBRARIES = jemalloc ring_core_$(shell grep -A 1 '^name = "ring"' Cargo.lock | tail -n 1 | cut -d '"' -f 2 | tr . _)_

cross-types: ## Checks the types for macOS and Linux on Arm. Needs Rust's standard library for each of SYSTEMS.
	cargo check --locked --workspace --all-targets --keep-going \
		$(foreach system,$(SYSTEMS),--target $(system) $(C_LIBRARIES:%=--config 'target.$(system).%.rustc-cfg=[]'))

windows-check: tools ## Checks the types of the node's library and binary for Windows. Installs Rust's library with micromamba or rustup.
	cluster-tests/runner/windows_types.sh $(C_LIBRARIES)

# The packages that `make long-systems` tests. Only the targets in OPTIMISED get an optimised build.
# A target that does not build is left out, so that only its own tests fail.
OPTIMISED ?= x86_64-unknown-linux-gnu x86_64-unknown-linux-musl
SYSTEMS_TEST := target/long-systems
systems-packages: tools web npm-packages pip-workers
	@$(EMBED_WEB); deploy/cross/programs.py $(SYSTEMS_TEST)/programs --tests --allow-failures --optimised $(OPTIMISED)
	@export PATH="$(CURDIR)/workers/.venv/bin:$$PATH"; \
		$(call pack_all,$(SYSTEMS_TEST)/programs,$(SYSTEMS_TEST)/dist) | tee $(SYSTEMS_TEST)/printed

smoke: local-build $(JS_INSTALLED) ## Tests rooms on the nodes of make cluster. Unlike make test, it does not need Linux.
	$(SHARED) calm target/$(PROFILE)/cluster --config deploy/local.toml --flotilla target/$(PROFILE)/flotilla --dir target/$@ \
		--exec node --test --test-reporter=spec --test-timeout=900000 $(JS)/client/rooms.test.mjs

workflow-lint: export PATH := $(PATH):$(CURDIR)/target/actionlint/bin
workflow-lint: ## Checks the workflow for GitHub Actions. Needs actionlint, or micromamba to install it.
	@$(call conda,actionlint,actionlint,actionlint)
	actionlint

# The summary repeats the variables that change what the parts test.
VARIANT = $(strip $(foreach name,NODES DELIVERY ONLY FUZZ_SECONDS SETUP SEED FAULTS ROWS MINUTES PLAIN LONG PROFILE,$(if $(filter-out file undefined,$(origin $(name))),$(name)="$($(name))")))
RUN_PARTS = $(RUNNER) --variant '$(VARIANT)' $(if $(SUITES),--suites $(SUITES)) $(if $(filter 1,$(SKIP_PASSED)),--skip-passed) \
	$(if $(SHARD),--shard $(SHARD)) $(if $(filter 0,$(DEADLINES)),--no-deadlines)

RUN_ALL = $(RUN_PARTS) $(if $(filter 1,$(SKIP_DAILY)),--tiers=full) $(EXCEPT:%=--except %)

# The parts inherit these variables, and the summary repeats them.
AS_IN_CI = exec $(MAKE) --no-print-directory PROFILE=dev

test-group: ## Only one rotating group of CI; CI_GROUP=2.
	@$(AS_IN_CI) rotation

# On this build, unit-test includes the slow tests.
rotation:
	@$(RUN_ALL) $(if $(PARTS),,--except slow-unit-test) --groups='$(FIXED_GROUPS)' --rotate='$(CI_GROUP)' $(PARTS)

RUN_LONG = [[ "$(or $(MINUTES),180)" =~ ^[1-9][0-9]*$$ ]] || { echo "MINUTES must be a whole number from 1" >&2; exit 1; }; \
	$(RUN_PARTS) --no-deadlines --tiers=long $(LONG_GROUP:%=--groups=%)

test-seeds: ## From test-long: the generated tests, fuzzing and the soak, with new seeds for MINUTES=45 in all.
	@exec $(MAKE) --no-print-directory test-long LONG_GROUP=seeds MINUTES=$(or $(MINUTES),45)

test-release: export FLOTILLA_REQUIRE_RELEASES = 1
# With more clusters at once, the load alone can fail a test. The last group tests only the runner.
test-release: export ROUNDS := $(or $(ROUNDS),4)
test-release: ## What a release needs besides CI, in about an hour after its builds. SKIP_PASSED=1 resumes it.
	@$(RUN_PARTS) $(if $(SUITES),,--suites $$(nproc)) $(EXCEPT:%=--except %) --complete --tiers=full,long,named \
		--groups=1,2,3,4,5,6,release --first long-readme --first release-seeds $(PARTS)

test-release-long: ## From test-long: the whole fault table, the timed tests of pages, and the tests of the runner.
	@$(RUN_LONG) --groups=release-long $(PARTS)

test-variants: ## From test-long: the long variants of the simulation, and of the tests of workers and of scale.
	@$(RUN_LONG) --groups=variants $(PARTS)

REFUSE_SPACE = $(if $(word 2,$(CURDIR)),$(error jemalloc does not compile in a path with a space. Move the project, or run only make test))

test-build: tools web ## Builds the unit tests and the tests of one node, without optimisation.
	@$(if $(ONE_BUILD),$(REFUSE_SPACE))$(SHARED) unit_tests --no-run

quick-programs: tools web
	@$(if $(ONE_BUILD),$(BUILD_PROGRAMS),$(QUICK_BUILD) --bin flotilla)

sim-build: tools
	$(SHARED) full_test --no-run --test 'sim*'

# Links the programs that cargo's messages in the file $(1) name into the folder $(2), without the hash in their names.
# A program that has not changed stays in place, because a suite may be using it.
link_programs = mkdir -p $(2)/examples && grep -oP '"executable":"\K[^"]+' $(1) | while read -r built; do \
	name=$${built\#\#*/debug/}; name=$${name\#\#*/out/}; link="$(2)/$${name%-????????????????}"; \
	[ "$$built" -ef "$$link" ] || ln -f "$$built" "$$link"; done

BUILD_PROGRAMS = $(REFUSE_SPACE)mkdir -p target; \
	$(SHARED) full_cargo build --locked --workspace --bins --examples --test stories --message-format=json-render-diagnostics > $(PROGRAMS).json; \
	$(call link_programs,$(PROGRAMS).json,$(PROGRAMS))

programs: tools web ## Builds the binaries that the suites of make test-all run.
	@$(BUILD_PROGRAMS)

# The packages of `make part-test`.
NODE_ALONE := --package flotilla --package flotilla-macros --features flotilla/planted-bugs

released-binaries: ## Builds the binary of the last release for the tests.
	@cluster-tests/released/binary.sh --or-skip $(LAST_RELEASE)

released-build: programs
	cluster-tests/released/programs.py build

# Debian has no packages of Helm and of Kubernetes' servers. Without them and without micromamba, the tests of the chart are skipped.
kubernetes: export PATH := $(PATH):$(CURDIR)/target/helm/bin
kubernetes:
	@hash helm etcd kube-apiserver kube-controller-manager 2> /dev/null || ! command -v micromamba > /dev/null || \
		micromamba create --quiet --yes --prefix $(CURDIR)/target/helm --channel conda-forge kubernetes-helm kubernetes-server etcd

# A separate package with its own target directory, because the crate under test depends on a TLS library.
rust-client: tools
	$(SHARED) full_cargo build --locked --manifest-path cluster-tests/rust-client/Cargo.toml --target-dir target/rust-client

$(MDBOOK):
	if command -v micromamba > /dev/null; \
	then micromamba create --quiet --yes --prefix $(CURDIR)/$(MDBOOK_ROOT) --channel conda-forge mdbook=$(MDBOOK_VERSION); \
	else cargo install --locked --root $(MDBOOK_ROOT) mdbook@$(MDBOOK_VERSION); fi

# Runs no tests. The script takes the place of rustdoc, and so can use the dependencies that the tests have built.
rustdoc:
	@rm -rf target/$@
	$(SHARED) RUSTDOC=$(CURDIR)/deploy/site/rustdoc.sh RUSTDOC_OUTPUT=$(CURDIR)/target/$@ full_test --doc

# `make vm-test` compiles nothing if FLOTILLA_BIN names a program.
vm-program:
	@[ -n "$${FLOTILLA_BIN-}" ] || $(MAKE) --no-print-directory build

fault-programs: build
	@$(BUILD) --release --bin programs

example-node: local-build $(WORKERS_INSTALLED) ## Runs a Node.js chat as two processes on three nodes until Ctrl-C.
	@PORT=$(PORT) FLOTILLA_BIN="$(CURDIR)/target/$(PROFILE)/flotilla" exec node workers/example/run.mjs

example-react: local-build $(CLIENT_BUILT) ## Runs a React chat with a Python backend on three nodes until Ctrl-C.
	@PORT=$(PORT) RESTART=$(RESTART) FLOTILLA_BIN="$(CURDIR)/target/$(PROFILE)/flotilla" exec node workers/client/example/run.mjs

# Fuzzing uses no sanitizer: there is no unsafe code to check, and the stable compiler is then enough. The fuzzer writes
# new inputs to the first corpus folder, outside the sources. The second folder holds selected inputs.
FUZZ_TARGETS := $(basename $(notdir $(wildcard node/fuzz/fuzz_targets/*.rs)))
FUZZERS := target/fuzzers

# As tests, the targets get the same dependencies as all other tests. Only libFuzzer and our own crates are compiled.
fuzz-build: tools
	@mkdir -p target
	RUSTC_WORKSPACE_WRAPPER=$(CURDIR)/node/fuzz/instrument.sh cargo test --locked --workspace --features flotilla-fuzz/fuzz \
		--no-run $(FUZZ_TARGETS:%=--bin fuzz-%) --message-format=json-render-diagnostics > $(FUZZERS).json
	@$(call link_programs,$(FUZZERS).json,$(FUZZERS))

GROWTH = { command -v ss > /dev/null || $(call debian,iproute2); } && \
	python3 cluster-tests/compare/growth.py --flotilla $(FLOTILLA) $(GROWTH_ARGS)

bench-storm: build $(JS_INSTALLED) $(WORKERS_INSTALLED) ## Measures the effect on other clients when a dead node's clients reconnect. STORM_ARGS="--clients 54000 --setups plain"
	@hash openssl redis-server 2> /dev/null || $(call debian,openssl redis-server)
	FLOTILLA_BIN=$(CURDIR)/$(FLOTILLA) node $(JS)/storms/benchmark.mjs $(STORM_ARGS)

bench-scale: build $(JS_INSTALLED) $(WORKERS_INSTALLED) $(WORKERS_PY_INSTALLED) ## Memory, and the cost of each call, with 100,000 and a million sockets. SCALE_ARGS="--sizes 10000,100000 --setups plain"
	FLOTILLA_BIN=$(CURDIR)/$(FLOTILLA) node $(JS)/scale/benchmark.mjs $(SCALE_ARGS)

bench-changes: build $(JS_INSTALLED) $(WORKERS_INSTALLED) ## Measures the effect on other clients of a change to a million sockets, and to 30,000 clients. CHANGES_ARGS="--sockets 100000"
	FLOTILLA_BIN=$(CURDIR)/$(FLOTILLA) node $(JS)/scale/changes-benchmark.mjs $(CHANGES_ARGS)

bench-window: build $(JS_INSTALLED) $(WORKERS_INSTALLED) ## Measures the effect on clients of a full recovery window of 256 MiB. WINDOW_ARGS="--bytes 2000"
	FLOTILLA_BIN=$(CURDIR)/$(FLOTILLA) node $(JS)/scale/window-benchmark.mjs $(WINDOW_ARGS)

bench-ends: build $(JS_INSTALLED) $(WORKERS_INSTALLED) ## Measures the effect on other clients when 30,000 connections close together. ENDS_ARGS="--clients 3000"
	FLOTILLA_BIN=$(CURDIR)/$(FLOTILLA) node $(JS)/storms/ends-benchmark.mjs $(ENDS_ARGS)

bench-presence: build $(JS_INSTALLED) ## What presence adds to connects and joins, and what 100,000 members cost the leader.
	FLOTILLA_BIN=$(CURDIR)/$(FLOTILLA) node $(JS)/presence/benchmark.mjs $(PRESENCE_ARGS)

bench-growth: $(if $(findstring --urls,$(GROWTH_ARGS)),,build) ## What parcels save, and the steady rates of 3 and 9 nodes. GROWTH_ARGS="--only parcels"
	@! hash npm redis-server 2> /dev/null || $(MAKE) --no-print-directory --silent $(COMPARE_INSTALLED) $(WORKERS_INSTALLED) || true
	@$(GROWTH)

# The releases that the tests build are not optimised.
target/released/%/optimised:
	rm -rf $@-source && mkdir -p $@-source && git archive $* | tar -x -C $@-source
	cd $@-source && cargo build --locked --release --package flotilla --bin flotilla --target-dir target
	cp $@-source/target/release/flotilla $@ && rm -rf $@-source

bench-counts: build $(BASELINES) ## Instructions and system calls of connects, joins, emits and events for workers, beside the last release or BASELINES. COUNTS_ARGS="--nodes 1"
	@command -v valgrind > /dev/null && command -v strace > /dev/null || $(call debian,valgrind strace)
	python3 cluster-tests/compare/counts.py $(BASELINES) $(FLOTILLA) $(COUNTS_ARGS)

bench-push: build $(JS_INSTALLED) ## CPU time of a publish by HTTP, beside nchan, and of a connect with a token.
	@command -v wrk > /dev/null && [ -f /usr/lib/nginx/modules/ngx_nchan_module.so ] || $(call debian,wrk nginx libnginx-mod-nchan)
	FLOTILLA_BIN=$(CURDIR)/$(FLOTILLA) node $(JS)/push/benchmark.mjs

bench-compression: build $(JS_INSTALLED) ## CPU time, bytes and memory with compressed WebSocket messages, beside the official server.
	FLOTILLA_BIN=$(CURDIR)/$(FLOTILLA) node $(JS)/options/compression-benchmark.mjs

# A separate package, like rust-client.
compare: build $(WORKERS_INSTALLED) $(COMPARE_INSTALLED) $(COMPARE_PY_INSTALLED) ## The same load on socketioxide, the official server and python-socketio, with Redis: COMPARE_ARGS="--scenario join"
	@command -v redis-server > /dev/null || $(call debian,redis-server)
	cargo build --locked --release --manifest-path cluster-tests/compare/Cargo.toml --target-dir target/compare
	@python3 cluster-tests/compare/compare.py $(COMPARE_ARGS)
