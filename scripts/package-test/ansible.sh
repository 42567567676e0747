# shellcheck shell=bash disable=SC2016,SC2154
# The Ansible collection over SSH: the manual's page on TimescaleDB as printed, and what can go wrong around it. It needs
# SUITE=trixie, and Ansible's programs in ANSIBLE_BIN. scenarios.sh sources this after day-two.sh.

. scripts/package-test/control-machine.sh
. scripts/package-test/secrets-directory.sh
ansible_page=$PWD/docs/start/ansible.md

# Every run is verbose, and its output is kept for the search for secrets.
try_on_control() { # COMMANDS
  (cd "$HOME" && ANSIBLE_VERBOSITY=3 ANSIBLE_DIFF_ALWAYS=1 bash -ec "$1") </dev/null 2>&1 |
    tee -a "$work/all-output" | transcribe >"$work/printed"
}

last_output() { grep -v '^<' "$work/printed" | tail -n 80; }
on_control() { try_on_control "$1" || fail "\`$1\` failed: $(last_output)"; }
playbook() { say "ansible-playbook tamada.cluster.$*"; }
has_changed() { grep -qE ' : ok=.* changed=[1-9]' "$work/printed"; }
did_not_change() { if has_changed; then fail "It has changed something: $(grep -E '^(TASK|changed)' "$work/printed" | grep -B 1 ^changed)"; fi; }
changed_by() { awk -v task=": $1]" '/^TASK/ { found = index($0, task) } found && /^changed/ { printf "%s", $2 }' "$work/printed"; }
boot_ids() { for host in "$@"; do has_booted "$host" >/dev/null && on "$host" 'cat /proc/sys/kernel/random/boot_id'; done; }
logins() { grep '^export PG' "$ansible_page"; }
query() { on_control "$(logins); psql -Atc \"$1\"" && cat "$work/printed"; }

section() { # HEADING [PAGE]
  local commands
  commands=$(commands_under "$1" "${2:-$ansible_page}" | grep -v '^sudo apt')
  [ -n "$commands" ] || fail "${2:-$ansible_page} has no commands under \"$1\"."
  on_control "if [ -e app-password.vault ]; then $(logins); fi; set -o pipefail; $commands"
}

# A second operator, who has the git repository and the Vault password, but not the cluster's directory.
as_colleague() { # COMMAND…
  local home=$work/colleague
  git -C "$control" commit --quiet --all --allow-empty --message Change
  if ! [ -d "$home" ]; then
    git clone --quiet "$control" "$home"
    cp -r "$control"/{.tamada-vault,.ansible,group_vars} "$home"
  fi
  git -C "$home" pull --quiet --ff-only
  HOME=$home "$@"
  git -C "$home" commit --quiet --all --allow-empty --message Change
  git -C "$control" pull --quiet --ff-only "$home"
}

refused() { # TEXT PLAYBOOK ARGUMENT…
  if try_on_control "$(playbook "${@:2}")"; then fail "\`${*:2}\` was not refused."; fi
  grep -qF -- "$1" "$work/printed" || fail "The refusal lacks \"$1\": $(last_output)"
}

changes_nothing() {
  local mode
  for mode in --check ''; do
    on_control "unset ANSIBLE_VERBOSITY ANSIBLE_DIFF_ALWAYS; $(playbook deploy $mode)"
    did_not_change
  done
}

fresh_hosts() {
  prepare_control_machine
  create db4 4
  create app1 5
  hosts+=(db4 app1)
  for host in "${hosts[@]}"; do offer_ssh "$host"; done
}

check_before_the_first_run() {
  section 'Prepare the control machine'
  on_control 'ansible-galaxy collection verify --offline tamada.cluster'
  on_control "cp -r '$PWD/packaging/ansible' source; cd source; env -u ANSIBLE_VERBOSITY ansible-lint --offline"
  section 'Describe the cluster'
  refused 'tamada_may_create is false' deploy
  on_control "$(playbook deploy --check -e tamada_may_create=true)"
  printed 'Install db2 at 10.0.0.2 as database host of the new cluster main. Its database will be empty.'
  printed 'as witness host of the new cluster main. "'
  on_control 'sed "s/^ttl: /ttl: [/" cluster.yml >broken.yml'
  refused "$control/broken.yml: line" deploy -e tamada_may_create=true -e "tamada_file=$control/broken.yml"
  on_control 'sed s/^synchronous_mode/synchronus_mode/ cluster.yml >broken.yml'
  refused "$control/broken.yml: synchronus_mode: unknown key" deploy -e tamada_may_create=true -e "tamada_file=$control/broken.yml"
  refused 'A new cluster needs all its hosts.' deploy --limit db1
  refused 'has no variable tamada_vip;' deploy -e tamada_vip=10.0.0.10/24
  refused 'tamada_vips must be a list' deploy -e tamada_vips=10.0.0.10/24
  refused 'has no such file' deploy --check -e tamada_package=/missing.deb
  on_control 'sed -i.kept s/tamada_witnesses/tamada_witness/ inventory.yml'
  refused 'The group tamada_witness has' deploy
  on_control ': >inventory.yml'
  refused 'has no host in the group' deploy
  on_control 'mv inventory.yml.kept inventory.yml'
  on_control 'test ! -e .tamada; ssh admin@10.0.0.1 test ! -e /usr/bin/tamada'
}

# In the difference that the first deploy has printed.
changed_only_the_readers_lines() {
  local added removed own
  added=$(sed -n 's/^ *"+ *\([a-z-].*\)",*$/\1/p' "$work/printed" | sort)
  removed=$(sed -n 's/^ *"-  *\(.*\)",*$/\1/p; s/^ *"-\([a-z].*:.*\)",*$/\1/p' "$work/printed" | LC_ALL=C sort)
  own=$(sed -n '/^backup:/,$ b own; /# yours/! d; :own; s/^ *//; s/ *# yours.*//; p' "$control/cluster.yml" | sort)
  [ "$added" = "$own" ] || fail "The first deploy added: $added"
  [ "$removed" = $'- hostssl all all {subnets} scram-sha-256\nmax_locks_per_transaction: 128' ] ||
    fail "The first deploy removed: $removed"
}

deploy_in_one_command() {
  section Deploy
  shows_what_was_printed "$ansible_page"
  printed 'restored on'
  changed_only_the_readers_lines
  section 'Create a database'
  on_control 'ansible-playbook database.yml'
  did_not_change
  has_own_memory db1 db2
  on_control 'test "$(ls .tamada/main)" = ca'
  as_colleague changes_nothing
  [ "$(wc -l <"$work/printed")" -le 100 ] || fail "A run without a change is too long: $(<"$work/printed")"
}

# As an update of the package does on one host.
lose_the_extensions_library() {
  local replica
  settle db1 1
  replica=$(other_than "$leader")
  quietly "$replica" 'mv /usr/lib/postgresql/*/lib/timescaledb-[0-9]*.so .'
  await "doctor names the library" on "$leader" "{ tamadactl doctor || true; } | grep '^warning.*$replica.*timescaledb-[0-9]'"
  quietly "$leader" '{ tamadactl switchover --force || true; } 2>&1 | grep "Cannot switch over.*timescaledb"'
  refused 'A failover to this host would stop the applications' deploy
  quietly "$replica" 'mv timescaledb-*.so /usr/lib/postgresql/*/lib'
  healthy db1
  sql "$leader" 'alter system set shared_preload_libraries = pg_stat_statements' >/dev/null
  quietly "$leader" '{ tamadactl restart --rolling --all --force || true; } 2>&1 | grep "would not preload timescaledb"'
  sql "$leader" 'alter system reset shared_preload_libraries' >/dev/null
  healthy db1
}

edit_the_file() {
  # To override a default is no finding of doctor, which would stop the patching later.
  sql db1 "alter system set maintenance_work_mem = '99MB'" >/dev/null
  on_control "$(commands_under 'Change a parameter' "$ansible_page" | head -n 2)"
  has_changed || fail "--check reports no change."
  grep -q '"+.*work_mem: 32MB' "$work/printed" || fail "--diff did not show the change."
  [ "$(query 'show work_mem')" = 16MB ] || fail "--check has changed the parameter."
  section 'Change a parameter'
  [ "$(query 'show work_mem')" = 32MB ] || fail "The parameter has not changed."
  quietly db1 'tamadactl edit-config --force -s synchronous_mode=false'
  on_control "$(playbook deploy --check)"
  printed '"+synchronous_mode: quorum'
  on_control "$(playbook deploy)"
  expect db1 'tamadactl show-config' 'synchronous_mode: quorum'
  on_control "sed -i 's/work_mem/work_mme/' cluster.yml"
  refused work_mme deploy
  on_control "sed -i 's/work_mme/work_mem/' cluster.yml"
}

never_a_second_cluster() {
  on_control 'mv .tamada kept; sed -i.kept "/db2:/a\    db3: {ansible_host: 10.0.0.4}" inventory.yml'
  refused 'does not create a second cluster' deploy
  on_control 'test ! -e .tamada; tamada init --name main --output .tamada/main db1=10.0.0.1 db2=10.0.0.2 --witness 10.0.0.3'
  refused 'has another CA' deploy
  # A new machine in place of all hosts.
  on_control 'rm -r .tamada; sed "/db2:/d; /witness:/d; s/10.0.0.1}/10.0.0.4}/" inventory.yml.kept >inventory.yml'
  refused 'tamada_may_create is false' deploy
  on_control 'mv kept .tamada'
  refused 'no database host of this inventory has it' deploy
  did_not_change
  on_control 'mv inventory.yml.kept inventory.yml'
}

mistaken_addresses() {
  on_control 'sed -i.kept "s/10.0.0.1}/10.0.0.4}/" inventory.yml'
  refused 'runs on another machine' deploy
  on_control 'sed "/db1:/s/0.1}/0.2}/; /db2:/s/0.2}/0.1}/" inventory.yml.kept >inventory.yml'
  refused 'The machine of db1 is installed as db2' deploy
  refused 'has the name that the inventory gives it' patch
  did_not_change
  on_control 'mv inventory.yml.kept inventory.yml'
}

# The member still streams, so doctor has no warning.
lose_ssh_while_patching() {
  local replica
  settle db1 1
  replica=$(other_than "$leader")
  quietly "$replica" "echo 'APT::Update::Post-Invoke {\"ip route add blackhole 10.0.0.254\";};' >/etc/apt/apt.conf.d/doubt"
  refused UNREACHABLE patch
  did_not_change
  quietly "$replica" 'rm /etc/apt/apt.conf.d/doubt; ip route del 10.0.0.254'
}

# The limit spares the reboots of the other two hosts, which come first.
keep_an_unlogged_table_from_patch() {
  local former before
  healthy db1
  settle db1 1
  former=$leader before=$(boot_ids "$leader")
  query 'create unlogged table sessions as select generate_series(1, 3)' >/dev/null
  refused 'the contents of the unlogged table' patch --limit "$former"
  did_not_change
  settle db1 1
  [ "$leader" = "$former" ] || fail "The playbook has switched over."
  [ "$(boot_ids "$leader")" = "$before" ] || fail "The leader was rebooted."
  [ "$(query 'select count(*) from sessions')" = 3 ] || fail "The unlogged table has lost its rows."
  query 'drop table sessions' >/dev/null
}

write_until_stopped() {
  local id
  cd "$control" || return
  eval "$(logins)"
  for ((id = 1; ; id++)); do
    if timeout 5 psql -qc "insert into readings (value) values ($id)"; then say $id; fi
    sleep 0.2
  done
}

patch_under_writes() {
  local writer before order count
  publish_newer_timescaledb "$work/repository"
  publish_patch 2
  before=$(boot_ids db1 db2 db3)
  write_until_stopped >"$work/acknowledged" 2>/dev/null &
  writer=$!

  # The doubt arises in the middle of the run: the witness stops when the replica's packages are upgraded.
  settle db1 1
  quietly "$(other_than "$leader")" "echo 'DPkg::Post-Invoke {\"cd /mnt/backup; touch stop; while [ -e stop ]; do sleep 1; done\";};' \
    >/etc/apt/apt.conf.d/doubt"
  quietly db3 "systemd-run sh -c 'cd /mnt/backup; until [ -e stop ]; do sleep 1; done; systemctl stop tamada-witness; rm stop'"
  refused dcs-node-down patch
  [ "$(boot_ids db1 db2 db3)" = "$before" ] || fail "A host was rebooted without the witness."
  quietly "$(other_than "$leader")" 'rm /etc/apt/apt.conf.d/doubt'
  quietly db3 'systemctl start tamada-witness'
  healthy db1

  quietly db3 'apt install --reinstall /var/cache/tamada-package/*.deb'
  expect db1 'tamadactl doctor' 'the voter on witness needs a restart, because an update has replaced tamada'
  on_control "$(playbook patch --check)"
  [ "$(boot_ids db1 db2 db3)" = "$before" ] || fail "--check has rebooted a host."
  expect "$leader" 'dpkg -s patched' 'Version: 1'
  count=$(wc -l <"$work/acknowledged")
  as_colleague section 'Patch the hosts'
  [ "$(changed_by 'Switch over')" = "[$leader]" ] || fail "The leader did not switch over."
  kill "$writer"
  order=$(changed_by Reboot)
  [ "$order" = "[$(other_than "$leader")][witness][$leader]" ] || fail "The leader was $leader, and the order $order."
  [ "$(boot_ids db1 db2 db3 | grep -cvxF "$before")" = 3 ] || fail "Not every host was rebooted."
  for host in db1 db2 db3; do expect "$host" 'dpkg -s patched' 'Version: 2'; done
  for host in db1 db2; do expect "$host" 'dpkg -s postgresql-17-timescaledb' 'Version: 2.19.3'; done
  query 'select value from readings' >"$work/rows"
  [ "$(wc -l <"$work/acknowledged")" -gt $((count + 10)) ] || fail "The client has committed nothing."
  if grep -vxFf "$work/rows" "$work/acknowledged"; then fail "These commits are lost."; fi
  say "  all $(wc -l <"$work/acknowledged") acknowledged commits are there"
}

# Kills the playbook and its children as soon as the command succeeds.
interrupt_deploy() { # COMMAND…
  local group
  (cd "$HOME" && exec setsid timeout 900 bash -c "$(playbook deploy)") </dev/null >"$work/printed" 2>&1 &
  group=$!
  until "$@" >/dev/null 2>&1; do
    kill -0 "$group" 2>/dev/null || fail "The playbook ended before \`$*\` held: $(last_output)"
    sleep 0.5
  done
  kill -TERM -- "-$group"
  wait "$group" || true
}

add_a_member_with_an_interruption() {
  section 'Share it through git' "$secrets_page"
  on_control "cp -r '$control/tamada-release' .; sed -i '/db2:/a\\    db3: {ansible_host: 10.0.0.4}' inventory.yml"
  refused 'With --limit, include' deploy --limit db3
  interrupt_deploy test -e "$work/db4/root/etc/tamada/tamada.yml"
  on_control "$(playbook deploy)"
}

pooler_works() {
  quietly app1 "PGUSER=app PGPASSWORD=$(cd "$control" && ansible-vault view app-password.vault) PGSSLMODE=verify-full \
    PGSSLROOTCERT=/etc/tamada/ca.crt psql -h localhost -p 6432 -c 'table readings' metrics"
}

# The second operator's copy of the directory lacks the first one's host.
add_hosts_in_turn() {
  as_colleague add_a_member_with_an_interruption
  on_control "sed -i '/hostssl metrics/a\\    - hostssl all tamada_pooler_app1 10.0.0.5/32 scram-sha-256' cluster.yml
    echo 'tamada_applications: {hosts: {app1: {ansible_host: 10.0.0.5, tamada_pooler_port: 6432}}}' >>inventory.yml
    $(playbook deploy); test \$(ls .tamada/main) = ca"
  quietly app1 'apt install postgresql-client-17; grep 10.0.0.4 /etc/tamada/router.yml'
  settle db1 2
  has_own_memory db4
  pooler_works
  expect db1 'tamadactl pooler list' app1
}

replace_a_lost_host() {
  quietly db4 'systemctl disable --now tamada; rm -r /etc/tamada /var/lib/postgresql/main'
  power_off db4
  refused UNREACHABLE deploy
  on_control "$(playbook deploy --limit "'!db3'")"
  boot db4
  quietly db4 'apt purge postgresql-17-timescaledb'
  refused 'db3 lacks the library timescaledb-2.19.3' deploy --limit db1,db3 -e "'{tamada_package_versions: {}}'"
  quietly db4 'apt purge postgresql-17-timescaledb'
  on_control "$(playbook deploy --limit db1,db3)"
  settle db1 2
  quietly db4 '! grep ^bootstrap: /etc/tamada/tamada.yml'
}

secrets_and_host_settings() {
  mkdir -p "$control/group_vars"
  cat >"$control/group_vars/all.yml" <<'EOF'
tamada_webhook: http://10.0.0.254:8065/hooks/never-shown
tamada_host_settings:
  vip:
    programs:
      address: 10.0.0.10
      claim: echo {{ inventory_hostname }} >/mnt/backup/owner
      check: grep -x {{ inventory_hostname }} /mnt/backup/owner
      environment: {CLOUD_TOKEN: never-shown}
EOF
  on_control "sed -i '/work_mem/a\\    shared_buffers: 64MB' cluster.yml; $(playbook deploy)"
  for host in db1 db2 db4; do [ "$(sql $host 'show shared_buffers')" = 64MB ] || fail "The file does not override $host's default."; done
  settle db1 2
  await "the leader has claimed the address" grep -x "$leader" "$work/backup/owner"
  refused vip.programs deploy -e "'{tamada_host_settings: {vip: {programs: {address: 10.0.0.10}}}}'"
  changes_nothing
}

remove_only_when_told() {
  local remove="-e '{tamada_remove: [db1, app1]}'"
  on_control "sed -i '/db1:/d; /app1:/d' inventory.yml; $(playbook deploy)"
  printed 'db1 is not in the inventory, and stays'
  did_not_change
  on_control "$(playbook deploy --check "$remove")"
  has_changed || fail "--check does not show the removal."
  settle db2 2
  on_control "$(playbook deploy "$remove")"
  settle db2 1
  quietly db2 'tamadactl pooler list >poolers; ! grep app1 poolers'
  on_control "$(playbook deploy "$remove")"
  did_not_change
}

no_secret_was_shown() {
  local secret secrets
  secrets=$(jq -er '.secrets[]' "$control/.tamada/main/ca/cluster.json" "$work/colleague/.tamada/main/ca/cluster.json")
  for secret in never-shown 'PRIVATE KEY' $secrets; do
    if grep -m 1 -F -- "$secret" "$work/all-output"; then fail "Ansible has printed a secret."; fi
  done
  for host in "${hosts[@]}"; do quietly "$host" 'test ! -e /run/tamada-install; ! { journalctl; cat /var/lib/postgresql/*/log/*; } | grep never-shown'; done
}

# Another cluster, on the host that is free now.
interrupt_a_first_run() {
  quietly app1 'tamada init uninstall'
  on_control "rm group_vars/all.yml; sed -i '/db2:/d; /witness:/d; s/10.0.0.4}/10.0.0.5}/; s/tamada_vips.*/tamada_cluster: other/
    /tamada_may_create/d' inventory.yml; sed -i 's/stanza: main/stanza: other/' cluster.yml"
  interrupt_deploy test -e "$control/.tamada/other/ca/cluster.json"
  interrupt_deploy on app1 'systemctl is-active tamada'
  on_control "$(playbook deploy); test \$(ls .tamada/other) = ca"
  expect app1 'tamadactl backups' 'restored on'
}

with_ansible() {
  local step host
  # The disk of the machine that runs the test is not the cluster's fault.
  mkdir -p "$work/control/group_vars"
  say 'tamada_doctor_ignore: [disk-space-low, disk-inodes-low]' |
    tee "$work/control/group_vars"/tamada_{databases,witnesses}.yml >/dev/null
  for step in ${ANSIBLE_STEPS:-fresh_hosts check_before_the_first_run deploy_in_one_command lose_the_extensions_library \
    edit_the_file never_a_second_cluster mistaken_addresses lose_ssh_while_patching keep_an_unlogged_table_from_patch \
    patch_under_writes add_hosts_in_turn rebuild_the_directory recover_from_a_theft replace_a_lost_host \
    secrets_and_host_settings remove_only_when_told no_secret_was_shown interrupt_a_first_run}; do
    say "[$SECONDS s]   ${step//_/ }"
    "$step"
  done
}
