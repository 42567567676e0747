---
- name: Compare the inventory, the hosts and the cluster's directory
  ansible.builtin.import_tasks: survey.yml

# All hosts take the same files, because Ansible runs them in the order in which any host first names them.
- name: Install and start what is missing
  ansible.builtin.include_tasks:
    file: '{{ tamada_step }}.yml'
    apply: {when: tamada_can_run or tamada_step == 'announce'}
  loop: "{{ (['announce'] if tamada_uninstalled else []) + ['packages', 'install', 'services'] | select('in', tamada_steps) | list }}"
  loop_control: {loop_var: tamada_step}
  vars:
    tamada_steps: "{{ ansible_play_hosts | map('extract', hostvars, 'tamada_lacks') | flatten }}"

- name: Configure the cluster
  ansible.builtin.include_tasks: cluster.yml
  when: inventory_hostname == tamada_ctl_host and tamada_can_run
