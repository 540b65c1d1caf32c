name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  CARGO_INCREMENTAL: "0"
  # A newer compiler has new lints.
  RUSTUP_TOOLCHAIN: 1.100.1
  CI_BASE: ${{ github.event.pull_request.base.sha || github.event.before }}

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    env:
      # The job `test` has the servers in containers.
      BACKENDS_NATIVE: "1"
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile default
      - uses: actions/cache@v5
        with:
          path: ~/.cache/patterns-ci
          key: gate-${{ env.RUSTUP_TOOLCHAIN }}-${{ hashFiles('Cargo.lock', '.cargo/*', 'scripts/backends.d/**') }}
      - run: .ci/run

  full:
    name: ${{ matrix.step }}
    if: github.ref == 'refs/heads/main'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        step: [packages, docs, archive, caller-size, documented, examples, application, laptop, models, windows, fuzz, benches, allocations, distance, churn, sqlx, oldest-dependencies, install, peer-benches, features, platforms, fresh, tests]
    env:
      BACKENDS_NATIVE: "1"
    steps:
      - uses: actions/checkout@v5
        with:
          # `documented` reads the last release, and the checks of benches read CI_BASE.
          fetch-depth: 0
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile default
      # Ubuntu denies the user namespaces that the sandbox of Chromium needs.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      # The step would install these itself, but only as root.
      - if: matrix.step == 'platforms'
        run: sudo apt-get update && sudo apt-get install -y qemu-user gcc-aarch64-linux-gnu libc6-dev-arm64-cross
      # Without these targets, the steps would use an older compiler from conda-forge.
      - if: matrix.step == 'platforms'
        run: rustup target add aarch64-apple-darwin aarch64-unknown-linux-gnu x86_64-unknown-linux-musl
      - if: matrix.step == 'windows'
        run: rustup target add x86_64-pc-windows-msvc
      - run: .ci/full ${{ matrix.step }}

  # The two commands of the README, for each Compose file.
  compose:
    name: cargo test with docker-compose.${{ matrix.file }}.yml
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        include:
          - { file: redis, servers: "redis,redis-cluster,valkey" }
          - { file: kafka, servers: "kafka,kafka-cluster" }
          - { file: scylladb, servers: "scylla,scylla-cluster" }
          - { file: postgres, servers: postgres }
    env:
      # Tests fail if they do not find these servers, instead of being skipped.
      REQUIRE_SERVERS: ${{ matrix.servers }}
    steps:
      - uses: actions/checkout@v5
      # The tests of pages find the browser of the runner. Ubuntu denies the user namespaces that its sandbox needs.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: docker compose -f docker-compose.${{ matrix.file }}.yml up -d --wait
      - run: cargo test --all-features

  # With Compose, the CQL server is ScyllaDB itself. In the jobs `gate` and `full`, it is Cassandra.
  test:
    name: scripts/test with Compose
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      # Ubuntu denies the user namespaces that the sandbox of Chromium needs.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: scripts/test --all --compose --down

  macos:
    name: test on macOS without servers
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: scripts/check scripts
      - run: cargo test --locked --workspace

  image:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
      - run: docker build --tag patterns .
      - run: docker run --rm --read-only patterns rate-limiter --requests 100k
