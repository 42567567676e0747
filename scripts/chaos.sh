#!/usr/bin/env bash
# What `make chaos` runs once everything is installed: all scenarios on whole clusters, one after the other, and the table
# of what was done; then the longer tests of the virtual IP, a cluster with a member of Patroni, and a machine that its
# watchdog resets. `SCENARIO=14` picks one scenario, `SCENARIO=random` the random mode, `SCENARIO=life` the operations
# that meet, `SCENARIO=links` poor links, `SCENARIO=timeouts` the manual's table of them, and `SCENARIO=load` busy
# hosts; docs/design/testing.md describes them.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/lib.sh
. scripts/test-servers.sh
find_cargo
tests_environment

if [ "${SCENARIO:-}" = random ]; then
  [ "$(id -u)" = 0 ] || fail "The random mode mounts file systems that it can freeze: run it as root."
  export TAMADA_CHAOS_MINUTES=${MINUTES:-5} TAMADA_CHAOS_SYNC=${SYNC:-} TAMADA_CHAOS_STRICT=${STRICT:-} TAMADA_CHAOS_SEED=${SEED:-}
  export TAMADA_CHAOS_FAST=${FAST:-}
  exec cargo test --locked --workspace --test it -- --exact chaos::random::random_faults --include-ignored --nocapture
elif [ "${SCENARIO:-}" = life ]; then
  find_postgres_majors
  [ -n "${TAMADA_TEST_MAJORS:-}" ] || fail "A cluster's life needs PostgreSQL 15, 17 and 18."
  find_new_pgbouncer
  if [ -z "${TAMADA_TEST_NEW_PGBACKREST_BIN:-}" ]; then find_new_pgbackrest; fi
  export TAMADA_CHAOS_SEED=${SEED:-} TAMADA_CHAOS_LIFE=${LIFE:-} TAMADA_CHAOS_JOBS=${JOBS:-}
  # The run is limited by processor time, of which unoptimized agents would take a third.
  if [ -z "${TAMADA:-}" ]; then cargo build --release --locked -p tamada; fi
  keep_clusters_in_memory
  share_with_clusters "${TAMADA:-${CARGO_TARGET_DIR:-target}/release/tamada}"
  trap 'rm -rf "$TAMADA_TEST_SHARED"' EXIT
  cargo test --locked --workspace --test it -- --exact chaos::life::every_pair_and_phase --include-ignored --nocapture
  exit
elif [ "${SCENARIO:-}" = links ] || [ "${SCENARIO:-}" = timeouts ] || [ "${SCENARIO:-}" = load ]; then
  export TAMADA_CHAOS_MINUTES=${MINUTES:-5} TAMADA_CHAOS_SEED=${SEED:-} TAMADA_CHAOS_LOAD=${LOAD:-}
  if [ -z "${TAMADA:-}" ]; then cargo build --release --locked -p tamada; fi
  keep_clusters_in_memory
  share_with_clusters "${TAMADA:-${CARGO_TARGET_DIR:-target}/release/tamada}"
  trap 'rm -rf "$TAMADA_TEST_SHARED"' EXIT
  case $SCENARIO in
    links) tests=chaos::links::mixed_faults ;;
    timeouts) tests=chaos::links::measure ;;
    load) tests=chaos::load::mixed_loads ;;
  esac
  cargo test --locked --workspace --test it -- "$tests" --ignored --nocapture --test-threads "${JOBS:-3}"
  exit
elif [ -n "${SCENARIO:-}" ]; then
  filters=("$(printf 'scenario_%02d_' "$((10#$SCENARIO))")")
else
  filters=(scenario_ links::mixed_faults load::mixed_loads vip::chaos:: mixed:: a_kernel_resets_a_machine)
  find_patroni
  find_user_mode_linux
fi

export TAMADA_CHAOS=yes
TAMADA_CHAOS_TABLE=$(mktemp)
export TAMADA_CHAOS_TABLE
# The tests may run as another user.
chmod 666 "$TAMADA_CHAOS_TABLE"
trap 'rm -f "$TAMADA_CHAOS_TABLE"' EXIT

result=0
cargo test --locked --workspace --test it -- "${filters[@]}" --include-ignored --nocapture --test-threads 1 || result=$?

say
say '| # | Fault | DCS, ttl | Acknowledged | Unknown | Longest gap | Writes resumed after | Lost |'
say '|---|---|---|---|---|---|---|---|'
sort --stable --field-separator='|' --key=2n "$TAMADA_CHAOS_TABLE"
if [ "$result" != 0 ]; then fail "
At least one scenario failed: see above."; fi
