---
# Runs on one database host.
- name: Wait for the members
  ansible.builtin.import_tasks: members.yml
  vars:
    tamada_awaited: '{{ [] if ansible_check_mode else tamada_databases_in_play }}'
    tamada_attempts: '{{ 3 if ansible_check_mode else tamada_retries }}'

# A host that replaces another at a new address gets its vote after a minute.
- name: Wait for the witnesses and the replaced voters
  ansible.builtin.command: tamadactl store status --format=json
  changed_when: false
  register: tamada_store
  vars:
    tamada_awaited: >-
      {{ tamada_in_play | selectattr('kind', 'eq', 'witness') | map(attribute='name') | list
         + tamada_uninstalled | map(attribute='name') | select('in', tamada_seen_nodes) | list }}
    tamada_named: "{{ tamada_store.stdout | default('[]', true) | from_json | selectattr('Name', 'defined') }}"
    tamada_joined: >-
      {{ tamada_named | selectattr('Role', 'eq', 'Leader') | list
         + tamada_named | selectattr('Heard', 'defined') | selectattr('Heard', 'number') | selectattr('Heard', 'lt', 3) | list }}
  until: tamada_awaited is subset(tamada_joined | map(attribute='Name') | list)
  retries: '{{ tamada_retries }}'
  delay: '{{ tamada_delay }}'
  when: tamada_awaited | length > 0 and not ansible_check_mode

# Only the files that have something to do, so that a run without a change stays short.
- name: Bring the cluster up to date
  ansible.builtin.include_tasks: '{{ tamada_step }}.yml'
  loop: >-
    {{ ['directories' if tamada_in_play | map(attribute='name') | map('regex_replace', '^', tamada_path ~ '/') | select('directory') | list else '',
        'absent' if tamada_remove or tamada_in_cluster | reject('in', tamada_names) | list else '',
        'webhook' if tamada_webhook else '',
        's3' if tamada_s3_key else '',
        'apply' if tamada_file else '',
        'passphrase' if (tamada_path ~ '/ca/backup-passphrase') is file and not ansible_check_mode else '',
        'poolers' if 'pooler' in tamada_in_play | map(attribute='kind') else ''] | select }}
  loop_control: {loop_var: tamada_step}

- name: Read the dynamic configuration
  ansible.builtin.import_tasks: export.yml

# Without a restart, archiving may not have begun.
- name: Verify the first backup
  ansible.builtin.import_tasks: backup.yml
  when: tamada_has_repository and tamada_restart | bool and not ansible_check_mode

- name: Check the cluster
  ansible.builtin.command:
    argv: '{{ tamada_doctor }}'
  check_mode: false
  changed_when: false
  failed_when: false
  register: tamada_findings
  until: tamada_findings.rc == 0 or tamada_findings.attempts | default(0) >= 4
  retries: 5
  delay: '{{ tamada_delay }}'

# The full list of passed checks would push the result of `apply` off the screen.
- name: Show what doctor has found
  ansible.builtin.debug:
    msg: >-
      {{ tamada_findings.stdout_lines | select | reject('match', 'ok (?! *backups:)') | list + tamada_findings.stderr_lines
         + ([] if tamada_file else ['No file was applied, because tamada_file is not set.']) }}
  failed_when: tamada_findings.rc > 1 or tamada_findings.stdout == ''

- name: Check that the hosts can run the databases
  ansible.builtin.include_tasks: equivalent.yml
  when: tamada_new | length > 0 and not ansible_check_mode or tamada_findings.stdout is search(tamada_lack_codes | join('|'))
