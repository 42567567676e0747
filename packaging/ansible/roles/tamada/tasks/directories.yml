---
# A cluster's first directories would create an empty database after the loss of all hosts. One that the operator has
# written for an installed host stays.
- name: Delete the installed directories from the control machine
  ansible.builtin.file:
    path: '{{ tamada_path }}/{{ item.name }}'
    state: absent
  delegate_to: localhost
  vars:
    ansible_become: false
    tamada_certificate: '{{ tamada_path }}/{{ item.name }}/host.crt'
    tamada_generated: '{{ tamada_path }}/{{ item.name }}/tamada.yml'
  diff: false
  loop: '{{ tamada_in_play }}'
  loop_control: {label: '{{ item.name }}'}
  when: >-
    item in tamada_uninstalled
    or tamada_generated is file and lookup('ansible.builtin.file', tamada_generated) is search('(?m)^bootstrap:')
    and lookup('ansible.builtin.file', tamada_generated) is not search('begins with a restore|  join: ')
    or tamada_certificate is file and
    lookup('ansible.builtin.file', tamada_certificate, rstrip=false) | checksum == hostvars[item.host].tamada_found.certificate | default('')
