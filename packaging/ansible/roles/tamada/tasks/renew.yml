---
- name: Compare the inventory, the hosts and the cluster's directory
  ansible.builtin.import_tasks: survey.yml

- name: Update the cluster's directory
  ansible.builtin.import_tasks: record.yml

- name: Renew
  when: not ansible_check_mode
  vars:
    tamada_renewal: '{{ tamada_path }}/.renewal'
  block:
    - name: Remove what an interrupted run has left on the control machine
      ansible.builtin.file: &remove_renewal
        path: '{{ tamada_renewal }}'
        state: absent
      delegate_to: localhost
      run_once: true  # noqa: run-once
      vars: {ansible_become: false}
      diff: false

    - name: Write the hosts' directories
      ansible.builtin.command:
        argv: "{{ ['tamada', 'init', 'renew', tamada_path, '--output', tamada_renewal] + tamada_renewals[tamada_renew] }}"
      delegate_to: localhost
      run_once: true  # noqa: run-once
      vars: {ansible_become: false}
      changed_when: true

    - name: Remove what an interrupted run has left on the host
      ansible.builtin.file: &remove_copy
        path: /run/tamada-install
        state: absent

    # A router has no certificate, and so no directory unless the CA changes.
    - name: Copy the host's directory
      ansible.builtin.copy:
        src: '{{ tamada_renewal }}/{{ tamada_host.name }}/'
        dest: /run/tamada-install/
        mode: '0600'
        directory_mode: '0700'
      diff: false
      register: tamada_copied
      when: (tamada_renewal ~ '/' ~ tamada_host.name) is directory

    # These come first, because only they can tell that a step was skipped.
    - name: Install it on the database hosts and witnesses
      ansible.builtin.command: &install
        argv: [tamada, init, install, --start, --skip-network-checks, /run/tamada-install]
      changed_when: true
      when: tamada_host in tamada_nodes

    - name: Install it on the application hosts
      ansible.builtin.command: *install
      changed_when: true
      when: tamada_host not in tamada_nodes and tamada_copied is not skipped
  always:
    - name: Remove the copy on the host
      ansible.builtin.file: *remove_copy

    - name: Remove the directories on the control machine
      ansible.builtin.file: *remove_renewal
      delegate_to: localhost
      run_once: true  # noqa: run-once
      vars: {ansible_become: false}
      diff: false

- name: Wait for the members
  ansible.builtin.import_tasks: members.yml
  vars:
    tamada_awaited: '{{ tamada_databases_in_play }}'
  when: inventory_hostname == tamada_ctl_host
