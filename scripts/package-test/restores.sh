# shellcheck shell=bash disable=SC2016,SC2154
# Runs the manual's pages "Point-in-time recovery" and "Disaster recovery" as printed, and checks the
# output that they show. It needs SUITE=trixie. scenarios.sh sources this after day-two.sh and backups.sh.

recovery_page=docs/operate/disaster-recovery.md

provide_repository() { # HOST [MOUNT OPTION]
  local root=$work/$1/root
  find_new_pgbackrest
  power_off "$1"
  install -d -m 1777 "$work/backup"
  mount --bind --mkdir "${@:2}" "$work/backup" "$root/mnt/backup"
  mount --bind --mkdir --read-only "$cache/pgbackrest-new" "$root$cache/pgbackrest-new"
  ln -s "$TAMADA_TEST_NEW_PGBACKREST_BIN/pgbackrest" "$root/usr/bin"
  boot "$1"
}

# The first recovery is aborted at its target, and the second one is confirmed.
a_point_in_time_recovery() {
  local command
  drop_the_orders
  command=$(at_the_moment point-in-time-recovery --target-time)
  quietly_on_terminal db1 "$command --dry-run"
  expect db1 "printf '%s\n' y n | $command" 'was not promoted'
  quietly_on_terminal db1 "$(manual point-in-time-recovery --abort)" y
  settle db1 1
  [ -z "$(sql "$leader" "select to_regclass('orders')")" ] || fail "The abort has not brought the present data back."
  healthy db1
  quietly_on_terminal db1 "$command" y
  settle db1 1
  has_the_orders "$leader"
  healthy db1
}

on_the_spare_host() { quietly_on_terminal db4 "set -e; $(commands_under "$1" $recovery_page)"; }

a_drill() {
  on db1 'cat main/ca/backup-passphrase' >"$work/db4/root/root/backup-passphrase"
  on_the_spare_host 'Make a copy'
  settle db4 0
  on_the_spare_host 'Check the copy'
  has_the_orders db4
  has_own_memory db4
  [ "$(sql db4 'show max_worker_processes')" = 0 ] || fail "The copy is not isolated."
  quietly db4 "$(commands_under 'Let its jobs run' $recovery_page)"
  [ "$(sql db4 'show max_worker_processes')" != 0 ] || fail "The copy is still isolated."
  on_the_spare_host 'Remove the copy'
}

# The former hosts keep their files under other names, so that they can return.
a_disaster() {
  local host configuration
  configuration=$(on db1 'tamadactl show-config')
  for host in db1 db2 db3; do
    quietly "$host" "systemctl stop 'tamada*'; systemctl disable tamada tamada-witness; rm -rf db? witness main/db? main/witness
      for place in /etc/tamada /var/lib/{postgresql,tamada}/main; do [ ! -e \$place ] || mv \$place \$place.lost; done"
  done
  run_as_printed 'Rebuild the cluster' $recovery_page
  settle db1 1
  has_the_orders "$leader"
  [ "$(on db1 'tamadactl show-config')" = "$configuration" ] || fail "The configuration has not come back."
  await "the leader has the virtual IP" has_vip "$leader"
  quietly db1 'cmp /etc/tamada{,.lost}/ca.crt'
  await "the cluster owns the stanza" on "$leader" 'journalctl -u tamada | grep "owns the stanza"'
  quietly db1 'tamadactl backups passphrase <main/ca/backup-passphrase'
  run_as_printed 'Check the result' $recovery_page
}

the_original_returns() {
  local host
  for host in db1 db2 db3; do quietly "$host" "systemctl stop 'tamada*'"; done
  for host in db1 db2 db3; do
    quietly "$host" "for place in /etc/tamada /var/lib/{postgresql,tamada}/main; do
      [ ! -e \$place.lost ] || { rm -r \$place; mv \$place.lost \$place; }; done"
  done
  quietly db3 'systemctl start tamada-witness'
  for host in db1 db2; do quietly "$host" 'systemctl start tamada'; done
  settle db1 1
  await "the original reports the conflict" on db1 '(tamadactl doctor || true) | grep stanza-conflict'
  run_as_printed 'If the original returns later' $recovery_page
  healthy db1
}

drills_and_disasters() {
  # shellcheck disable=SC2034 # run_as_printed reads it
  local host run_line=quietly_on_terminal
  for host in db1 db2; do provide_repository "$host"; done
  make_a_cluster_with_a_past
  provide_repository db4 --read-only
  quietly db1 "$(manual backups 'setup --repo /') --force"
  quietly db1 'tamadactl backups passphrase <main/ca/backup-passphrase'
  a_point_in_time_recovery
  quietly db1 'tamadactl backup --type incr; tamadactl edit-config --force -p temp_buffers=9MB'
  a_drill
  healthy db1
  a_disaster
  the_original_returns
  shows_what_was_printed docs/operate/point-in-time-recovery.md
  shows_what_was_printed $recovery_page
}
