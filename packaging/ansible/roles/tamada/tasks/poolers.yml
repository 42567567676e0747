---
- name: Register the poolers
  ansible.builtin.include_tasks: ctl.yml
  vars:
    tamada_place: "{{ tamada_application.address | regex_replace('^([^[].*:.*|::.*)$', '[\\1]') }}"
    tamada_arguments: [pooler, add, '{{ tamada_application.name }}={{ tamada_place }}:{{ tamada_application.pooler_port }}']
  loop: "{{ tamada_in_play | selectattr('kind', 'eq', 'pooler') }}"
  loop_control: {loop_var: tamada_application}
