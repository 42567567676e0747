#!/usr/bin/env bash
# What `make upgrade-test` runs: builds each release from the repository's history, then runs the upgrade
# tests from its binary to the current build. TAMADA_TEST_UPGRADE_FROM names a binary to start from instead.
# A release that has the Ansible collection is also deployed and upgraded with it, in containers, which needs root.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/lib.sh
. scripts/test-servers.sh
find_cargo
tests_environment

releases=(9805ad7 d6ff3f06 cb4b8410 ad1493f9 c4ab40be b39077d7)

upgrade_from() { # BINARY
  say "Upgrading from $1"
  TAMADA_TEST_UPGRADE_FROM=$1 cargo test --locked --workspace --test it -- upgrade::a_cluster_ upgrade::from_init:: \
    --skip _upgrade:: --include-ignored --nocapture --test-threads 1
}

upgrade_with_ansible() { # SOURCE
  local ours
  ours=$(realpath -m "${CARGO_TARGET_DIR:-target}/dist-debug")
  (cd "$1" && CARGO_TARGET_DIR=target RUSTC_WORKSPACE_WRAPPER='' make_debug_packages)
  make_debug_packages
  find_ansible
  as_root env SUITE=trixie ANSIBLE_BIN="$ANSIBLE_BIN" NEW_DIST="$ours" SCENARIOS=upgrade_with_ansible \
    scripts/package-test/containers.sh "$1/target/dist-debug"
}

if [ -n "${TAMADA_TEST_UPGRADE_FROM:-}" ]; then
  upgrade_from "$(realpath "$TAMADA_TEST_UPGRADE_FROM")"
  exit
fi

for release in "${releases[@]}"; do
  # A release has a target directory of its own: cargo would mistake its crates for the current ones.
  source=$(realpath -m "${CARGO_TARGET_DIR:-target}/release-$release")
  if ! [ -x "$source/target/debug/tamada" ]; then
    git cat-file -e "$release^{commit}" || fail "Commit $release is not in this clone. Fetch it with: git fetch --unshallow"
    mkdir -p "$source"
    git archive "$release" | tar -x -C "$source"
    (cd "$source" && RUSTC_WORKSPACE_WRAPPER='' cargo build --locked -p tamada --target-dir target)
  fi
  upgrade_from "$source/target/debug/tamada"
  if [ -d "$source/packaging/ansible" ]; then upgrade_with_ansible "$source"; fi
done
