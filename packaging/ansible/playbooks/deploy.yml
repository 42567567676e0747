---
- name: Check the inventory
  ansible.builtin.import_playbook: require_hosts.yml

- name: Deploy the cluster
  hosts: ~^tamada_(databases|witnesses|applications)$
  become: true
  gather_facts: false
  any_errors_fatal: true
  roles:
    - tamada.cluster.tamada
