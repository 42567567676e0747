---
tamada_kinds:
  database: {file: tamada.yml, units: [tamada]}
  witness: {file: witness.yml, units: [tamada-witness]}
  application: {file: router.yml, units: [tamada-router]}
  pooler: {file: pgbouncer.ini, units: [tamada-router, tamada-pgbouncer]}
tamada_path: '{{ tamada_directory | expanduser }}'
tamada_delay: 3
tamada_retries: '{{ tamada_timeout | int // tamada_delay }}'
tamada_doctor: "{{ ['tamadactl', 'doctor'] + tamada_doctor_ignore | map('regex_replace', '^', '--ignore=') | list }}"

# Parts of tamada_hosts, which inventory.yml sets. That list ignores --limit.
tamada_host: "{{ tamada_hosts | selectattr('host', 'eq', inventory_hostname) | first }}"
tamada_nodes: "{{ tamada_hosts | selectattr('kind', 'in', ['database', 'witness']) }}"
tamada_in_play: "{{ tamada_hosts | selectattr('host', 'in', ansible_play_hosts) }}"
tamada_databases_in_play: "{{ tamada_in_play | selectattr('kind', 'eq', 'database') }}"
tamada_uninstalled: "{{ tamada_in_play | rejectattr('host', 'in', tamada_installed) }}"
tamada_installed_databases: "{{ tamada_databases_in_play | selectattr('host', 'in', tamada_installed) }}"

# What survey.yml has found on this host, and in the cluster's directory.
tamada_checksums: "{{ tamada_etc.files | items2dict('path', 'checksum') }}"
tamada_is_installed: "{{ ('/etc/tamada/' ~ tamada_kinds[tamada_host.kind].file) in tamada_checksums }}"
tamada_has_record: "{{ (tamada_path ~ '/ca/cluster.json') is file }}"
tamada_record: "{{ tamada_show.stdout | from_json if tamada_show.rc == 0 else {'hosts': []} }}"
tamada_recorded: "{{ tamada_record.hosts | map(attribute='name') }}"
tamada_absent: "{{ tamada_record.hosts | rejectattr('name', 'in', tamada_hosts | map(attribute='name') | list) }}"
tamada_source: '{{ tamada_path }}/{{ tamada_host.name }}'

# Where tamadactl runs.
tamada_ctl_host: '{{ (tamada_installed_databases + tamada_databases_in_play)[0].host }}'
tamada_members: '{{ tamada_list.stdout | from_json }}'
tamada_leader: "{{ tamada_members | selectattr('Role', 'search', 'Leader') | map(attribute='Member') | join }}"
tamada_has_repository: '{{ (tamada_export.stdout | from_yaml).backup.repository is defined }}'
