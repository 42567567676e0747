#!/usr/bin/env bash
# Checks Cargo.lock against RustSec's advisories, with cargo-deny and deny.toml. It exits with 77 if it has no database.
# ADVISORY_DB names a Git repository on this machine to use instead of the one at GitHub.
# ADVISORY_DATE_FILE names a file that gets the date of the database's last change.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/lib.sh
. scripts/test-servers.sh
find_cargo

untested() { say "NOT tested, because $1: the advisories of the dependencies"; exit 77; }

if ! have cargo-deny; then
  conda_program >/dev/null || untested "neither cargo-deny nor micromamba is installed"
  conda_install cargo-deny-0.19 cargo-deny=0.19 || untested "cargo-deny could not be installed"
  PATH=$PATH:$cache/cargo-deny-0.19/bin
fi

# A database from an earlier run must not stand in for a download that fails.
ADVISORY_DB_COPY=$(mktemp -d)
export ADVISORY_DB_COPY
trap 'rm -rf "$ADVISORY_DB_COPY"' EXIT
(
  if [ -n "${ADVISORY_DB:-}" ]; then
    repository=$(realpath -e "$ADVISORY_DB") || exit
    # cargo-deny accepts only a URL with a domain, so Git replaces it.
    export GIT_CONFIG_COUNT=1 GIT_CONFIG_VALUE_0=https://github.com/rustsec/advisory-db
    export GIT_CONFIG_KEY_0=url.file://$repository.insteadOf
  fi
  cargo-deny fetch db
) || untested "the database could not be fetched"

date=$(git -C "$ADVISORY_DB_COPY"/advisory-db-*/ log -1 --format=%cs)
say "The database's last change is of $date."
say "$date" >"${ADVISORY_DATE_FILE:-/dev/null}"
cargo-deny --locked --all-features check --disable-fetch advisories
