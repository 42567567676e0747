---
- name: Apply tamada_file
  ansible.builtin.import_tasks: ctl.yml
  vars:
    tamada_arguments: >-
      {{ ['apply', '-'] + (['--check'] if ansible_check_mode else []) + (['--prune'] if tamada_prune | bool else [])
         + (['--restart'] + tamada_accept_options if tamada_restart | bool else []) }}
    tamada_input: "{{ lookup('ansible.builtin.file', tamada_file) }}"
