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
  [ -z "${RUSTC_WORKSPACE_WRAPPER+set}" ] || fail "RUSTC_WORKSPACE_WRAPPER replaces .cargo/rustc.sh, so clippy would not run."
  if ! warnings=$(cargo build --locked --workspace --all-targets --quiet 2>&1) || [ -n "$warnings" ]; then
    fail "$warnings"
  fi
  grep -qs 'env-dep:CLIPPY_ARGS' "${CARGO_TARGET_DIR:-target}"/debug/deps/tamada_core-*.d || fail "The build has not run clippy."
}
step run_clippy
