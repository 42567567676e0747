---
- name: Check the inventory
  ansible.builtin.import_playbook: require_hosts.yml

- name: Check the cluster, and find its leader
  hosts: ~^tamada_(databases|witnesses)$
  become: true
  gather_subset: [min]
  any_errors_fatal: true
  tasks:
    - name: Put the hosts in order
      ansible.builtin.import_role:
        name: tamada.cluster.tamada
        tasks_from: patch_order

- name: Patch one host at a time, the leader last
  # A group from `group_by` has its hosts in the order in which they answered.
  hosts: >-
    {{ (groups.tamada_databases | default([]) + groups.tamada_witnesses | default([]))
       | select('in', groups.tamada_patch_first | default([])) | list
       + groups.tamada_patch_last | default([]) or '!all' }}
  become: true
  gather_facts: false
  # A failed batch ends the playbook. With `true`, Ansible counts an unreachable host twice, and goes on to the next.
  any_errors_fatal: false
  serial: 1
  tasks:
    - name: Patch and reboot
      ansible.builtin.import_role:
        name: tamada.cluster.tamada
        tasks_from: patch
