# shellcheck shell=bash disable=SC2016,SC2154
# A cluster with an application host and a pooler is deployed by a release's collection, and upgraded by this one, with
# the release's inventory and directory of secrets. containers.sh gets the release's packages, and NEW_DIST names ours.

# The variables are those of 0.4.0, which give the pooler port 5432 in later releases too.
describe_for_the_release() {
  printf '%s\n' '[defaults]' 'inventory = inventory.yml' >"$control/ansible.cfg"
  cat >"$control/inventory.yml" <<EOF
all:
  vars:
    ansible_user: admin
    ansible_python_interpreter: /usr/bin/python3
    ansible_pipelining: true
    tamada_package: $(realpath "$dist"/tamada_*.deb)
    tamada_file: '{{ inventory_dir }}/cluster.yml'
    tamada_vips: [10.0.0.10/24]
    tamada_doctor_ignore: [disk-space-low, disk-inodes-low]
tamada_databases:
  hosts:
    db1: {ansible_host: 10.0.0.1}
    db2: {ansible_host: 10.0.0.2}
tamada_witnesses: {hosts: {witness: {ansible_host: 10.0.0.3}}}
tamada_applications: {hosts: {app1: {ansible_host: 10.0.0.5, tamada_pooler: true}}}
EOF
  cat >"$control/cluster.yml" <<'EOF'
postgresql:
  pg_hba:
    - hostssl postgres app 10.0.0.0/24 scram-sha-256
    - hostssl all tamada_pooler_app1 10.0.0.5/32 scram-sha-256
backup:
  repository: /mnt/backup
EOF
}

on_the_application_host() { # PORT SQL
  on app1 "PGPASSWORD=secret PGSSLMODE=verify-full PGSSLROOTCERT=/etc/tamada/ca.crt \
    timeout 60 psql -h localhost -p $1 -U app -qAtc '$2' postgres"
}

deploy_the_release() {
  describe_for_the_release
  on_control "ansible-galaxy collection install $dist/ansible-*.tar.gz; $(playbook deploy)"
  settle db1 1
  sql "$leader" "create user app password 'secret'; create table writes (id int); grant all on writes to app" >/dev/null
  quietly app1 'apt install postgresql-client-17'
  await "the pooler admits the application" on_the_application_host 5432 'table writes'
}

write_through_the_pooler() {
  local id
  for ((id = 1; ; id++)); do
    if on_the_application_host 5432 "insert into writes values ($id)"; then say $id; else say "Write $id failed." >&2; fi
    sleep 0.2
  done
}

has_committed_more() { [ "$(wc -l <"$work/acknowledged")" -gt "$1" ]; } # COUNT

has_every_write() { # PORT
  on_the_application_host "$1" 'table writes' >"$work/rows" && ! grep -vxFf "$work/rows" "$work/acknowledged"
}

runs_our_binary() { # HOST UNIT
  on "$1" "cat /proc/$(agent "$1" "$2")/exe" | cmp -s - "$work/unpacked/usr/bin/tamada" || fail "$2 on $1 was not upgraded."
}

# Unpacks our package for the control machine, and packs it with a higher version. Until the version is raised, ours is
# the last release's, and the role would install nothing.
repack_as_newer() { # FILE
  rm -r "$work/unpacked"
  dpkg-deb --raw-extract "$NEW_DIST"/tamada_*.deb "$work/unpacked"
  sed -i 's/^Version: .*/&+next/' "$work/unpacked/DEBIAN/control"
  dpkg-deb --root-owner-group -Znone --build "$work/unpacked" "$1" >/dev/null
}

# The release's router and pooler keep running, and hide the switchover from an old agent to a new one.
upgrade_the_members() {
  local writer host count
  repack_as_newer "$control/tamada_next.deb"
  write_through_the_pooler >"$work/acknowledged" 2>"$work/errors" &
  writer=$!
  on_control "ansible-galaxy collection install --force $NEW_DIST/ansible-*.tar.gz
    sed -i 's|tamada_package: .*|tamada_package: $control/tamada_next.deb|' inventory.yml
    $(playbook deploy); $(playbook patch)"
  for host in db1 db2 db3; do await "$host has booted" has_booted "$host"; done
  [ -n "$(changed_by 'Switch over')" ] || fail "The leader did not switch over."
  count=$(wc -l <"$work/acknowledged")
  await "the application still commits" has_committed_more "$count"
  kill "$writer"
  [ ! -s "$work/errors" ] || fail "The application has seen errors: $(<"$work/errors")"
  has_every_write 5432 || fail "These commits are lost."
  for host in db1 db2; do runs_our_binary "$host" tamada; done
  runs_our_binary db3 tamada-witness
}

upgrade_the_application_host() {
  quietly app1 'systemctl restart tamada-router tamada-pgbouncer'
  runs_our_binary app1 tamada-router
  await "the new router serves the old pooler" has_every_write 5432
  changes_nothing
}

# The changelog's step.
move_the_pooler() {
  expect db1 'tamadactl doctor' pooler-on-default-port
  quietly app1 'tamada init uninstall'
  on_control "sed -i 's/tamada_pooler: true/tamada_pooler_port: 6432/' inventory.yml; $(playbook deploy)"
  await "the pooler has its own port" has_every_write 6432
}

# The changelog's step.
make_the_api_private() {
  expect db1 'tamadactl doctor' rest-api-public
  on_control "echo 'private_api: true' >>cluster.yml; $(playbook deploy)"
}

add_a_member_from_the_old_directory() {
  on_control "sed -i '/db2:/a\\    db3: {ansible_host: 10.0.0.4}' inventory.yml; $(playbook deploy)"
  settle db1 2
  healthy db1
}

lose_the_leader() {
  power_off "${leader/db3/db4}"
  await "the application writes again" on_the_application_host 6432 'insert into writes values (0)'
  has_every_write 6432 || fail "These commits are lost."
}

upgrade_with_ansible() {
  local step
  for step in fresh_hosts deploy_the_release upgrade_the_members make_the_api_private \
    upgrade_the_application_host move_the_pooler \
    add_a_member_from_the_old_directory lose_the_leader; do
    say "[$SECONDS s]   ${step//_/ }"
    "$step"
  done
}
