---
- name: Read the inventory
  ansible.builtin.import_tasks: inventory.yml

- name: Check that this machine has the name that the inventory gives it
  ansible.builtin.command:
    argv:
      - grep
      - -E
      - "^name: *['\"]?{{ tamada_host.name }}['\"]?( |$)"
      - /etc/tamada/{{ tamada_kinds[tamada_host.kind].file }}
  check_mode: false
  changed_when: false

- name: Check the cluster
  ansible.builtin.import_tasks: healthy.yml
  vars: {tamada_attempts: 3}

- name: Read the dynamic configuration
  ansible.builtin.import_tasks: export.yml

- name: Stop if the agents would undo a switchover
  ansible.builtin.fail:
    msg: Remove preferred_leader while you patch, with `tamadactl edit-config -s preferred_leader=null`.
  when:
    - (tamada_export.stdout | from_yaml).preferred_leader | default('', true) != ''
    - (tamada_export.stdout | from_yaml).switchback_after | default(0) | string is search('[1-9]')

- name: Put the leader last
  ansible.builtin.group_by:
    key: tamada_patch_{{ 'last' if tamada_host.name == tamada_leader else 'first' }}
  changed_when: false
