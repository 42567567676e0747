---
# Changes nothing, and ends the play on any disagreement.
- name: Read the inventory
  ansible.builtin.import_tasks: inventory.yml

- name: Gather facts
  ansible.builtin.setup:
    gather_subset: ['!all', network]

- name: Survey the host
  ansible.builtin.import_tasks: host.yml

- name: Read the cluster's directory, if the control machine has it
  ansible.builtin.command:
    argv: [tamada, init, show, '{{ tamada_path }}', --strict, --format=json]
  delegate_to: localhost
  run_once: true  # noqa: run-once
  vars: {ansible_become: false}
  check_mode: false
  changed_when: false
  failed_when: tamada_needs_directory and tamada_show.rc != (0 if tamada_has_record else 1)
  register: tamada_show

# An older tamadactl lacks the option, and exits with 2.
- name: Read tamada_file
  ansible.builtin.command:
    argv: [tamada, ctl, apply, '-', --syntax-only]
    stdin: "{{ lookup('ansible.builtin.file', tamada_file) }}"
  delegate_to: "{{ tamada_installed_databases[0].host if tamada_installed_databases else 'localhost' }}"
  run_once: true  # noqa: run-once
  vars: {ansible_become: false}
  no_log: true
  check_mode: false
  changed_when: false
  failed_when: false
  register: tamada_syntax
  when: tamada_file is abs and tamada_file is file

- name: Check that they agree
  ansible.builtin.fail:
    msg: '{{ tamada_refusal }}'
  when: tamada_refusal != ''
  any_errors_fatal: true
  vars:
    tamada_refusal: "{{ (lookup('ansible.builtin.template', 'refusal.j2') or '').split() | join(' ') }}"
