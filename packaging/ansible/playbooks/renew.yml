---
- name: Check the inventory
  ansible.builtin.import_playbook: require_hosts.yml

- name: Renew the certificates, or take a step to a new CA
  hosts: ~^tamada_(databases|witnesses|applications)$
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Renew
      ansible.builtin.import_role:
        name: tamada.cluster.tamada
        tasks_from: renew
      vars: {tamada_is_renewal: true}
