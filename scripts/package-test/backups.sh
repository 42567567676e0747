# shellcheck shell=bash disable=SC2016,SC2154
# Runs the manual's pages "Backups", "Restore a table" and "Major upgrades" while a client writes, and checks the output
# that they show. It needs SUITE=trixie. scenarios.sh sources this after day-two.sh.

. scripts/test-servers.sh

# The first command of a page of the manual that matches the pattern.
manual() { sed -n '/^ *```sh/,/^ *```$/p' "docs/operate/$1.md" | grep -E -m 1 -- "$2"; }

# Creates the table `orders`, and drops it by mistake. Sets `moment` to a time in between.
drop_the_orders() {
  settle db1 1
  sql "$leader" 'create table orders as select generate_series(1, 1000)' >/dev/null
  # A target must be in a later second than the last backup's end.
  moment=$(sql "$leader" "select date_trunc('second', clock_timestamp()) from pg_sleep(2)")
  sql "$leader" 'drop table orders' >/dev/null
}

at_the_moment() { manual "$@" | sed "s/'.*'/'$moment'/"; } # PAGE PATTERN
has_the_orders() { [ "$(sql "$1" 'select count(*) from orders')" = 1000 ] || fail "$1 lacks the table's rows."; }

# A container sees only what was mounted before it booted. Debian 13 has neither PostgreSQL 18 nor a pgBackRest for it.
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

set_up_backups() {
  local page=docs/operate/backups.md heading
  quietly_on_terminal db1 "$(manual backups 'setup --repo /')" y
  quietly db1 'tamadactl backups passphrase <main/ca/backup-passphrase'
  for heading in 'Verify a backup' 'Take a backup now' 'List the backups'; do
    quietly_on_terminal db1 "$(commands_under "$heading" $page)"
  done
  # On a terminal, edit-config would wait in its pager.
  quietly db1 "$(commands_under 'Change the schedule or the retention' $page)"
  expect db2 'tamadactl backups' 'restored on'
}

restore_a_table() {
  drop_the_orders
  quietly_on_terminal "$leader" "$(at_the_moment restore-a-table --beside)"
  quietly_on_terminal "$leader" "cd /; $(commands_under 'Copy the table back' docs/operate/restore-a-table.md)"
  has_the_orders "$leader"
  quietly_on_terminal db1 "$(manual restore-a-table --discard)"
}

# Debian's 17 can be a later minor release than conda-forge's 18, which then refuses an option that 17 gives each table.
forget_what_18_lacks() {
  if grep -q pg_attver "$cache/postgresql-18/bin/postgres"; then return; fi
  sql "$leader" "update pg_class set reloptions = null where reloptions::text ~ 'pg_attver';
    update pg_attribute set attoptions = null where attoptions::text ~ 'pg_attver'" >/dev/null
}

upgrade_to_18() {
  local host
  forget_what_18_lacks
  for host in db1 db2; do quietly "$host" "ln -s $cache/postgresql-18 /usr/lib/postgresql/18"; done
  quietly_on_terminal db1 "$(manual major-upgrade --check)"
  quietly_on_terminal db1 "$(manual major-upgrade 'upgrade --to 18$')" y
  quietly_on_terminal db1 "$(manual major-upgrade --finalize)" y
  settle db1 1
  for host in db1 db2; do expect "$host" "sudo -u postgres psql -c 'select version()'" 'PostgreSQL 18'; done
  has_own_memory db1 db2
  quietly db1 "$(manual backups 'backups verify')"
}

# The page's section runs in two parts, because the reader waits for the restore in between.
go_back_to_17() {
  local page=docs/operate/major-upgrade.md heading='Restore the old version' host label
  label=$(on db1 'tamadactl backups' | sed -n 's/^Backups from before an upgrade.* the last is \([^ ]*\) of PostgreSQL 17.*/\1/p')
  for host in db1 db2; do
    sed -n '/^```yaml/,/^```$/p' $page | sed "/^\`/d; s/--set=[^ ]*/--set=$label/" >"$work/$host/root/root/old-version.yml"
  done
  for host in db1 db2 db3; do quietly "$host" 'rm -rf db? witness main/db? main/witness'; done
  sed '/^One member restores/,$d' $page >"$work/until-the-start.md"
  run_as_printed "$heading" "$work/until-the-start.md"
  settle db1 1
  sed "1i # $heading
    1,/^One member restores/d" $page >"$work/after-the-start.md"
  run_as_printed "$heading" "$work/after-the-start.md"
  quietly db1 'tamadactl backups passphrase <main/ca/backup-passphrase'
  healthy db1
  # Debian's psql runs the newest client, and conda's looks for the socket in /tmp.
  for host in db1 db2; do quietly "$host" 'rm /usr/lib/postgresql/18'; done
  for host in db1 db2; do expect "$host" "sudo -u postgres psql -c 'select version()'" 'PostgreSQL 17'; done
  has_the_orders "$leader"
  quietly db1 "tamadactl show-config | sed 's/stanza: main-17/stanza: main/' | diff settings.yml -; $(manual backups 'backups verify')"
}

backups_and_a_major_upgrade() {
  local host page
  for host in db1 db2; do provide_repository_and_programs "$host"; done
  make_a_cluster_with_a_past
  start_client_and_webhook
  set_up_backups
  restore_a_table
  upgrade_to_18
  healthy db1
  await "the client commits" has_committed_since "$(commits)"
  no_commit_is_lost
  for page in backups restore-a-table major-upgrade; do shows_what_was_printed docs/operate/$page.md; done
  go_back_to_17
}
