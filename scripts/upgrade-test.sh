#!/usr/bin/env bash
# What `make upgrade-test` runs: builds the first release from the repository's history, then runs the rolling upgrade
# tests from that binary to the current build. TAMADA_TEST_UPGRADE_FROM names a binary to start from instead.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/lib.sh
find_cargo
tests_environment

release=9805ad7

if [ -z "${TAMADA_TEST_UPGRADE_FROM:-}" ]; then
  # The release has a target directory of its own: cargo would mistake its crates for the current ones.
  source=$(realpath -m "${CARGO_TARGET_DIR:-target}/release-$release")
  export TAMADA_TEST_UPGRADE_FROM=$source/target/debug/tamada
  if ! [ -x "$TAMADA_TEST_UPGRADE_FROM" ]; then
    git cat-file -e "$release^{commit}" || fail "Commit $release is not in this clone. Fetch it with: git fetch --unshallow"
    mkdir -p "$source"
    git archive "$release" | tar -x -C "$source"
    (cd "$source" && cargo build --locked -p tamada --target-dir target)
  fi
fi

say "Upgrading from $TAMADA_TEST_UPGRADE_FROM"
cargo test --locked -p tamada --test it -- upgrade:: --nocapture --test-threads 1
