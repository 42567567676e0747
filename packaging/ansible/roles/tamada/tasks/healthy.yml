---
# Fails unless the cluster can do without any one host.
- name: Check that doctor has no warning
  ansible.builtin.command:
    # The reboot applies a pending restart.
    argv: "{{ tamada_doctor + ['--strict', '--ignore=restart-pending'] }}"
  check_mode: false
  changed_when: false
  register: tamada_findings
  until: tamada_findings.rc == 0
  retries: '{{ tamada_attempts | default(tamada_retries) }}'
  delay: '{{ tamada_delay }}'

- name: Check that every replica streams
  ansible.builtin.import_tasks: members.yml
  vars:
    tamada_awaited: "{{ tamada_hosts | selectattr('kind', 'eq', 'database') }}"
