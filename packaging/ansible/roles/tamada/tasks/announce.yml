---
- name: Name the new hosts
  ansible.builtin.debug:
    msg: >-
      Install {{ tamada_host.name }} at {{ tamada_host.address }} as {{ tamada_host.kind }} host of the
      {{ 'cluster' if tamada_installed_databases else 'new cluster' }} {{ tamada_cluster }}.
      {{ 'Its database will be empty.' if tamada_host.kind == 'database' and not tamada_installed_databases and tamada_is_empty else '' }}
  vars:
    tamada_generated: '{{ tamada_source }}/tamada.yml'
    tamada_is_empty: >-
      {{ tamada_init_options | select('match', '--restore') | list | length == 0 if tamada_generated is not file else
         lookup('ansible.builtin.file', tamada_generated) is search('(?m)^bootstrap:')
         and lookup('ansible.builtin.file', tamada_generated) is not search('begins with a restore') }}
  changed_when: true
  when: not tamada_is_installed
