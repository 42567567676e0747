---
- name: Compare the inventory, the hosts and the cluster's directory
  ansible.builtin.import_tasks: survey.yml

# In check mode, a new host may lack even the package lists.
- name: Install the packages
  ansible.builtin.import_tasks: packages.yml
  when: tamada_is_installed or not ansible_check_mode

- name: Remove the copy that an interrupted run has left
  ansible.builtin.file:
    path: /run/tamada-install
    state: absent

- name: Install the new hosts
  ansible.builtin.include_tasks: install.yml
  when: tamada_uninstalled | length > 0 and not ansible_check_mode

- name: Run the services
  ansible.builtin.import_tasks: services.yml
  when: tamada_is_installed or not ansible_check_mode

- name: Configure the cluster
  ansible.builtin.include_tasks: cluster.yml
  when: inventory_hostname == tamada_ctl_host and (tamada_is_installed or not ansible_check_mode)
