#!/usr/bin/env bash
# Builds Tamada and runs `tamada demo`. `make demo` calls it after installing what it needs.
#
#   scripts/demo.sh                  start the cluster; with DCS=etcd3 on a local etcd
#   scripts/demo.sh COMMAND [MEMBER] kill-postgres, lose-host or start, while the demo runs
#
# TAMADA_DEMO_PROGRAM names a binary to use instead of building one.
set -euo pipefail
cd "$(dirname "$(readlink -f "$0")")/.."
. scripts/lib.sh

program=${TAMADA_DEMO_PROGRAM:-${CARGO_TARGET_DIR:-target}/demo/tamada}
if [ $# -gt 0 ]; then exec "$program" demo "$@"; fi

if [ -z "${TAMADA_DEMO_PROGRAM:-}" ]; then
  find_cargo
  say "Building …"
  cargo build --profile demo --locked -p tamada
fi
exec "$program" demo --dcs "${DCS:-raft}" ${TAMADA_TEST_PG_BIN:+--bin-dir "$TAMADA_TEST_PG_BIN"}
