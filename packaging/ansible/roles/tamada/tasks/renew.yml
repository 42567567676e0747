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

    # A host that has missed a step would be cut off if the others took this one. A theft has only one step.
    - name: Try it on a copy of the installed files
      ansible.builtin.shell: >-
        cp -a /etc/tamada /run/tamada-install/trial &&
        tamada init install --config-dir /run/tamada-install/trial /run/tamada-install
      changed_when: false
      failed_when: false
      register: tamada_trial
      when: tamada_host in tamada_nodes and (tamada_path ~ '/ca/stolen.crt') is not file

    - name: Stop unless every host accepts it
      ansible.builtin.fail:
        msg: >-
          {{ tamada_trial.stderr_lines[0] | replace('/run/tamada-install/trial', '/etc/tamada') }}. No host was changed.
          A change of the CA takes the steps -e tamada_renew=trust, certificates and retire, in this order.
      when: tamada_trial.rc | default(0) != 0

    - name: Install it
      ansible.builtin.command: tamada init install --start --skip-network-checks /run/tamada-install
      changed_when: true
      when: tamada_copied is not skipped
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
