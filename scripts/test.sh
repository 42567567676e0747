#!/usr/bin/env bash
# What `make test` runs once everything is installed: the tests, with the linters beside them.
# With --all, as in `make test-all`, the tests that are marked as ignored run too.
# With --feature NAME, only the tests of that row of docs/design/testing.md run, also the ignored ones.
#
# The tests start real PostgreSQL and DCS servers, on free ports and in temporary directories. PostgreSQL refuses to
# run as root; as root the tests therefore start it as the user `postgres`. That user cannot enter a checkout below
# /root, so a test that wants the `tamada` binary run by `postgres` links it into its temporary directory first and
# makes that the working directory.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/lib.sh
. scripts/test-servers.sh
. scripts/drivers.sh
find_cargo

feature=''
selection=(--locked --workspace)
if [ "${1:-}" = --feature ]; then
  feature=$2
  filter=$(scripts/features.py "$feature")
  selection+=(--filterset "$filter")
fi

keep_clusters_in_memory
tests_environment

target=${CARGO_TARGET_DIR:-target}
# nextest writes there, whatever CARGO_TARGET_DIR says.
results=target/nextest/default
rm -rf "$results"
mkdir -p "$results"
export TAMADA_NOT_TESTED=$results/not-tested.txt
phase_ends() { printf '%s\t%s\t%s\n' "$SECONDS" "$(head -n 1 /proc/stat)" "$1" >>"$results/phases.tsv"; }
phase_ends "the start"

say "PostgreSQL: $("$TAMADA_TEST_PG_BIN/postgres" --version), $TAMADA_TEST_PG_BIN"
say "etcd:       $(etcd --version | head -n 1)"
# The downloads mostly wait, so the build runs beside them.
cargo build --locked --workspace --bins --test it &
build=$!
# Ctrl-C does not reach a background job.
trap 'kill "$build" 2>/dev/null' EXIT
find_nextest
start_installing_dcs_servers
find_postgres_majors
find_new_pgbouncer
if [ "$(id -u)" = 0 ] && [ -z "$feature" ]; then install_drivers python java; fi
if [ -n "${TAMADA_TEST_MAJORS:-}" ]; then
  export TAMADA_TEST_PG17_BIN=${TAMADA_TEST_PG17_BIN:-$TAMADA_TEST_MAJORS/17/bin}
fi
ignored=()
if [ $# -gt 0 ]; then
  ignored=(--include-ignored)
  # These are for `make chaos`, which has a quiet machine and installs User-mode Linux.
  skipped+=(--skip a_kernel_resets_a_machine --skip vip::chaos:: --skip chaos::random::random_faults)
  skipped+=(--skip pgbouncer::scenario_36 --skip every_pair_and_phase --skip links::mixed_faults --skip links::measure)
  skipped+=(--skip load::mixed_loads)
  if [ -z "${TAMADA_TEST_PATRONI:-}" ]; then find_patroni; fi
  if [ -z "${TAMADA_TEST_HELM_BIN:-}" ]; then find_helm; fi
  if [ -z "${TAMADA_TEST_S3_BIN:-}" ]; then find_s3_server; fi
  if [ -z "${TAMADA_TEST_NEW_PGBACKREST_BIN:-}" ]; then find_new_pgbackrest; fi
  if [ "${feature:-timescaledb}" = timescaledb ] && [ -z "${TAMADA_TEST_TIMESCALEDB_BIN:-}" ]; then
    scripts/need.sh patchelf
    find_timescaledb
  fi
  if [ "${feature:-major-upgrade}" = major-upgrade ] && [ -z "${TAMADA_TEST_PG19_BIN:-}" ]; then
    scripts/need.sh patchelf
    find_postgres_19
  fi
  if [ "${feature:-routing}" = routing ]; then
    scripts/need.sh more-drivers
    install_drivers rows
    export TAMADA_TEST_ROWS=$drivers/rows
  fi
fi
selection+=(-- "${skipped[@]}" "${ignored[@]}")
wait "$build"
wait "$dcs_installation" || fail "The DCS servers for the tests could not be installed; see above."
phase_ends "the build, and downloads beside it"

share_with_clusters "$target/debug/tamada"
trap 'rm -rf "$TAMADA_TEST_SHARED"' EXIT
# A copy, because the linters build xtask again.
install "$target/debug/xtask" "$results/xtask"
runner="target.'cfg(all())'.runner = ['$(realpath "$results/xtask")', 'cpu-time']"

# The linters get the processor time that the tests leave unused. For clippy they also build the unit tests.
(
  chrt --idle --pid 0 "$BASHPID"
  if [ -z "$feature" ]; then scripts/lint.sh; fi
) >"$results/linters.log" 2>&1 &
lints=$!

result=0
# Whole clusters mostly wait; a test takes two places, and more if it computes (.config/nextest.toml).
run_tests() { # NAME OPTION…
  cargo nextest run --no-tests=warn --config "$runner" --test-threads $((6 * $(nproc))) "${@:2}" "${selection[@]}" || result=$?
  if [ -e "$results/junit.xml" ]; then mv "$results/junit.xml" "$results/junit-$1.xml"; fi
}
run_tests it --test it
phase_ends "the integration tests, and linters beside them"
listed=(--test it)
if [ -z "$feature" ]; then
  # After the others, because it keeps both cores busy, and allows no stray error.
  step scripts/test-drivers.sh "$@" || { result=$? && say "The test of real drivers FAILED." >>"$results/failed.txt"; }
  phase_ends "applications on real drivers"
  if ! wait "$lints"; then
    result=1
    cat "$results/linters.log"
    say "The linters FAILED; their output is in $results/linters.log." >>"$results/failed.txt"
  fi
  phase_ends "the rest of the linters"
  run_tests others --filterset 'not binary(=it)'
  phase_ends "the other tests"
  listed=()
fi
cargo nextest list --message-format json "${listed[@]}" "${selection[@]}" >"$results/list.json"
step python3 -B scripts/test-report.py "$results" "$feature"
exit "$result"
