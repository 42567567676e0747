---
- name: Write the host's own settings
  when: tamada_host.kind == 'database' and tamada_host_settings | length > 0
  block:
    - name: Create the directory for drop-ins
      ansible.builtin.file:
        path: /etc/tamada/tamada.yml.d
        state: directory
        mode: '0755'

    - name: Write tamada_host_settings
      ansible.builtin.copy:
        content: "# Written by Ansible, from tamada_host_settings.\n{{ tamada_host_settings | to_json | from_json | to_nice_yaml(indent=2) }}"
        dest: /etc/tamada/tamada.yml.d/ansible.yml
        group: postgres
        mode: '0640'
        validate: >-
          sh -ec 'both=$(mktemp -d); trap "rm -r $both" EXIT; cp -rL /etc/tamada/tamada.yml /etc/tamada/tamada.yml.d $both;
          cp "$0" $both/tamada.yml.d/ansible.yml; tamada --validate-config --ignore-listen-port $both/tamada.yml' %s
      diff: false
      register: tamada_settings_written

- name: Remove former tamada_host_settings
  ansible.builtin.file:
    path: /etc/tamada/tamada.yml.d/ansible.yml
    state: absent
  register: tamada_settings_removed
  when: tamada_host.kind == 'database' and tamada_host_settings | length == 0

# A voter is ready only when a majority runs, so systemctl must not wait.
- name: Start or reload the services
  ansible.builtin.systemd_service:
    name: '{{ item }}'
    enabled: true
    state: "{{ 'reloaded' if tamada_settings_written is changed or tamada_settings_removed is changed else 'started' }}"
    no_block: '{{ tamada_host in tamada_nodes }}'
  loop: '{{ tamada_kinds[tamada_host.kind].units }}'
  register: tamada_services

# An earlier run may have ended between the write and the reload.
- name: Reload tamada_host_settings
  ansible.builtin.systemd_service:
    name: tamada
    state: reloaded
    no_block: true
  changed_when: false
  when: tamada_settings_written is not skipped and tamada_settings_written is not changed and tamada_services is not changed
