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
  # A newer compiler has new lints, and may write documentation that cargo-semver-checks cannot read.
  RUSTUP_TOOLCHAIN: 1.95.0
  CI_BASE: ${{ github.event.pull_request.base.sha || github.event.before }}

jobs:
  check:
    name: ${{ matrix.check }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        check: [format, clippy, examples, docs, features, oldest-rust, deny, benches, fuzz, workflows, models]
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile default
      - run: scripts/check ${{ matrix.check }}

  scripts:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v4
      - run: scripts/lint

  semver:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: cargo install --locked cargo-semver-checks
      # Version 0.1.0.
      - run: scripts/check semver b49eeb1d

  # With Compose, the CQL server is ScyllaDB itself. Natively, it is Cassandra.
  test:
    name: test with ${{ matrix.servers }} servers
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        servers: [compose, native]
    env:
      BACKENDS_NATIVE: ${{ matrix.servers == 'native' && '1' || '0' }}
    steps:
      - uses: actions/checkout@v4
      # Ubuntu denies the user namespaces that the sandbox of Chromium needs.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: scripts/test --all --down

  macos:
    name: test on macOS without servers
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: cargo test --locked --workspace

  image:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: docker build --tag patterns .
      - run: docker run --rm --read-only patterns rate-limiter --requests 100k
