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

# The build runs clippy on each crate (.cargo/rustc.sh), and cargo repeats the warnings of a crate that is up to date.
run_clippy() {
  local warnings
  warnings=$(cargo build --locked --workspace --all-targets --quiet 2>&1) && [ -z "$warnings" ] && return
  fail "$warnings"
}
step run_clippy
