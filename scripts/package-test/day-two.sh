# shellcheck shell=bash disable=SC2016,SC2154
# Runs the manual's pages "Day two", "Configuration" and "Security" as printed, while a client writes through the virtual
# IP. It needs SUITE=trixie. scenarios.sh sources this.

day_two_page=docs/operate/day-two.md
configuration_page=docs/operate/configuration.md
security_page=docs/operate/security.md
# The containers of the page's hosts.
declare -A container=([db1]=db1 [db2]=db2 [witness]=db3 [db3]=db4)
members=(db1 db2)
# How `run_as_printed` runs a command.
run_line=quietly
# A switchover of an unoptimized build on a busy machine.
longest_pause=10

# Prints each command of a page after its heading and a tab.
commands_of() { # PAGE
  awk '/^#/ { sub(/^#+ /, ""); heading = $0 } /^```/ { code = $0 == "```sh"; next } code { print heading "\t" $0 }' "$1"
}

commands_under() { # HEADING [PAGE]
  commands_of "${2:-$day_two_page}" | awk -F '\t' -v heading="$1" '$1 == heading' | cut -f 2-
}

run_as_printed() { # HEADING [PAGE]
  local line name pid
  : >"$work/printed"
  while read -r line; do
    case $line in
      'scp -r main/'*)
        name=${line#*main/} name=${name%% *}
        copy "${container[$name]}" "$name"
        ;;
      'scp -r main-renewed/'*)
        name=${line#*main-renewed/}
        copy_renewed "${name%% *}"
        ;;
      # The reboot may end the command's own shell.
      *'sudo reboot'*)
        name=${line##* } pid=$(<"$work/${line##* }/pid")
        healthy "$name"
        on_terminal "$name" "${line/doctor/doctor $accepted_findings}" >"$work/output" || true
        await "$name has shut down" test ! -e "/proc/$pid"
        await "$name has booted" has_booted "$name"
        ;;
      '$EDITOR cluster.yml') quietly db1 "sed -i 's/work_mem: 16MB/work_mem: 32MB/' cluster.yml" ;;
      *'apply cluster.yml --check') $run_line db1 "$line; test \$? = 3" ;;
      *'# on each database host') for name in "${members[@]}"; do quietly "${container[$name]}" "$line"; done ;;
      *'# on the leader') quietly "${container[$leader]}" "$line" ;;
      *'# on each host') for name in db1 db2 db3; do quietly "${container[$name]}" "$line"; done ;;
      # The same version stands for a newer one.
      *'# on each replica')
        for name in "${members[@]}"; do
          if [ "$name" != "$leader" ]; then quietly "${container[$name]}" "${line/install/install --reinstall}"; fi
        done
        ;;
      *'# on the former leader')
        await "the former leader follows" is_complete db1 2
        quietly "${container[$leader]}" "${line/install/install --reinstall}"
        ;;
      *'# on '*) $run_line "${container[${line##* }]}" "$line" ;;
      *doctor)
        await "doctor finds no problem" on_terminal db1 "$line $accepted_findings"
        cp "$work/last-poll" "$work/output"
        ;;
      *) $run_line db1 "$line" ;;
    esac
    cat "$work/output" >>"$work/printed"
    record_as_run "$1" <<<"$line"
  done < <(commands_under "$@")
}

record_as_run() { awk -v heading="$1" '{ print heading "\t" $0 }' >>"$work/commands-run"; } # HEADING <COMMANDS

copy_renewed() { # NAME
  local home=$work/${container[$1]}/root/root
  rm -rf "${home:?}/$1"
  cp -r "$work/db1/root/root/main-renewed/$1" "$home"
}

printed() { grep -qF -- "$1" "$work/printed" || fail "The commands did not print \"$1\", but: $(<"$work/printed")"; }
sql() { on "$1" "cd /; sudo -u postgres psql -Atc \"$2\""; }

# A quarter of the limit that `create` sets.
has_own_memory() { # CONTAINER…
  local host
  for host in "$@"; do
    [ "$(sql "$host" 'show shared_buffers')" = $((500 + 25 * ${host#db}))MB ] || fail "$host has another host's shared_buffers."
  done
}

commits() { on app 'wc -l <acknowledged'; }
has_committed_since() { [ "$(commits)" -gt "$1" ]; }

task() { # HEADING REPLICAS [PATTERN FOR THE LIST]
  local first pause
  first=$(commits)
  run_as_printed "$1"
  await "the list shows the change" on db1 "tamadactl list | grep '${3:-}'"
  settle db1 "$2"
  await "the client commits" has_committed_since "$(commits)"
  pause=$(on app "tail -n +$first acknowledged" | awk 'NR > 1 && $2 - last > most { most = $2 - last } { last = $2 } END { printf "%.1f", most }')
  say "  $1: the longest pause of writes was $pause s"
  [ "${pause%.*}" -lt $longest_pause ] || fail "That is longer than a switchover."
}

start_client_and_webhook() {
  quietly "$leader" "$(quick_start 'create user')"
  sql "$leader" 'create table beat (id int); grant all on beat to app' >/dev/null
  cat >"$work/app/root/root/client" <<'EOF'
export PGPASSWORD='change me' PGCONNECT_TIMEOUT=2
for ((id = 1; ; id++)); do
  timeout 5 /usr/lib/postgresql/17/bin/psql -qh 10.0.0.10 -U app postgres -c "insert into beat values ($id)" &&
    echo "$id $EPOCHREALTIME" >>/root/acknowledged
  sleep 0.1
done
EOF
  cat >"$work/app/root/root/webhook" <<'EOF'
while IFS=$': \r' read -r name value && [ -n "$name" ]; do [ "${name,,}" != content-length ] || length=$value; done
{ head -c "$length"; echo; } >>/root/notified
printf 'HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n'
EOF
  quietly app 'systemd-run --unit client bash /root/client
    systemd-run systemd-socket-activate --listen 8065 --accept --inetd bash /root/webhook'
  await "the client commits" has_committed_since 0
}

install_the_generated_hosts() {
  local host
  for host in db1 db2 witness; do
    copy "${container[$host]}" "$host"
    quietly "${container[$host]}" "tamada init install --start $host"
  done
  settle db1 1
}

# Two databases, a witness and a virtual IP.
make_a_cluster() {
  local host
  for host in db1 db2 db3; do quietly "$host" 'apt install ./tamada_*.deb postgresql'; done
  run_as_printed 'Day two'
  install_the_generated_hosts
}

# The cluster has switched over and lost its leader's host before the first task.
make_a_cluster_with_a_past() {
  local host lost
  create db4 4
  create app 5
  for host in db4 app; do boot "$host"; done
  on db4 'echo 127.0.1.1 db4 >>/etc/hosts'
  for host in db4 app; do quietly "$host" 'apt install ./tamada_*.deb postgresql'; done
  make_a_cluster
  await "the switchover succeeds" on db1 'tamadactl switchover --force | grep Successfully'
  settle db1 1
  # A new leader can drop the former one from `sync` for a moment, until it has read that it runs again.
  healthy db1
  lost=$leader
  power_off "$lost"
  await "the other member has the virtual IP" has_vip "$(other_than "$lost")"
  boot "$lost"
  settle db1 1
  has_own_memory db1 db2
}

no_commit_is_lost() {
  quietly app 'systemctl stop client'
  sql "${container[$leader]}" 'select id from beat' >"$work/rows"
  if on app 'cut -d " " -f 1 acknowledged' | grep -vxFf "$work/rows"; then fail "These commits are lost."; fi
  say "  all $(commits) acknowledged commits are there"
}

switch_over() { # OPTIONS
  await "the switchover succeeds" on db1 "tamadactl switchover $1 --force"
  settle db1 $((${#members[@]} - 1))
}

by_section() { sort --stable --field-separator=$'\t' --key=1,1; }

# A scenario may take the sections in any order, but the commands of a section only in the page's.
ran_every_command_of() { # PAGE
  commands_of "$1" | by_section | diff - <(by_section <"$work/commands-run") || fail "$1 has other commands, or another order."
  : >"$work/commands-run"
}

follow_the_configuration_page() {
  local heading
  for heading in 'Change the dynamic configuration' 'Restart for a parameter' "Edit a host's file" Reload \
    'See which layer decides a setting' 'Keep it in git'; do
    run_as_printed "$heading" $configuration_page
    settle db1 1
  done
  [ "$(sql db1 'show effective_io_concurrency') $(sql db2 'show work_mem')" = '200 32MB' ] || fail "A change is not in force."

  quietly db1 'tamadactl edit-config --force -p work_mem=lots --accept unsafe-settings'
  commands_under 'See what is not in force' $configuration_page | record_as_run 'See what is not in force'
  await "doctor reports the value on both members" reports_the_invalid_value
  quietly db1 'tamadactl apply cluster.yml'
  ran_every_command_of $configuration_page
}

reports_the_invalid_value() {
  on_terminal db1 "$(commands_under 'See what is not in force' $configuration_page) $accepted_findings" >"$work/output" || true
  grep -F 'db1, db2 could not apply work_mem' "$work/output"
}

follow_the_security_page() {
  local heading verifier="select rolpassword from pg_authid where rolname = 'replicator'" before
  before=$(sql "$leader" "$verifier")
  for heading in 'Allow a client' 'Change a password' 'After removing a host' 'Renew a certificate'; do
    run_as_printed "$heading" $security_page
  done
  [ "$(sql "$leader" "$verifier")" != "$before" ] || fail "The password is unchanged."
  quietly db1 "tamadactl hba remove 'hostssl app app 10.20.0.0/24 scram-sha-256'"
  ran_every_command_of $security_page
}

served_certificate() { on db1 "openssl s_client -connect $1 </dev/null 2>/dev/null | openssl x509 -noout -serial"; }
serves_another_certificate() { [ "$(served_certificate "$1")" != "$2" ]; } # ADDRESS SERIAL

renew_the_certificates() {
  local before server name
  before=$(served_certificate 10.0.0.2:8008) server=$(postmaster db2)
  task 'Renew the certificates' 1
  await "db2 has a new certificate" serves_another_certificate 10.0.0.2:8008 "$before"
  [ "$(postmaster db2)" = "$server" ] || fail "The renewal restarted PostgreSQL."
  for name in db1 witness; do
    copy_renewed $name
    quietly "${container[$name]}" "tamada init install --start $name"
  done
}

# The container returns as a machine that has only the packages.
lose_for_good() { # CONTAINER
  power_off "$1"
  rm -rf "$work/$1"/root/{etc/tamada,var/lib/{postgresql,tamada}/main,root/{db2,witness}} \
    "$work/$1"/root/etc/systemd/system/{tamada*,multi-user.target.wants/tamada*}
  boot "$1"
}

replace_dead_hosts() {
  lose_for_good db2
  task 'Replace a dead host' 1
  healthy db1
  lose_for_good db3
  sed 's/db2/witness/g' $day_two_page >"$work/for-the-witness.md"
  cp "$work/commands-run"{,.kept}
  run_as_printed 'Replace a dead host' "$work/for-the-witness.md"
  mv "$work/commands-run"{.kept,}
  healthy db1
}

# The two members are the only voters by now, so the leader may demote itself before it stops.
leave_tamada() {
  local host=db1 heading='Register the database with Debian'
  run_as_printed 'Leave Tamada'
  commands_under "$heading" | tee "$work/$host/root/root/leave" | record_as_run "$heading"
  quietly_on_terminal "$host" 'cd /; bash -e /root/leave'
  quietly "$host" 'apt remove tamada'
  power_off "$host"
  boot "$host"
  await "the server accepts a client's commit after a boot" on app \
    "PGPASSWORD='change me' timeout 10 /usr/lib/postgresql/17/bin/psql -h 10.0.0.1 -U app postgres -c 'insert into beat values (0)'"
  [ "$(sql "$host" 'select count(*) from pg_replication_slots')" = 0 ] || fail "A slot is left."
}

day_two() {
  local host page heading before run_line=quietly_on_terminal
  make_a_cluster_with_a_past
  start_client_and_webhook

  : >"$work/commands-run"
  follow_the_configuration_page
  follow_the_security_page
  commands_under 'Day two' | record_as_run 'Day two'

  # These need a second disk, an extension's package, or another release of the operating system.
  for heading in 'Move the data or `pg_wal` to another disk' 'Update an extension' 'Upgrade the operating system and glibc'; do
    commands_under "$heading" | record_as_run "$heading"
  done

  quietly db1 'tamadactl edit-config --force -p shared_buffers=256MB; tamadactl restart --rolling --force'
  settle db1 1
  quietly db1 'tamadactl notify webhook http://10.0.0.5:8065/hooks/KEY; tamadactl notify test'
  quietly app 'grep -F \"text\" notified'
  task 'Find the logs' 1
  printed 'failover from'
  switch_over '--candidate db1'
  task 'Reboot a host' 1
  [ "$leader" = db2 ] || fail "db1 is still the leader."
  run_as_printed 'Stop and start everything'
  await "the client commits" has_committed_since "$(commits)"
  settle db1 1
  [ "$leader" = db2 ] || fail "The replica has taken over."
  renew_the_certificates
  switch_over '--leader db2'
  before=$(on db2 "stat -c %w $data/PG_VERSION")
  task 'Rebuild a replica' 1
  [ "$(on db2 "stat -c %w $data/PG_VERSION")" != "$before" ] || fail "db2 was not cloned again."
  replace_dead_hosts

  members+=(db3)
  task 'Add a host' 2
  [ "$(sql db4 'show shared_buffers')" = 256MB ] || fail "The new host lacks the changed parameter."
  task 'Remove a host or a witness' 2
  await "the witness has exited" on db3 '! pgrep tamada'
  await "the three members vote" on db1 'test "$(tamadactl store status | grep -cE "\| (Leader|Voter) ")" = 3'

  before=$(on db2 "stat -c %w $data/PG_VERSION")
  switch_over '--leader db2'
  quietly db2 'ip address delete 10.0.0.2/24 dev ens3; ip address add 10.0.0.12/24 dev ens3'
  task 'Change an address' 2 '10.0.0.12 .*streaming'
  [ "$(on db2 "stat -c %w $data/PG_VERSION")" = "$before" ] || fail "db2 was cloned again."

  task "Upgrade PostgreSQL's minor version" 2
  for host in db1 db2 db4; do quietly "$host" "test /proc/$(postmaster "$host")/exe -ef /usr/lib/postgresql/17/bin/postgres"; done
  task 'Check the result' 2
  quietly app 'grep switchover notified'

  # A host that was removed while it was off stays out, and systemd does not restart its agent.
  power_off db4
  await "db3 is no longer listed" on db1 '! tamadactl list | grep db3'
  settle db1 1
  quietly db1 'tamadactl member remove db3 --force'
  boot db4
  await "the removed agent has exited" on db4 'journalctl -u tamada -n 10 | grep "removed from" && systemctl show tamada | grep -x SubState=dead'
  quietly db4 '! pgrep -x postgres'

  members=(db1 db2)
  switch_over '--candidate db1'
  leave_tamada
  no_commit_is_lost
  ran_every_command_of $day_two_page
  for page in $day_two_page $configuration_page $security_page; do shows_what_was_printed "$page"; done
}
