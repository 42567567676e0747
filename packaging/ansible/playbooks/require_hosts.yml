---
# Ansible reports success for a play that matches no host.
- name: Check the inventory
  hosts: localhost
  gather_facts: false
  tasks:
    - name: Stop without a database host
      ansible.builtin.fail:
        msg: The inventory has no host in the group tamada_databases. Check the option -i, and the group's name.
      when: groups.tamada_databases | default([]) | length == 0
