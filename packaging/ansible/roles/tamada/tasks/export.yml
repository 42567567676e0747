---
- name: Read the dynamic configuration
  ansible.builtin.command: tamadactl export --strict
  check_mode: false
  changed_when: false
  no_log: true
  register: tamada_export
