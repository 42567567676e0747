---
# The control machine's copy of the passphrase is the operator's own.
# An earlier release has neither the finding nor the command.
- name: Ask doctor whether the passphrase is confirmed
  ansible.builtin.command: tamadactl doctor
  changed_when: false
  failed_when: false
  register: tamada_findings

- name: Supply the control machine's copy
  ansible.builtin.include_tasks: ctl.yml
  vars:
    tamada_arguments: [backups, passphrase]
    tamada_input: "{{ lookup('ansible.builtin.file', tamada_path ~ '/ca/backup-passphrase') }}"
  # After a theft, the stored passphrase still has the former key.
  when: tamada_findings.stdout is search('passphrase-unconfirmed|secret[ \n]+passphrase')
