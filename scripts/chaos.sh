#!/usr/bin/env bash
# What `make chaos` runs once everything is installed: all scenarios on whole clusters, one after the other, and the table
# of what was done; then the longer tests of the virtual IP, a cluster with a member of Patroni, and a machine that its
# watchdog resets. `SCENARIO=14` picks one scenario; docs/testing.md describes them.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/lib.sh
find_cargo
tests_environment

# As much of Patroni as a member needs.
find_patroni() {
  local place new
  place=$cache/patroni-4.1.5-$(python3 -c 'import sys; print("%d.%d" % sys.version_info[:2])')
  if ! [ -d "$place" ]; then
    mkdir -p "$cache"
    new=$(mktemp -d "$cache/new.XXXXXX")
    # Without what these need in their turn.
    if ! fetch "a cluster with members of Patroni" python3 -m pip install --quiet --no-deps --only-binary=:all: \
      --target "$new" --no-binary=python-etcd patroni==4.1.5 \
      python-etcd==0.4.5 psycopg==3.3.2 psycopg-binary==3.3.2 dnspython==2.9.2 psutil==7.2.2 python-dateutil==4.0.0 \
      PyYAML==6.0.5 six==1.17.0 typing-extensions==4.16.0 urllib3==2.8.1; then
      rm -rf "$new"
      return
    fi
    chmod -R a+rX "$new"
    mv "$new" "$place"
  fi
  export TAMADA_TEST_PATRONI=$place
}

if [ -n "${SCENARIO:-}" ]; then
  filters=("$(printf 'scenario_%02d_' "$((10#$SCENARIO))")")
else
  filters=(scenario_ vip::chaos:: mixed:: a_kernel_resets_a_machine)
  find_patroni
  if ! have linux.uml; then say "NOT tested, because User-mode Linux is not installed: the kernel watchdog"; fi
fi

export TAMADA_CHAOS=yes
TAMADA_CHAOS_TABLE=$(mktemp)
export TAMADA_CHAOS_TABLE
# The tests may run as another user.
chmod 666 "$TAMADA_CHAOS_TABLE"
trap 'rm -f "$TAMADA_CHAOS_TABLE"' EXIT

result=0
cargo test --locked -p tamada --test it -- "${filters[@]}" --nocapture --test-threads 1 || result=$?

say
say '| # | Fault | DCS, ttl | Acknowledged | Unknown | Longest gap | Writes resumed after | Lost |'
say '|---|---|---|---|---|---|---|---|'
sort --stable --field-separator='|' --key=2n "$TAMADA_CHAOS_TABLE"
if [ "$result" != 0 ]; then fail "
At least one scenario failed: see above."; fi
