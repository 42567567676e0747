---
# Fails unless the cluster can do without any one host.
# An earlier release refuses a code that it does not know, and then prints no findings.
- name: Ask whether doctor knows the warnings about leaks
  ansible.builtin.command: tamadactl doctor --ignore=backups-unencrypted
  check_mode: false
  changed_when: false
  failed_when: false
  register: tamada_findings_known

- name: Check that doctor has no warning
  ansible.builtin.command:
    # The reboot applies a pending restart, and needs no backups. Who can read the data has no bearing on the loss of a host.
    argv: >-
      {{ tamada_doctor + ['--strict', '--ignore=restart-pending', '--ignore=backups-not-configured']
         + (['--ignore=backups-unencrypted', '--ignore=passphrase-unconfirmed', '--ignore=rest-api-public',
             '--ignore=hba-admits-other-network'] if tamada_findings_known.stdout else []) }}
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
