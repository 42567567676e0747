---
# Sets tamada_found.
- name: Read what is installed
  ansible.builtin.command:
    argv: "{{ ['sh', '-s', tamada_package_on_host] + tamada_other_packages }}"
    stdin: "{{ lookup('ansible.builtin.file', 'survey.sh') }}"
  check_mode: false
  changed_when: false
  register: tamada_survey

- name: Note what is installed
  ansible.builtin.set_fact:
    tamada_found: '{{ tamada_survey.stdout | from_yaml }}'
    tamada_installed_host: "{{ inventory_hostname if tamada_kinds[tamada_host.kind].file in (tamada_survey.stdout | from_yaml).files else '' }}"
    tamada_lacks: "{{ (lookup('ansible.builtin.template', 'lacks.j2') or '').split() }}"
