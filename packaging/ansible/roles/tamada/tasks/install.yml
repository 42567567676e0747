---
- name: Remove the copy that an interrupted run has left
  ansible.builtin.file:
    path: /run/tamada-install
    state: absent

- name: Update the cluster's directory
  ansible.builtin.import_tasks: record.yml
  when: tamada_needs_directory

- name: Write the directories on the control machine
  when: inventory_hostname == tamada_ctl_host and tamada_needs_directory
  delegate_to: localhost
  any_errors_fatal: true
  vars:
    ansible_become: false
    tamada_init: "{{ ['--strict', '--format=json', tamada_path] }}"
  block:
    - name: Create the cluster's CA and passwords
      ansible.builtin.command:
        argv: >-
          {{ ['tamada', 'init', '--strict', '--name', tamada_cluster, '--output', tamada_path] + tamada_init_options
             + tamada_nodes | map(attribute='arguments') | flatten + tamada_vips | map('regex_replace', '^', '--vip=') | list }}
        creates: '{{ tamada_path }}/ca/cluster.json'
      register: tamada_created

    # A directory that exists is from an interrupted run.
    - name: Write the directories of further hosts
      ansible.builtin.command:
        argv: '{{ tamada_writing }}'
      loop: '{{ tamada_uninstalled }}'
      loop_control: {label: '{{ item.name }}'}
      when: >-
        item not in tamada_nodes or tamada_show.rc == 0 and ((tamada_path ~ '/' ~ item.name) is not directory
        or dict(name=item.name, address=item.address, kind=item.kind) not in tamada_record.hosts)
      register: tamada_written
      changed_when: tamada_written.rc == 0 and (tamada_written.stdout | from_json).changed

- name: Install the host's directory
  when: not tamada_is_installed
  vars:
    tamada_install: "{{ ['tamada', 'init', 'install', '--strict', '/run/tamada-install'] + tamada_install_options }}"
  block:
    - name: Copy the host's directory
      ansible.builtin.copy:
        src: '{{ tamada_source }}/'
        dest: /run/tamada-install/
        mode: '0600'
        directory_mode: '0700'
      diff: false

    # These come first, so that a wrong virtual IP or port is refused before any host is installed.
    - name: Install a database host
      ansible.builtin.command:
        argv: "{{ tamada_install + ['--bin-dir', tamada_bin_dir] }}"
        creates: /etc/tamada/tamada.yml
      register: tamada_report
      when: tamada_host.kind == 'database'

    - name: Install a witness or an application host
      ansible.builtin.command:
        argv: '{{ tamada_install }}'
        creates: /etc/tamada/{{ tamada_kinds[tamada_host.kind].file }}
      register: tamada_other_report
      when: tamada_host.kind != 'database'
  always:
    - name: Remove the copy
      ansible.builtin.file:
        path: /run/tamada-install
        state: absent

- name: Show the warnings and further steps of tamada init
  ansible.builtin.debug:
    msg: '{{ tamada_notes }}'
  vars:
    tamada_notes: >-
      {{ (tamada_created.stdout_lines | default([]) + tamada_report.stdout_lines | default([])
          + tamada_other_report.stdout_lines | default([])
          + tamada_written.results | default([]) | selectattr('stdout', 'defined') | map(attribute='stdout') | map('from_json')
          | map(attribute='messages') | flatten) | select('match', '(?i)warning|note|hint|first run|then, for') }}
  when: tamada_notes | length > 0
