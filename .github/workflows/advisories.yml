# A new advisory can concern a dependency although nothing has changed here, so this runs on a schedule and does not block changes.
name: Security advisories

on:
  schedule:
    - cron: "17 5 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  # cargo-deny calls cargo, and a runner's own may be older than the workspace requires.
  RUSTUP_TOOLCHAIN: 1.100.1

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: scripts/check advisories
