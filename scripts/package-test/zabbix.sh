# shellcheck shell=bash disable=SC2016,SC2154
# Runs the manual's page "Zabbix" as printed, with Debian 13's Zabbix on a host of its own. scenarios.sh sources this
# after day-two.sh. zabbix.py does what the page does in the frontend.

zabbix_page=docs/operate/zabbix.md
zabbix_log=/var/log/zabbix-server/zabbix_server.log

zabbix_commands() { commands_under "$1" $zabbix_page; }
zabbix_settings() { sed -n "/^\`\`\`$1\$/,/^\`\`\`\$/p" $zabbix_page | grep -v '^```'; }
zabbix_api() { on zabbix "python3 zabbix.py $* || { tail -n 20 $zabbix_log; exit 1; }"; }

make_a_cluster_for_zabbix() {
  local host
  install -d -m 1777 "$work/backup"
  for host in db1 db2; do
    power_off "$host"
    mount --bind --mkdir "$work/backup" "$work/$host/root/mnt/backup"
    boot "$host"
    quietly "$host" 'apt install ./tamada_*.deb postgresql-17 pgbackrest'
  done
  quietly db3 'apt install ./tamada_*.deb'
  quietly db1 "$(zabbix_commands Zabbix) --backup-repo /mnt/backup"
  install_the_generated_hosts
  quietly db1 'tamadactl backups setup --repo /mnt/backup'
  quietly db1 'tamadactl backups passphrase <main/ca/backup-passphrase'
  settle db1 1
  await "the leader has the virtual IP" has_vip "$leader"
}

connect_zabbix() {
  local root=$work/zabbix/root
  create zabbix 5
  boot zabbix
  quietly zabbix 'apt install zabbix-server-pgsql zabbix-frontend-php postgresql-client-17'
  cp scripts/package-test/zabbix.py "$root/root"
  cp "$work"/db1/root/{etc/tamada/ca.crt,usr/share/tamada/monitoring/zabbix-template.yaml} "$root/root"
  quietly "$leader" "$(zabbix_commands 'Create the database')"
  quietly zabbix "$(zabbix_commands 'Connect Zabbix')"
  zabbix_settings ini >"$root/etc/zabbix/zabbix_server.conf.d/tamada.conf"
  { say '<?php' && zabbix_settings php; } >"$root/etc/zabbix/zabbix.conf.php"
  quietly zabbix 'cd /etc/zabbix/zabbix_server.conf.d; chgrp zabbix tamada.conf; chmod 640 tamada.conf
    systemctl restart zabbix-server
    systemd-run --uid www-data php -d memory_limit=256M -S 127.0.0.1:8080 -t /usr/share/zabbix'
  await "the frontend serves" on zabbix 'curl -fsS http://127.0.0.1:8080/index.php | grep "Sign in"'
}

watch_the_cluster() {
  zabbix_api link "$(grep -o 'https://10[^`]*' $zabbix_page | xargs)"
  # Without the CA, the template must refuse the members' certificates.
  zabbix_api refused
  quietly zabbix "$(zabbix_commands 'Watch the cluster')"
  zabbix_api healthy
}

convert_to_timescaledb() {
  set_up_timescaledb
  tar -xOf "$downloads"/upper/usr/src/zabbix_*.orig.tar.xz --wildcards '*/database/postgresql/timescaledb/schema.sql' \
    >"$work/zabbix/root/root/schema.sql"
  quietly zabbix "$(zabbix_commands 'Keep the history in TimescaleDB')"
  zabbix_api collects
}

# Zabbix loses its database too, and must go on without a restart.
lose_the_primary_of_zabbix() {
  local lost=$leader server since
  healthy "$leader"
  server=$(agent zabbix zabbix-server) since=$SECONDS
  # Without the link, the kernel cannot close Zabbix's connections, which a host without power would not do either.
  ip link set "$lost" down
  power_off "$lost"
  await "the other member has the virtual IP" has_vip "$(other_than "$lost")"
  zabbix_api fires "'The agent on 10.0.0.${lost#db}:8008 does not respond'" >/dev/null
  [ $((SECONDS - since)) -ge 60 ] || fail "The trigger of TamadaAgentDown did not wait for a minute."
  zabbix_api fires "'Cluster main has failed over'" "'Cluster main reports member-lost $lost'"
  ip link set "$lost" up
  boot "$lost"
  settle db1 1
  zabbix_api ends "'does not respond'" member-lost
  healthy db1
  zabbix_api healthy
  [ "$(agent zabbix zabbix-server)" = "$server" ] || fail "Zabbix has restarted."
}

# The restart after the target registers the server anew, so the recovery takes that registration back.
recover_the_database_of_zabbix() {
  local target commands
  target=$(sql "$leader" 'select now()') commands=$(zabbix_commands 'Stop Zabbix for a recovery')
  quietly zabbix 'systemctl restart zabbix-server'
  zabbix_api collects
  quietly zabbix "$(grep 'systemctl stop' <<<"$commands")"
  quietly db1 "$(grep pitr <<<"$commands" | sed "s/'.*'/'$target'/") --force"
  settle db1 1
  if runs_jobs; then fail "TimescaleDB's jobs run after the recovery."; fi
  quietly db1 "$(timescaledb_block 'Jobs after a recovery' 1)"
  settle db1 1
  await "TimescaleDB's jobs run again" runs_jobs
  await "the leader has the virtual IP" has_vip "$leader"
  quietly zabbix "$(grep 'systemctl start' <<<"$commands")"
  zabbix_api collects
}

lose_both_databases_of_zabbix() {
  quietly zabbix 'systemd-run python3 /root/zabbix.py webhook'
  await "the webhook listens" on zabbix 'ss -Hltn | grep :8065'
  quietly db1 "$(zabbix_commands "Who reports an outage of Zabbix's database" |
    sed 's,\(sudo \)\?tamadactl notify webhook,echo http://10.0.0.5:8065/ | &,')"
  power_off db1
  power_off db2
  await "the witness reports the outage" on zabbix 'grep databases-lost notified'
}

with_zabbix() {
  local part
  for part in make_a_cluster_for_zabbix connect_zabbix watch_the_cluster convert_to_timescaledb \
    lose_the_primary_of_zabbix 'zabbix_api every-alert' recover_the_database_of_zabbix update_timescaledb \
    lose_both_databases_of_zabbix; do
    say "[$SECONDS s]   ${part//_/ }"
    $part
  done
}
