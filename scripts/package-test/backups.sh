# shellcheck shell=bash disable=SC2016,SC2154
# From no backups to a verified one, a dropped table, and a major upgrade, with the manual's commands, while a client
# writes. scenarios.sh sources this after day-two.sh.

. scripts/test-servers.sh

# The first command of a page of the manual that matches the pattern.
manual() { sed -n '/^ *```sh/,/^ *```$/p' "docs/operate/$1.md" | grep -E -m 1 -- "$2"; }

# A container sees only what was mounted before it booted. Debian 12 has neither PostgreSQL 18 nor a pgBackRest for it.
provide_repository_and_programs() { # HOST
  local root=$work/$1/root place
  conda_install postgresql-18 postgresql=18
  find_new_pgbackrest
  power_off "$1"
  install -d -m 1777 "$work/backup"
  mount --bind --mkdir "$work/backup" "$root/mnt/backup"
  for place in "$cache"/{postgresql-18,pgbackrest-new}; do mount --bind --mkdir --read-only "$place" "$root$place"; done
  ln -s "$TAMADA_TEST_NEW_PGBACKREST_BIN/pgbackrest" "$root/usr/bin"
  boot "$1"
}

backups_and_a_major_upgrade() {
  local host moment
  for host in db1 db2; do provide_repository_and_programs "$host"; done
  make_a_cluster_with_a_past
  start_client_and_webhook

  quietly db1 "$(manual backups 'setup --repo /') --force"
  quietly db1 "$(manual backup-schedule 'backups verify')"
  expect db2 'tamadactl backups' 'restored on'

  settle db1 1
  sql "$leader" 'create table orders as select generate_series(1, 1000)' >/dev/null
  moment=$(sql "$leader" 'select now()')
  sql "$leader" 'drop table orders' >/dev/null
  quietly "$leader" "$(manual restore-a-table --beside | sed "s/'.*'/'$moment'/")"
  quietly "$leader" "$(sed -n '/^copy=/,/pg_restore/ { s/DATABASE/postgres/; s/TABLE/orders/; p }' docs/operate/restore-a-table.md)"
  [ "$(sql "$leader" 'select count(*) from orders')" = 1000 ] || fail "The table has not come back."
  quietly db1 "$(manual restore-a-table --discard)"

  for host in db1 db2; do quietly "$host" "ln -s $cache/postgresql-18 /usr/lib/postgresql/18"; done
  on db1 "$(manual major-upgrade 'upgrade --to 18$') --force"
  quietly db1 "$(manual major-upgrade --finalize) --force"
  settle db1 1
  for host in db1 db2; do expect "$host" "sudo -u postgres psql -c 'select version()'" 'PostgreSQL 18'; done
  has_own_memory db1 db2
  quietly db1 "$(manual backup-schedule 'backups verify')"
  healthy db1
  await "the client commits" has_committed_since "$(commits)"
  no_commit_is_lost
}
