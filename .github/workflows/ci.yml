# Calls the targets of the Makefile. CONTRIBUTING.md describes the jobs.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "23 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

env:
  CARGO_INCREMENTAL: "0"
  CARGO_PROFILE_DEV_DEBUG: "0"
  NO_COLOR: "1"

jobs:
  # Builds the program of the last release if the cache lacks it. The other jobs take it from there.
  releases:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container: rust:1.100-bookworm
    outputs:
      key: ${{ steps.key.outputs.key }}
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - id: key
        run: echo "key=releases-${{ hashFiles('cluster-tests/released/binary.sh', 'cluster-tests/released/releases.toml') }}" >> "$GITHUB_OUTPUT"
      - uses: actions/cache@v5
        with:
          path: target/released/*/flotilla
          key: ${{ steps.key.outputs.key }}
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: make released-binaries

  test:
    name: test ${{ matrix.shard }}, Rust ${{ matrix.rust }}
    needs: releases
    strategy:
      fail-fast: false
      matrix:
        # The runner divides parts.toml, so a new part needs no change here.
        shard: [1/4, 2/4, 3/4, 4/4]
        # The Rust of the lints. At night, also the newest one with the newest Node.js and Python.
        rust: ${{ fromJSON((github.event_name == 'schedule' || github.event_name == 'workflow_dispatch') && '["1.100", "1"]' || '["1.100"]') }}
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    # The tests install packages of Debian, and create network namespaces.
    container:
      image: rust:${{ matrix.rust }}-bookworm
      options: --init --privileged --shm-size 1g
    steps:
      - uses: actions/checkout@v5
        with:
          # The tests read the sources of the last release from the history.
          fetch-depth: 0
      - uses: ./.github/actions/tools
        with:
          packages: ${{ matrix.rust == '1' && 'nodejs python' || 'nodejs=26 python=3.11' }}
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.shard }}
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - uses: actions/cache/restore@v5
        with:
          path: target/released/*/flotilla
          key: ${{ needs.releases.outputs.key }}
      - run: make test-all SHARD=${{ matrix.shard }} 2>&1 | tee test.log
      - name: Summary
        if: ${{ !cancelled() }}
        run: sed -n '/^== parts ==$/,$s/^/    /p' test.log >> "$GITHUB_STEP_SUMMARY"
      - uses: actions/upload-artifact@v6
        if: always()
        with:
          name: logs-test-${{ strategy.job-index }}
          path: |
            target/parts/*.log
            target/*-test*/**/*.log
            target/fuzz-corpus/*-crash-*

  check:
    strategy:
      fail-fast: false
      matrix:
        command: [make audit, make images-test, make workflow-lint]
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.100-bookworm
      options: --init --privileged
    steps:
      - uses: actions/checkout@v5
      - uses: ./.github/actions/tools
      - run: ${{ matrix.command }}

  # Unlike images-test, this uses Docker and the real base images.
  docker:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      - run: docker build --file deploy/Dockerfile --tag flotilla .
      - run: docker run --rm flotilla --version
      - run: docker build --file workers/example/Dockerfile .

  packages:
    name: packages, ${{ matrix.platform }}
    strategy:
      fail-fast: false
      matrix:
        include:
          # The program needs the glibc of its build, and that of Debian 12 is older than the runner's.
          - { platform: linux-x64, runner: ubuntu-24.04, image: "rust:1.100-bookworm" }
          - { platform: linux-arm64, runner: ubuntu-24.04-arm, image: "rust:1.100-bookworm" }
          - { platform: darwin-x64, runner: macos-15-intel, image: "" }
          - { platform: darwin-arm64, runner: macos-15, image: "" }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    container: ${{ matrix.image }}
    env:
      NPM_PLATFORMS: linux-x64 linux-arm64 darwin-x64 darwin-arm64
      MACOSX_DEPLOYMENT_TARGET: "11.0"
    steps:
      - uses: actions/checkout@v5
      # The runners with macOS have Rust, Node.js and Python.
      - uses: ./.github/actions/tools
        if: runner.os == 'Linux'
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.platform }}
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: make types
      - run: make smoke
      - run: make dist
      - name: The commands from npm and pip start
        run: |
          cd "$(mktemp -d)"
          npm install --offline --prefix . "$GITHUB_WORKSPACE"/target/dist/flotilla-node-*.tgz
          node_modules/.bin/flotilla --version
          python3 -m venv venv
          venv/bin/pip install --no-index "$GITHUB_WORKSPACE"/target/dist/flotilla_node-*.whl
          venv/bin/flotilla --version
      - uses: actions/upload-artifact@v6
        with:
          name: packages-${{ matrix.platform }}
          path: target/dist

  windows:
    runs-on: windows-2025
    timeout-minutes: 90
    steps:
      - run: git config --global core.autocrlf false
      - uses: actions/checkout@v5
      - uses: Swatinem/rust-cache@v2
        with:
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: "cargo test --locked --profile quick --package flotilla --features planted-bugs --lib -- storage:: system::"
      - run: cargo build --locked --profile quick --package flotilla --bin flotilla --example chat
      - name: Three nodes for development get ready
        run: |
          target/quick/flotilla dev --nodes 3 &
          trap 'kill $!' EXIT
          curl --fail --max-time 60 --retry 30 --retry-delay 2 --retry-all-errors http://127.0.0.1:4001/readyz

  long:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    needs: releases
    strategy:
      fail-fast: false
      matrix:
        shard: [1/5, 2/5, 3/5, 4/5, 5/5]
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      image: rust:1.100-bookworm
      options: --init --privileged --shm-size 1g
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - uses: ./.github/actions/tools
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ strategy.job-index }}
      - uses: actions/cache/restore@v5
        with:
          path: target/released/*/flotilla
          key: ${{ needs.releases.outputs.key }}
      - run: make setup
      - run: make test-long SHARD=${{ matrix.shard }}
      - uses: actions/upload-artifact@v6
        if: always()
        with:
          name: logs-long-${{ strategy.job-index }}
          path: |
            target/parts/*.log
            target/*-test*/**/*.log
            target/fuzz-corpus/*-crash-*
