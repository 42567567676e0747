---
- name: Remove {{ tamada_leaving }}
  ansible.builtin.debug:
    msg: Remove {{ tamada_leaving }} from the cluster. Its files and its data stay on that host.
  changed_when: true

- name: Take it out of the cluster
  ansible.builtin.include_tasks: ctl.yml
  vars:
    tamada_arguments: >-
      {{ (['pooler', 'remove'] if tamada_leaving in tamada_seen_poolers else ['member', 'remove', '--force'] + tamada_accept_options)
         + [tamada_cluster, tamada_leaving] }}
  when: tamada_leaving in tamada_in_cluster

- name: Take it out of the cluster's directory
  ansible.builtin.command:
    argv: [tamada, init, forget, --strict, '{{ tamada_path }}', '{{ tamada_leaving }}']
  delegate_to: localhost
  vars: {ansible_become: false}
  changed_when: true
  when: tamada_leaving in tamada_record.hosts | map(attribute='name')
