---
- name: Read the dynamic configuration
  ansible.builtin.import_tasks: export.yml

# The first keys are tried with the repository. Later, only `apply` changes that.
- name: Store the keys
  ansible.builtin.include_tasks: ctl.yml
  vars:
    tamada_arguments: >-
      {{ ['backups', 'setup', '--force', '--s3-key', tamada_s3_key]
         + ([] if tamada_has_repository else
            ['--repo', tamada_declared.repository] + ([] if tamada_declared.encrypted | default(true) else ['--no-encrypt'])) }}
    tamada_declared: "{{ (lookup('ansible.builtin.file', tamada_file) | from_yaml).backup }}"
    tamada_input: '{{ tamada_s3_key_secret }}'
