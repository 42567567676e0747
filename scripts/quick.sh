#!/usr/bin/env bash
# What `make quick` runs: the lints of `make test`, the tests that need no PostgreSQL or DCS server, and the
# simulator's fixed seeds.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/lib.sh
. scripts/test-servers.sh
find_cargo
find_nextest

scripts/lint.sh
# The whole workspace is selected, as in `make test`, so that both share one build.
step cargo nextest run --locked --workspace --profile quick --test-threads $((6 * $(nproc)))
