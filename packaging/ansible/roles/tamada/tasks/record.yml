---
# Brings the list of hosts in the cluster's directory up to date, so that a colleague's older copy serves as well.
- name: Update the list of hosts on the control machine
  delegate_to: localhost
  any_errors_fatal: true
  when: inventory_hostname == tamada_ctl_host and tamada_installed_databases | length > 0
  vars:
    ansible_become: false
    tamada_init: "{{ ['--strict', '--format=json', tamada_path] }}"
  block:
    - name: Forget the hosts that have left the cluster
      ansible.builtin.command:
        argv: "{{ ['tamada', 'init', 'forget'] + tamada_init + tamada_outdated }}"
      changed_when: true
      when: tamada_outdated | length > 0

    # Only `add` and `replace` record a host, and they also write its directory.
    - name: Record the hosts that others have installed
      ansible.builtin.command:
        argv: "{{ tamada_writing }}"
      loop: '{{ tamada_unrecorded }}'
      loop_control: {label: '{{ item.name }}'}
      changed_when: true

    - name: Delete their directories
      ansible.builtin.file:
        path: '{{ tamada_path }}/{{ item.name }}'
        state: absent
      diff: false
      loop: '{{ tamada_unrecorded }}'
      loop_control: {label: '{{ item.name }}'}
