---
# Ends with a healthy cluster whose leader is another host.
- name: Check the cluster
  ansible.builtin.import_tasks: healthy.yml
  vars: {tamada_attempts: 3}

# The leader is upgraded last, so it may run an older release. One whose help lacks the option either has no check,
# or makes it by default.
- name: Look for the option --if-harmless
  ansible.builtin.command:
    argv: [tamadactl, switchover, --help]
  changed_when: false
  check_mode: false
  register: tamada_help

- name: Switch over
  ansible.builtin.command:
    argv: "{{ ['tamadactl', 'switchover', tamada_cluster, '--leader', tamada_host.name] + tamada_options }}"
  vars:
    tamada_options: >-
      {{ ['--force', '--strict'] + (['--if-harmless'] if '--if-harmless' in tamada_help.stdout else [])
         + (tamada_accept_options if '--accept' in tamada_help.stdout else []) }}
  changed_when: true
  register: tamada_switchover
  when: tamada_host.name == tamada_leader

- name: Wait until this host follows the new leader
  ansible.builtin.include_tasks: healthy.yml
  when: tamada_switchover is not skipped

- name: Stop if this host is still the leader
  ansible.builtin.fail:
    msg: '{{ tamada_host.name }} is the leader again after the switchover; see `tamadactl events`.'
  when: tamada_host.name == tamada_leader and not ansible_check_mode
