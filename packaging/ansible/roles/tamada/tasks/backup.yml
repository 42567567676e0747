---
- name: Wait for the first backup (`tamadactl backups` shows the progress)
  ansible.builtin.command: tamadactl backups --format=json
  changed_when: false
  register: tamada_backups
  # The exit code is 1 if any further repository cannot be read, which `doctor` reports.
  failed_when: tamada_backups.stdout is not match('{')
  until: tamada_backups.stdout is match('{') and (tamada_backups.stdout | from_json).backups | length > 0
  retries: '{{ tamada_retries }}'
  delay: '{{ tamada_delay }}'

- name: Restore it into a temporary copy
  ansible.builtin.include_tasks: ctl.yml
  vars:
    tamada_arguments: [backups, verify]
  when: not (tamada_backups.stdout | from_json).tasks.verify.last_success | default(none)
