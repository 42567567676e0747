name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      # Debian 12, with the `rust-version` of Cargo.toml.
      image: rust:1.95-bookworm
      # The tests create network namespaces, mount file systems, and keep their clusters in /dev/shm. Process 1 must
      # reap the postmasters that they kill.
      options: --privileged --init --shm-size 8g
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/run
