name: CI

on:
  push:
    branches: [main]
  pull_request:
  # These two run `make test-all` instead of `make test`.
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ (github.event_name == 'schedule' || github.event_name == 'workflow_dispatch') && 360 || 90 }}
    container:
      # Debian 12, with the `rust-version` of Cargo.toml.
      image: rust:1.95-bookworm
      # The tests create network namespaces, mount file systems, and keep their clusters in /dev/shm. Process 1 must
      # reap the postmasters that they kill.
      options: --privileged --init --shm-size 8g
      # The package tests mount overlays in these, which fails on the container's own overlay.
      volumes: [/var/cache/tamada, /var/tmp]
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/run ${{ (github.event_name == 'schedule' || github.event_name == 'workflow_dispatch') && 'test-all' || 'test' }}

  packages:
    strategy:
      fail-fast: false
      matrix:
        include:
          - {architecture: amd64, runner: ubuntu-24.04}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      # A binary that is linked with the runner's own glibc would not start on RHEL 9.
      - name: Build on Debian 12
        run: >-
          docker run --rm --volume "$PWD:/src" --workdir /src --env "SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)"
          rust:1.95-bookworm make dist DIST_GLIBC=2.34 DIST_OPENSSL=3.0.0
      - name: Install on the oldest and newest distributions
        run: |
          try() { docker run --rm --volume "$PWD/target/dist:/dist:ro" "$1" sh -ec "$2; tamada --version"; }
          try almalinux:9 'dnf install --assumeyes /dist/*.rpm'
          for image in ubuntu:22.04 ubuntu:24.04 debian:13; do
            try "$image" 'apt-get update; apt-get install --yes /dist/*.deb'
          done
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.architecture }}
          path: target/dist
