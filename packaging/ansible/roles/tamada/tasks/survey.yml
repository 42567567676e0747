---
# Changes nothing, and ends the play on any disagreement.
- name: Read the inventory
  ansible.builtin.import_tasks: inventory.yml

- name: Gather facts
  ansible.builtin.setup:
    gather_subset: ['!all', network]

- name: Read what is installed
  ansible.builtin.find:
    paths: /etc
    depth: 2
    recurse: true
    get_checksum: true
    patterns: [ca.crt, host.crt, tamada.yml, witness.yml, router.yml, pgbouncer.ini]
  register: tamada_etc

- name: Read the installed CA certificate
  ansible.builtin.slurp:
    src: /etc/tamada/ca.crt
  register: tamada_authority
  when: "'/etc/tamada/ca.crt' in tamada_checksums"

- name: Read the cluster's directory, with the program tamada on the control machine
  ansible.builtin.command:
    argv: [tamada, init, show, '{{ tamada_path }}', --strict, --format=json]
  delegate_to: localhost
  vars: {ansible_become: false}
  check_mode: false
  changed_when: false
  failed_when: tamada_show.rc != (0 if tamada_has_record else 1)
  register: tamada_show

- name: Note whether this host is installed
  ansible.builtin.set_fact:
    tamada_installed_host: "{{ inventory_hostname if tamada_is_installed else '' }}"

- name: List the installed hosts
  ansible.builtin.set_fact:
    tamada_installed: "{{ ansible_play_hosts | map('extract', hostvars, 'tamada_installed_host') | select }}"

- name: List the running members, whose names are not free
  ansible.builtin.command: tamadactl list --strict --format=json
  check_mode: false
  changed_when: false
  failed_when: false
  register: tamada_running
  when: tamada_uninstalled | length > 0 and tamada_host in tamada_installed_databases[:1]

- name: Check that they agree
  ansible.builtin.fail:
    msg: '{{ tamada_refusal }}'
  when: tamada_refusal != ''
  any_errors_fatal: true
  vars:
    tamada_refusal: "{{ (lookup('ansible.builtin.template', 'refusal.j2') or '').split() | join(' ') }}"

- name: Name the new hosts
  ansible.builtin.debug:
    msg: >-
      Install {{ tamada_host.name }} at {{ tamada_host.address }} as {{ tamada_host.kind }} host of the
      {{ 'cluster' if tamada_installed_databases else 'new cluster' }} {{ tamada_cluster }}.
      {{ '' if tamada_installed_databases else 'Its database will be empty, unless you have run `tamada init --restore` or `--adopt`.' }}
  changed_when: true
  when: not tamada_is_installed
