# shellcheck shell=bash disable=SC2016,SC2154
# Runs the manual's page "TimescaleDB" as printed, for the scenarios of zabbix.sh. scenarios.sh sources this.

timescaledb_page=docs/operate/timescaledb.md

timescaledb_block() { # HEADING NUMBER
  awk -v heading="## $1" -v number="$2" '/^## / { found = $0 == heading }
    /^```/ { code = $0 == "```sh"; count += found && code; next } found && code && count == number' $timescaledb_page
}

runs_jobs() { sql "$leader" 'select backend_type from pg_stat_activity' | grep 'Worker Scheduler' >/dev/null; }

# Debian's package under the next version's number, with the script of the last real update.
publish_newer_timescaledb() { # DIRECTORY
  local root=$work/newer extension=$work/newer/usr/share/postgresql/17/extension
  dpkg-deb --raw-extract "$downloads"/upper/var/cache/apt/archives/postgresql-17-timescaledb_2.19.3*.deb "$root"
  mv "$root"/usr/lib/postgresql/17/lib/timescaledb-2.19.{3,4}.so
  mv "$extension"/timescaledb--2.19.{3,4}.sql
  mv "$extension"/timescaledb--2.19.{2--2.19.3,3--2.19.4}.sql
  rm "$extension"/*--2.19.3.sql "$root/DEBIAN/md5sums"
  LC_ALL=C sed -i 's/2\.19\.3/2.19.4/g' "$root/DEBIAN/control" "$root"/usr/lib/postgresql/17/lib/*.so "$extension"/*
  # The script checks the version from which it starts.
  sed -i 's/2\.19\.2/2.19.3/g' "$extension"/timescaledb--2.19.3--2.19.4.sql
  mkdir -p "$1"
  dpkg-deb -Zgzip --build "$root" "$1" >/dev/null
  (cd "$1" && dpkg-scanpackages --multiversion . >Packages 2>/dev/null)
}

# apt knows the newer version from the beginning.
set_up_timescaledb() {
  local host
  publish_newer_timescaledb "$work/backup/newer"
  for host in db1 db2; do
    quietly "$host" "echo 'deb [trusted=yes] copy:/mnt/backup/newer ./' >/etc/apt/sources.list.d/newer.list
      apt-get update --no-list-cleanup -o Dir::Etc::SourceList=sources.list.d/newer.list -o Dir::Etc::SourceParts=-"
    quietly "$host" "$(timescaledb_block 'Install the package' 1)"
  done
  # The hosts have no network, and apt downloads no file that is there already.
  install -d -m 1777 "$work/backup/packages"
  cp "$downloads"/upper/var/cache/apt/archives/postgresql-17-timescaledb_2.19.3*.deb "$work/backup/packages"
  quietly db1 "$(timescaledb_block 'Keep the package' 1)"
  quietly db1 "$(timescaledb_block 'Preload it' 1)"
  settle db1 1
  healthy db1
  quietly "$leader" "$(timescaledb_block 'Create the extension' 1) $accepted_findings"
}

update_timescaledb() {
  local former=$leader target version='sudo -u postgres psql -XAt -d zabbix -c "\dx timescaledb"'
  await "the backup after the recovery has ended" on db1 'tamadactl backup --type incr'
  target=$(sql "$leader" 'select clock_timestamp() from pg_sleep(1)')
  quietly "$(other_than "$former")" "$(timescaledb_block 'Update it' 1)"
  settle db1 1
  quietly db1 "$(timescaledb_block 'Update it' 2)"
  settle db1 1
  expect "$leader" "$version" 'timescaledb|2.19.3|'
  quietly "$former" "$(timescaledb_block 'Update it' 1)"
  settle db1 1
  quietly "$leader" "$(timescaledb_block 'Update it' 3)"
  quietly db1 "$(timescaledb_block 'Keep the package' 1); ls /mnt/backup/packages/*_2.19.{3,4}*"
  expect "$leader" "$version" 'timescaledb|2.19.4|'
  zabbix_api collects
  healthy db1

  # As on a host that is newer than the update.
  quietly db1 'rm /usr/lib/postgresql/17/lib/timescaledb-2.19.3.so'
  expect db1 "tamadactl pitr --beside --member db1 --target-time '$target'" "$(grep ^Warning: $timescaledb_page)"
  quietly db1 "$(timescaledb_block 'Update it' 1 | grep -A 1 dpkg-deb)
    tamadactl pitr --beside --resume; tamadactl pitr --discard"
}
