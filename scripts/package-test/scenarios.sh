# shellcheck shell=bash disable=SC2016,SC2154
# What an operator does with the packages. containers.sh sources this, and provides `on`, `await`, `boot`, `power_off`,
# `hosts` and `work`. Each scenario continues with the cluster that the one before has left. SCENARIOS selects some.

data=/var/lib/postgresql/main/data
if [ "$suite" = bookworm ]; then major=15; else major=17; fi

quick_start_page=docs/start/quick-start.md

# The first command of the quick start that contains this text.
quick_start() { grep -F -m 1 -- "$1" <<<"$(sed -n '/^```sh/,/^```$/p' $quick_start_page)"; }

# The same for the quick start's variant with three databases.
quick_start_of_three() {
  sed -n '/^## With three database hosts/,/^## /p' $quick_start_page | sed -n '/^```sh/,/^```$/p' | grep -F -- "$1" || quick_start "$1"
}

expect() { # HOST COMMAND TEXT; the command's exit code is ignored
  local output
  output=$(on "$1" "$2" 2>&1 | transcribe) || true
  [[ $output == *"$3"* ]] || fail "On $1, \`$2\` did not print \"$3\", but: $output"
}

quietly() { # HOST COMMAND
  on "$@" >"$work/output" 2>&1 || fail "On $1, \`$2\` failed: $(<"$work/output")"
  transcribe <"$work/output" >/dev/null
}

# In place of scp, which would need sshd and keys. The owner and modes are those of a careless copy.
copy() { # HOST DIRECTORY
  cp -r --no-preserve=mode "$work/db1/root/root/main/$2" "$work/$1/root/root"
  chown -R 1000:1000 "$work/$1/root/root/$2"
}

# A replica can take over only once it is synchronous.
is_complete() { # HOST REPLICAS
  local table
  table=$(on "$1" 'tamadactl list -f tsv')
  say "$table"
  [ "$(grep -c 'Quorum Standby.streaming' <<<"$table")" = "$2" ] && grep -q 'Leader.running' <<<"$table"
}

settle() { # HOST REPLICAS; sets `leader`
  await "$1 lists a leader and $2 replicas" is_complete "$1" "$2"
  leader=$(awk '/Leader/ { print $2 }' "$work/last-poll")
}

# The disk of the machine that runs the test is not the cluster's fault, and most scenarios need no backups.
accepted_findings='--ignore disk-space-low --ignore disk-inodes-low --ignore backups-not-configured'
healthy() { await "doctor finds no problem" on "$1" "tamadactl doctor $accepted_findings"; }
postmaster() { on "$1" "head -n 1 $data/postmaster.pid"; }
agent() { on "$1" "systemctl show --property MainPID --value ${2:-tamada}"; }
other_than() { if [ "$1" = db1 ]; then say db2; else say db1; fi; }

# Prints the guard's pid, once it is in a unit of its own.
guard() {
  await "the guard of $1 has its own unit" on "$1" 'grep -q tamada-guard@ /proc/$(pgrep -x tamada-guard)/cgroup'
  on "$1" 'pgrep -x tamada-guard'
}

# A new agent would do the guard's work, so systemd must not start one.
kill_for_good() { # HOST OPTIONS
  quietly "$1" "mkdir -p /run/systemd/system/tamada.service.d
    printf '[Service]\nRestart=no\n' >/run/systemd/system/tamada.service.d/test.conf
    systemctl daemon-reload; systemctl kill $2 tamada"
  await "the agent of $1 is dead" on "$1" 'systemctl is-failed tamada'
}

start_again() { quietly "$1" 'rm -r /run/systemd/system/tamada.service.d; systemctl daemon-reload; systemctl start tamada'; }

# `pause --wait` would give the members only `loop_wait`, which is too short on a busy machine.
while_paused() { # COMMAND; runs on the leader
  local status="journalctl -t tamada -t patroni | grep -E 'PAUSE:|no action' | tail -n 1"
  quietly "$leader" 'tamadactl pause'
  for host in "${hosts[@]}"; do await "$host is paused" on "$host" "$status | grep PAUSE:"; done
  quietly "$leader" "$1"
  settle "$leader" 2
  quietly "$leader" 'tamadactl resume'
  for host in "${hosts[@]}"; do await "$host has resumed" on "$host" "$status | grep -v PAUSE:"; done
  settle "$leader" 2
}

for_this_machine() { sed "s/amd64/$(dpkg --print-architecture)/; s/postgresql-17/postgresql-$major/"; }

# Two databases, a witness and a virtual IP. The README has the same commands.
follow_the_quick_start() {
  local host lost survivor
  for host in db1 db2; do quietly "$host" "$(quick_start '# on each database host' | for_this_machine)"; done
  quietly db3 "$(quick_start '# on the witness' | for_this_machine); ! id postgres"
  quietly_on_terminal db1 "$(quick_start 'init --name')"
  copy db2 db2
  copy db3 witness
  for host in db1 db2; do quietly_on_terminal "$host" "$(quick_start "# on $host")"; done
  quietly_on_terminal db3 "$(quick_start 'install --start witness')"
  settle db1 1
  healthy db2
  await "the leader has the virtual IP" has_vip "$leader"
  quietly_on_terminal db1 "$(quick_start 'tamadactl list')"
  # The disk of the machine that runs the test is not the cluster's fault.
  quietly_on_terminal db1 "$(quick_start 'tamadactl doctor') --ignore disk-space-low --ignore disk-inodes-low; test \$? = 1"
  quietly_on_terminal "$leader" "$(quick_start 'create user')"
  quietly_on_terminal "$(other_than "$leader")" "$(quick_start PGPASSWORD)"
  quietly_on_terminal db1 "$(quick_start 'tamadactl switchover')"
  settle db1 1
  healthy db1

  lost=$leader survivor=$(other_than "$leader")
  power_off "$lost"
  await "a client reaches a new primary" on "$survivor" "$(quick_start PGPASSWORD)"
  await "$lost is no longer listed" is_complete "$survivor" 0
  quietly_on_terminal "$survivor" "$(quick_start 'tamadactl list')"
  boot "$lost"
  settle "$survivor" 1
  [ "$leader" = "$survivor" ] || fail "$lost is still the leader."
  healthy "$survivor"
  quietly_on_terminal "$survivor" "$(quick_start 'tamadactl events')"
  quietly_on_terminal db3 'tamada --version'
  shows_what_was_printed docs/start/install.md
  shows_what_was_printed $quick_start_page
  shows_what_was_printed docs/start/concepts.md
  shows_what_was_printed README.md 'Two database hosts and a witness'
}

take_new_hosts() {
  local host
  for host in db1 db2 db3; do
    power_off "$host"
    umount --lazy "$work/$host/root"
    rm -r "${work:?}/$host"
    ip link delete "$host"
    ip netns delete "$host"
    create "$host" "${host#db}"
    boot "$host"
  done
}

start_three_databases() {
  # db3 has had PostgreSQL before, and with it Debian's cluster on port 5432.
  quietly db3 'apt install postgresql'
  for host in "${hosts[@]}"; do quietly "$host" "$(quick_start_of_three 'apt install' | for_this_machine)"; done
  [ -z "$(on db1 'pg_lsclusters --no-header')" ] || fail "Installing PostgreSQL with Tamada created a cluster."
  quietly db1 "$(quick_start_of_three 'init --name')"
  for host in db2 db3; do copy "$host" "$host"; done
  expect db3 'tamada init install db3' "sudo pg_dropcluster --stop $major main"
  quietly db3 "test ! -e /etc/tamada && sudo pg_dropcluster --stop $major main"
  for host in "${hosts[@]}"; do
    quietly "$host" "$(quick_start_of_three "# on $host")"
    quietly "$host" 'systemctl is-enabled tamada; output=$(sudo -u postgres tamada --validate-config -i /etc/tamada/tamada.yml 2>&1)
      test -z "$(grep -v "^NOTE: .* is not reachable" <<<"$output")"'
  done
  settle db1 2
  healthy db2
  quietly db3 "$(quick_start_of_three 'tamadactl list')"
  expect db3 "$(quick_start_of_three 'tamadactl switchover')" 'Successfully switched over'
  settle db1 2
  quietly "$leader" "$(quick_start_of_three 'create user')"
  expect db1 "$(quick_start_of_three PGPASSWORD)" "10.0.0.${leader#db}"
}

check_installed_files() {
  expect db1 'cd /etc/tamada; stat -c "%n %U:%G %a" *.yml *.key | xargs' 'tamada.yml root:postgres 640 host.key postgres:postgres 600'
  expect db1 'systemctl show --property RequiresMountsFor tamada' /var/lib/postgresql/main/data
  expect db1 'sudo -u nobody tamadactl list' 'run this with sudo'
  expect db1 'sudo -u nobody tamadactl version' 'tamadactl version'
  quietly db1 'sudo -u postgres tamadactl list'
  # One unit names PgBouncer, which only an application host installs.
  quietly db1 'ln -s /bin/true /usr/local/bin/pgbouncer
    systemd-analyze verify --man=no --recursive-errors=no /lib/systemd/system/tamada*; rm /usr/local/bin/pgbouncer'
  quietly db1 'sed s,/main/,/sample/, /usr/share/doc/tamada/examples/tamada.sample.yml >/tmp/sample.yml
    sudo -u postgres tamada --validate-config -i /tmp/sample.yml'
  check_protection
}

# systemd grants no more than the container has, so each protection is expected only if root can take it there.
check_protection() {
  local agent postmaster backend
  agent=$(agent "$leader") postmaster=$(postmaster "$leader")
  if on "$leader" 'prlimit --rtprio=2 chrt --rr 1 true' 2>/dev/null; then
    expect "$leader" "chrt --pid $agent" SCHED_RR
    quietly "$leader" "test \$(ps -L -o cls=,comm= -p $agent | grep -cE 'RR +store(-writer)?\$') = 2"
  else
    say "The container allows no real-time priority; the agent's is not checked."
  fi
  if on "$leader" 'prlimit --memlock=unlimited true' 2>/dev/null; then
    quietly "$leader" "grep -E '^VmLck:\s+[1-9]' /proc/$agent/status"
  else
    say "The container limits locked memory; the agent's is not checked."
  fi
  if on "$leader" 'choom -n -900 -- true' 2>/dev/null; then
    expect "$leader" "cat /proc/{$agent,$postmaster}/oom_score_adj | xargs" '-900 -900'
  else
    say "The container allows no lower OOM score; the agent's is not checked."
  fi
  backend=$(on "$leader" "sudo -u postgres psql -Atc 'select min(pid) from pg_stat_replication'")
  expect "$leader" "echo backend: \$(ps -o cls=,ni= -p $backend; grep VmLck /proc/$backend/status; cat /proc/$backend/oom_score_adj
    awk '/realtime priority/ { print \$5 }' /proc/$backend/limits)" 'backend: TS 0 VmLck: 0 kB 0 0'
}

# The packages came in as dependencies, and nothing depends on them any more. The control shows that apt would take them.
survive_autoremove() {
  local plan='apt-get --simulate -o APT::AutoRemove::SuggestsImportant=false autoremove'
  local file=/etc/apt/apt.conf.d/02autoremove-tamada
  quietly db1 "apt-mark auto postgresql-$major"
  quietly db1 "$plan >plan; ! grep '^Remv postgresql' plan"
  expect db1 "mv $file .; $plan; mv ${file##*/} $file" "Remv postgresql-$major"
  expect db1 "apt-get --simulate purge postgresql-$major" "Purg postgresql-$major"
  quietly db1 "apt-mark manual postgresql-$major"
}

# Outside a checkout, and beside a running cluster.
run_the_demo() {
  local line
  quietly db2 'cd /tmp; sudo -u nobody env HOME=/tmp tamada demo >demo.log 2>&1 & echo $! >demo.pid'
  await "the demo has two standbys" on db2 'cat /tmp/demo.log; test "$(grep -c "Quorum Standby, streaming" /tmp/demo.log)" -ge 2'
  quietly db2 'cd /tmp; date +%T; sudo -u nobody env HOME=/tmp tamada demo lose-host >kill.log'
  for line in 'not in the cluster' 'Leader, running, timeline 2' 'Standby, streaming, timeline 2'; do
    await "the demo prints: $line" on db2 "grep '$line' /tmp/demo.log"
  done
  # Any member can have any role.
  quietly db2 'for name in a b c; do sed "s/ [abc]: / $name: /; s/ of [abc])/ of $name)/" /tmp/{kill,demo}.log; done'
  shows_what_was_printed README.md 'Try it'
  quietly db2 'kill "$(</tmp/demo.pid)"'
  await "the demo has cleaned up" on db2 '! pgrep --uid nobody'
}

survive_a_power_failure() {
  local lost=$leader survivor
  survivor=$(other_than "$lost")
  for host in "${hosts[@]}"; do await "$host has the user" on "$host" "sudo -u postgres psql -c 'set role app'"; done
  power_off "$lost"
  await "a client reaches a new primary" on "$survivor" "$(quick_start_of_three PGPASSWORD)"
  boot "$lost"
  settle "$survivor" 2
  [ "$leader" != "$lost" ] || fail "$lost is still the leader."
}

# The first host must finish its boot although its agent waits for the others.
restart_all_hosts() {
  for host in "${hosts[@]}"; do power_off "$host"; done
  boot db1
  await "db1 says what it waits for" on db1 'systemctl show --property StatusText tamada | grep -i DCS'
  for host in db2 db3; do boot "$host"; done
  # For one ttl, the store still lists the members as they were before the power failure.
  await "a client reaches a primary" on db1 "$(quick_start_of_three PGPASSWORD)"
  settle db1 2
  quietly db1 "$(quick_start_of_three PGPASSWORD)"
}

shut_down_a_host() {
  local was=$leader pid
  pid=$(<"$work/$was/pid")
  quietly "$was" 'systemd-run --on-active=1 --timer-property=AccuracySec=1ms systemctl poweroff'
  await "$was is off" test ! -e "/proc/$pid"
  chroot "$work/$was/root" "/usr/lib/postgresql/$major/bin/pg_controldata" $data | grep 'state: *shut down$' >/dev/null ||
    fail "The shutdown of $was did not stop PostgreSQL cleanly."
  boot "$was"
  settle "$was" 2
}

replace_a_host() {
  quietly db2 'systemctl stop tamada; rm -r /var/lib/postgresql/main /etc/tamada db2'
  quietly db1 'rm -r main/db?; tamada init replace main db2'
  copy db2 db2
  quietly db2 "$(quick_start_of_three '# on db2')"
  settle db2 2
  healthy db2
}

reload() {
  on "$leader" "sed -i 's/^    ssl: .*/&\n    work_mem: 7MB/' /etc/tamada/tamada.yml; systemctl reload tamada"
  await "the parameter is in force" on "$leader" "sudo -u postgres psql -Atc 'show work_mem' | grep -x 7MB"
}

upgrade_under_the_primary() {
  local server old_agent was=$leader
  server=$(postmaster "$leader") old_agent=$(agent "$leader")
  quietly "$leader" 'dpkg-deb -R tamada_*.deb next; sed -i "s/^Version: .*/&+1/" next/DEBIAN/control; dpkg-deb -Znone -b next'
  expect "$leader" 'apt install ./next.deb' 'keep their old version'
  [ "$(agent "$leader")" = "$old_agent" ] || fail "The upgrade restarted the agent."
  expect "$leader" "readlink /proc/$old_agent/exe" '(deleted)'
  while_paused 'systemctl restart tamada'
  quietly "$leader" "test /proc/$(agent "$leader")/exe -ef /usr/bin/tamada; test /proc/$(guard "$leader")/exe -ef /usr/bin/tamada"
  [ "$leader $(postmaster "$leader")" = "$was $server" ] || fail "The upgrade restarted PostgreSQL."
}

# By default, systemctl sends the signal to every process of the unit.
kill_the_agent() {
  local was=$leader survivor server
  survivor=$(other_than "$leader") server=$(postmaster "$leader")
  guard "$was" >/dev/null
  quietly "$was" 'systemctl kill --signal=STOP tamada'
  await "the guard has killed the frozen primary" on "$was" "! ps -o stat= -p $server | grep -v Z"
  kill_for_good "$was" '--signal=KILL'
  start_again "$was"
  settle "$survivor" 2

  # With an agent that does not come back, only the guard can stop the primary.
  was=$leader survivor=$(other_than "$leader") server=$(postmaster "$leader")
  guard "$was" >/dev/null
  kill_for_good "$was" '--kill-whom=main --signal=KILL'
  await "the guard has stopped the primary" on "$was" "test ! -e /proc/$server"
  start_again "$was"
  settle "$survivor" 2
}

remove_and_purge() {
  local host=$leader before
  quietly "$host" 'apt remove tamada'
  quietly "$host" '! pgrep -x postgres'
  await "no process is left" on "$host" '! pgrep tamada'
  expect "$host" "/usr/lib/postgresql/$major/bin/pg_controldata $data" 'shut down'
  local checksum='find /var/lib/postgresql /etc/tamada -type f -exec cksum {} + | sort | cksum'
  before=$(on "$host" "$checksum")
  quietly "$host" 'apt purge tamada; test ! -L /etc/systemd/system/multi-user.target.wants/tamada.service'
  [ "$(on "$host" "$checksum")" = "$before" ] || fail "The purge changed the data or the configuration."
  quietly "$host" 'apt install ./tamada_*.deb; systemctl enable --now tamada'
  settle "$host" 2
}

replace_patroni() {
  local server was=$leader
  server=$(postmaster "$leader")
  quietly "$was" 'apt install patroni vip-manager; patroni --version | grep -x "patroni 3.*"'
  quietly "$was" 'apt install ./tamada-compat_*.deb; ! dpkg -s patroni vip-manager | grep "ok installed"'
  quietly "$was" 'patroni --version | grep -xE "patroni 4\.[0-9]+\.[0-9]+"; vip-manager --version | grep Tamada'
  quietly "$was" 'systemd-analyze verify --man=no --recursive-errors=no /lib/systemd/system/{patroni,vip-manager}*'
  quietly "$was" 'ln -s ../tamada/tamada.yml /etc/patroni/config.yml; patronictl list'
  while_paused 'systemctl stop tamada; systemctl start patroni'
  [ "$leader $(postmaster "$was")" = "$was $server" ] || fail "Changing to patroni.service restarted PostgreSQL."
  expect "$was" "cat /proc/$(agent "$was" patroni)/comm" patroni
  quietly "$was" 'apt remove tamada-compat; ! pgrep -x patroni'
}

has_vip() { on "$1" "ip -o address | grep -F 'ens3    inet ${2:-10.0.0.10}/'"; }

# A new cluster, by host names. Its witness is installed from the tarball, without PostgreSQL.
witness_vip_and_router() {
  for host in "${hosts[@]}"; do
    quietly "$host" 'systemctl disable --now tamada; rm -rf /etc/tamada /var/lib/postgresql/main db? main'
  done
  quietly db3 "apt purge tamada 'postgresql*'; userdel tamada
    tar -C /usr/local --strip-components=1 --no-overwrite-dir -xf tamada-*.tar.gz; systemd-sysusers"
  quietly db1 'tamada init --name main db1 db2 --witness db3 --vip 10.0.0.10/24'
  for host in "${hosts[@]}"; do copy "$host" "$host"; done
  quietly db1 'tamada init install db1 | tail -n 1 | sh -e'
  expect db2 'systemctl mask --runtime tamada; tamada init install --start db2' 'tamada.service was not started'
  # The repeated command restores the drop-in.
  quietly db2 'systemctl unmask --runtime tamada; rm /etc/systemd/system/tamada.service.d/vip.conf'
  for host in db2 db3; do quietly "$host" "tamada init install --start $host"; done
  quietly db2 'test -e /etc/systemd/system/tamada.service.d/vip.conf'
  settle db3 1
  healthy db3
  await "the leader has the virtual IP" has_vip "$leader"
  quietly "$leader" "$(quick_start_of_three 'create user')"
  expect "$(other_than "$leader")" "$(quick_start_of_three PGPASSWORD | sed 's/host=[^ ]*/host=10.0.0.10/')" 10.0.0.10

  on db3 "cd /etc/tamada; { cat witness.yml; echo 'router: {read_write: 10.0.0.3:5000}'; } >router.yml
    printf '%s\n' 'ip: 10.0.0.11' 'netmask: 24' 'interface: ens3' 'dcs-type: patroni' 'trigger-key: /primary' \
      'trigger-value: 200' 'dcs-endpoints: [https://$leader:8008]' 'etcd-ca-file: /etc/tamada/ca.crt' >vip.yml"
  quietly db3 'systemctl start tamada-router tamada-vip; systemctl reload tamada-router tamada-vip tamada-witness'
  await "the router leads to the primary" on db1 "PGPASSWORD='change me' psql -h db3 -p 5000 -U app postgres -c 'select 1'"
  await "tamada-vip has added its address" has_vip db3 10.0.0.11
}

# Debian's rpm knows nothing of the installed libraries, so dependencies are not checked.
witness_from_the_rpm() {
  local witness package='tamada-[0-9]*.rpm'
  quietly db3 'systemctl disable --now tamada-witness tamada-router tamada-vip; find /usr/local -name "tamada*" -prune -exec rm -r {} +'
  quietly db3 "rpm --install --nodeps $package; systemctl enable --now tamada-witness"
  settle db3 1
  witness=$(agent db3 tamada-witness)
  quietly db3 "rpm --reinstall --nodeps $package; rpm --verify --nodeps tamada; systemctl is-enabled tamada-witness"
  [ "$(agent db3 tamada-witness)" = "$witness" ] || fail "Replacing the package restarted the witness."
  quietly db3 "rpm --erase tamada; test ! -e /proc/$witness; test ! -e /usr/bin/tamada; test -e /etc/tamada/witness.yml"
  quietly db3 "rpm --install --nodeps $package; systemctl enable --now tamada-witness"
  settle db3 1
  healthy db3
}

# Killing all processes of the unit leaves the virtual IP to the guard.
kill_everything() {
  local was=$leader old_guard
  old_guard=$(guard "$was")
  kill_for_good "$was" '--signal=KILL'
  await "the other member has the virtual IP" has_vip "$(other_than "$was")"
  if has_vip "$was"; then fail "Both members have the virtual IP."; fi
  await "the guard logs that it has removed the address" on "$was" "journalctl _PID=$old_guard | grep 10.0.0.10"
}

# SIGTERM for all processes of the unit, and an attempt to stop the guard through its own unit.
terminate_everything() {
  local host old_guard
  for host in db1 db2; do quietly "$host" 'rm -rf /run/systemd/system/tamada.service.d; systemctl daemon-reload; systemctl start tamada'; done
  settle db3 1
  old_guard=$(guard "$leader")
  quietly "$leader" "systemctl stop 'tamada-guard@*'; kill -0 $old_guard"
  quietly "$leader" 'systemctl kill tamada'
  await "the other member has the virtual IP" has_vip "$(other_than "$leader")"
  await "the agent, PostgreSQL and the guard have exited" on "$leader" '! pgrep "tamada|postgres"'
  if has_vip "$leader"; then fail "Both members have the virtual IP."; fi
}

# The unit of tamada-compat reads the file of variables that Debian's vip-manager has.
replace_vip_manager() {
  local host
  host=$(other_than "$leader")
  quietly "$host" "apt install ./tamada-compat_*.deb
    printf '%s\n' VIP_IP=10.0.0.12 VIP_MASK=24 VIP_IFACE=ens3 VIP_TYPE=patroni VIP_KEY=/primary VIP_HOST=200 \
      VIP_ENDPOINT=https://$host:8008 VIP_ETCD_CA_FILE=/etc/tamada/ca.crt >/etc/default/vip-manager
    systemctl restart vip-manager"
  await "vip-manager has added its address" has_vip "$host" 10.0.0.12
}

. scripts/package-test/adopt.sh
. scripts/package-test/day-two.sh
. scripts/package-test/backups.sh
. scripts/package-test/restores.sh
. scripts/package-test/application-host.sh
. scripts/package-test/timescaledb.sh
. scripts/package-test/zabbix.sh
. scripts/package-test/ansible.sh
. scripts/package-test/ansible-upgrade.sh

scenarios=(follow_the_quick_start take_new_hosts
  start_three_databases check_installed_files survive_autoremove run_the_demo survive_a_power_failure
  restart_all_hosts shut_down_a_host replace_a_host reload upgrade_under_the_primary kill_the_agent remove_and_purge
  replace_patroni witness_vip_and_router witness_from_the_rpm kill_everything terminate_everything
  replace_vip_manager)
for scenario in ${SCENARIOS:-${scenarios[*]}}; do
  say "[$SECONDS s] ${scenario//_/ }"
  "$scenario"
done
say "[$SECONDS s] The packages pass."
