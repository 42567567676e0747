#!/usr/bin/env bash
# What `make bench` runs: installs Patroni, the other peers and the drivers into the cache, builds Tamada, and measures both.
#
# Without arguments it measures and rewrites the tables of docs/reference/benchmarks.md, docs/operate/performance.md and the
# README. Arguments go to the benchmark, which then leaves the manual alone unless they include `--publish docs`:
#
#   scripts/bench.sh --scenario primary-hangs --system tamada
#
# TAMADA names a binary to use instead of building one, and VIP_MANAGER the peer's.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/lib.sh
. scripts/test-servers.sh
. scripts/drivers.sh

# The servers run as `postgres` and must reach the cache, which they cannot in an ordinary user's home.
if [ "$(id -u)" != 0 ]; then
  find_cargo
  if [ -z "${TAMADA:-}" ]; then cargo build --release --locked -p tamada; fi
  as_root env PATH="$PATH" TAMADA="${TAMADA:-${CARGO_TARGET_DIR:-target}/release/tamada}" \
    VIP_MANAGER="${VIP_MANAGER:-}" scripts/bench.sh "$@"
  exit
fi

find_postgres_majors
if [ -z "${TAMADA_TEST_NEW_PGBACKREST_BIN:-}" ]; then find_new_pgbackrest; fi
find_new_pgbouncer
install_drivers python java node
peers=$cache/bench-patroni-4.1.5
if ! [ -x "$peers/bin/patroni" ]; then
  /usr/bin/python3 -m venv "$peers"
  "$peers/bin/pip" install --quiet 'patroni[etcd,etcd3,consul,zookeeper,kubernetes]==4.1.5' 'psycopg[binary]==3.3.*'
  chmod -R a+rX "$peers"
fi
if [ -z "${VIP_MANAGER:-}" ]; then
  VIP_MANAGER=$cache/vip-manager/usr/bin/vip-manager
  # Debian 12 has only vip-manager 1, which cannot use etcd v3.
  if ! [ -x "$VIP_MANAGER" ] && ! unpack_debian sid "$cache/vip-manager" vip-manager2; then
    fail "Could not download vip-manager from Debian. Install version 2 or later, and name it in VIP_MANAGER."
  fi
fi
if [ -z "${TAMADA:-}" ]; then
  find_cargo
  cargo build --release --locked -p tamada
  TAMADA=${CARGO_TARGET_DIR:-target}/release/tamada
fi

programs=(--tamada "$TAMADA" --patroni "$peers/bin/patroni" --vip-manager "$VIP_MANAGER" --pg-bin "$(pg_bin)")
programs+=(--pgbackrest "$TAMADA_TEST_NEW_PGBACKREST_BIN/pgbackrest")
programs+=(--driver-dir "$drivers" --new-pgbouncer "$TAMADA_TEST_NEW_PGBOUNCER_BIN/pgbouncer")
if [ -n "${TAMADA_TEST_MAJORS:-}" ]; then programs+=(--majors "$TAMADA_TEST_MAJORS"); fi
if [ $# = 0 ]; then set -- --publish docs; fi
output=${CARGO_TARGET_DIR:-target}/bench/$(date +%Y%m%d-%H%M%S)
say "Results and logs: $output"
PYTHONDONTWRITEBYTECODE=1 PYTHONPATH=scripts/measure exec "$peers/bin/python" -m bench --output "$output" "${programs[@]}" "$@"
