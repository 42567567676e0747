---
# Runs tamadactl with tamada_arguments and tamada_input. Ansible would log the input, so only the reply is shown.
- name: Run tamadactl {{ tamada_arguments[0] ~ (' (a rolling restart is silent until it ends)' if '--restart' in tamada_arguments else '') }}
  ansible.builtin.command:
    argv: "{{ ['tamadactl'] + tamada_arguments + ['--strict', '--format=json'] }}"
    stdin: '{{ tamada_input | default(omit) }}'
  check_mode: "{{ ansible_check_mode and '--check' not in tamada_arguments }}"
  no_log: true
  changed_when: false
  failed_when: false
  register: tamada_ctl

- name: Show the result of tamadactl {{ tamada_arguments[0] }}
  ansible.builtin.debug:
    msg: >-
      {{ (tamada_reply.diff | default('') if ansible_diff_mode else '').splitlines() + tamada_reply.messages | default([])
         + (tamada_reply.error | default('', true) | replace('standard input', tamada_file)).splitlines() }}
  vars:
    tamada_reply: >-
      {{ tamada_ctl.stdout | from_json if tamada_ctl.stdout | default('') is match('{') else
         dict(changed=false, error=tamada_ctl.stderr | default('') or tamada_ctl.msg) }}
  changed_when: tamada_reply.changed
  failed_when: tamada_ctl.rc | default(1) not in ([0, 3] if '--check' in tamada_arguments else [0])
  when: tamada_ctl is not skipped
