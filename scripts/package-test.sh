#!/usr/bin/env bash
# What `make package-test` runs: lints the packages, and then uses them on three Debian 12 containers with a real
# systemd, starting with the README's commands, and through Ansible and with Zabbix on Debian 13. Then it builds the
# container image and runs the Compose example. It needs root. DIST_DIR names ready packages to test.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/lib.sh
. scripts/test-servers.sh
find_cargo

if [ -z "${DIST_DIR:-}" ]; then
  target=${CARGO_TARGET_DIR:-target}
  cargo build --locked -p tamada --bin tamada --example manpages
  export DIST_DIR=$target/dist-debug
  DIST_BINARY=$target/debug/tamada DIST_MANPAGES_BINARY=$target/debug/examples/manpages DPKG_DEB_COMPRESSOR_TYPE=gzip \
    scripts/dist.sh
fi
dist=$(realpath "$DIST_DIR")

(cd "$dist" && sha256sum --check --quiet SHA256SUMS)
say "lintian"
lintian --fail-on error "$dist"/*.deb
say "rpmlint"
rpmlint --rpmlintrc packaging/rpm/rpmlintrc "$dist"/*.rpm

as_root scripts/package-test/containers.sh "$dist"
# Each of these begins with new hosts.
for scenario in day_two adopt_a_server application_host; do
  as_root env SCENARIOS=$scenario scripts/package-test/containers.sh "$dist"
done

# The package `ansible` has community.postgresql.
ansible=$cache/ansible-12.3.0-2.19.15-26.11.0
if ! [ -x "$ansible/bin/ansible-lint" ]; then
  /usr/bin/python3 -m venv "$ansible"
  "$ansible/bin/pip" install --quiet --no-compile ansible==12.3.0 ansible-core==2.19.15 ansible-lint==26.11.0
fi
as_root env SUITE=trixie ANSIBLE_BIN="$ansible/bin" SCENARIOS=with_ansible scripts/package-test/containers.sh "$dist"
as_root env SUITE=trixie SCENARIOS=with_zabbix scripts/package-test/containers.sh "$dist"

if conda_program >/dev/null; then
  # The scenarios have no network.
  as_root env PATH="$PATH" bash -ec '. scripts/lib.sh; . scripts/test-servers.sh
    conda_install postgresql-18 postgresql=18; find_new_pgbackrest'
  for scenario in backups_and_a_major_upgrade drills_and_disasters; do
    as_root env PATH="$PATH" SCENARIOS=$scenario scripts/package-test/containers.sh "$dist"
  done
  conda_install docker-compose-5 docker-compose=5
  as_root scripts/package-test/compose.sh "$dist" "$cache/docker-compose-5/bin/docker-compose"
else
  not_tested "micromamba is not installed" "backups, restores, a major upgrade, the container image and the Compose example"
fi
