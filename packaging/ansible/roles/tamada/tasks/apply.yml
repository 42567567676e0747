---
- name: Apply tamada_file
  ansible.builtin.import_tasks: ctl.yml
  vars:
    tamada_arguments: >-
      {{ ['apply', '-'] + (['--check'] if ansible_check_mode else []) + (['--restart'] if tamada_restart | bool else [])
         + (['--prune'] if tamada_prune | bool else []) }}
    tamada_input: "{{ lookup('ansible.builtin.file', tamada_file) }}"
