#!/usr/bin/env bash
# The lints of `make quick` and `make test`, the fastest first.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/lib.sh
find_cargo

step cargo fmt --all --check
step cargo fmt --manifest-path fuzz/Cargo.toml --check
step cargo xtask tidy
step scripts/mutants.sh --check
step scripts/lint-scripts.sh
step cargo clippy --locked --workspace --all-targets -- -D warnings
