---
- name: Remove {{ tamada_leaving.name }}
  ansible.builtin.debug:
    msg: Remove {{ tamada_leaving.name }} from the cluster. Its files and its data stay on that host.
  changed_when: true

- name: Take it out of the cluster
  ansible.builtin.include_tasks: ctl.yml
  vars:
    tamada_arguments: >-
      {{ (['pooler', 'remove'] if tamada_leaving.kind == 'pooler' else ['member', 'remove', '--force'])
         + [tamada_cluster, tamada_leaving.name] }}
  when: tamada_leaving.kind != 'application'

- name: Take it out of the cluster's directory
  ansible.builtin.command:
    argv: [tamada, init, forget, --strict, '{{ tamada_path }}', '{{ tamada_leaving.name }}']
  delegate_to: localhost
  vars: {ansible_become: false}
  changed_when: true
