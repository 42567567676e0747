---
tamada_kinds:
  database: {file: tamada.yml, units: [tamada]}
  witness: {file: witness.yml, units: [tamada-witness]}
  application: {file: router.yml, units: [tamada-router]}
  pooler: {file: pgbouncer.ini, units: [tamada-router, tamada-pgbouncer]}
tamada_renewals: {trust: [--trust], certificates: [], retire: [--retire]}
tamada_path: '{{ tamada_directory | expanduser }}'
tamada_delay: 3
tamada_retries: '{{ tamada_timeout | int // tamada_delay }}'
tamada_accept_options: "{{ tamada_accept | map('regex_replace', '^', '--accept=') | list }}"
tamada_doctor: "{{ ['tamadactl', 'doctor'] + tamada_doctor_ignore | map('regex_replace', '^', '--ignore=') | list }}"

tamada_is_package_file: "{{ tamada_package is search('[.](deb|rpm)$') }}"
tamada_package_on_host: "{{ '/var/cache/tamada-package/' ~ tamada_package | basename if tamada_is_package_file else tamada_package }}"
tamada_other_packages: >-
  {{ ['pgbouncer'] if tamada_host.kind == 'pooler' else
     tamada_postgresql_packages + ['pgbackrest'] + tamada_extra_packages if tamada_host.kind == 'database' else [] }}
tamada_pins: "{{ tamada_package_versions | dictsort | map('join', '=') | list if tamada_host.kind == 'database' else [] }}"

# Parts of tamada_hosts, which inventory.yml sets. That list ignores --limit.
tamada_host: "{{ tamada_hosts | selectattr('host', 'eq', inventory_hostname) | first }}"
tamada_names: "{{ tamada_hosts | map(attribute='name') }}"
tamada_nodes: "{{ tamada_hosts | selectattr('kind', 'in', ['database', 'witness']) }}"
tamada_in_play: "{{ tamada_hosts | selectattr('host', 'in', ansible_play_hosts) }}"
tamada_databases_in_play: "{{ tamada_in_play | selectattr('kind', 'eq', 'database') }}"

# What host.yml has found.
tamada_is_installed: "{{ tamada_installed_host != '' }}"
tamada_installed: "{{ ansible_play_hosts | map('extract', hostvars, 'tamada_installed_host') | select }}"
tamada_uninstalled: "{{ tamada_in_play | rejectattr('host', 'in', tamada_installed) }}"
tamada_installed_databases: "{{ tamada_databases_in_play | selectattr('host', 'in', tamada_installed) }}"
# In check mode, a new host may lack even the package lists.
tamada_can_run: '{{ tamada_is_installed or not ansible_check_mode }}'

# Where tamadactl runs, and which hosts the cluster had when the play began.
tamada_ctl_host: '{{ (tamada_installed_databases + tamada_databases_in_play)[0].host }}'
tamada_seen: '{{ hostvars[tamada_ctl_host].tamada_found }}'
tamada_seen_members: "{{ tamada_seen.list | default([], true) | map(attribute='Member') }}"
tamada_seen_poolers: "{{ tamada_seen.pooler | default([], true) | map(attribute='Name') }}"
tamada_seen_nodes: "{{ tamada_seen.store | default([], true) | selectattr('Name', 'defined') | map(attribute='Name') }}"
tamada_in_cluster: >-
  {{ (tamada_seen_members + tamada_seen_poolers + (tamada_seen.why | default({}, true)).get('members', []) | map(attribute='name') | list
      + tamada_seen_nodes) | unique }}
tamada_members: '{{ tamada_list.stdout | from_json }}'
tamada_leader: "{{ tamada_members | selectattr('Role', 'search', 'Leader') | map(attribute='Member') | join }}"
tamada_new: "{{ tamada_uninstalled | selectattr('kind', 'eq', 'database') | map(attribute='name') | list }}"
tamada_lack_codes: [library-missing, extension-missing, locale-missing]
tamada_comparison: >-
  {{ (tamada_compared.stdout | default('{}', true) | from_json).results | default([]) | selectattr('check', 'eq', 'equivalence') | list }}
tamada_has_repository: '{{ (tamada_export.stdout | from_yaml).backup.repository is defined }}'

# The cluster's directory. Its secrets hold for good, and its list of hosts may be out of date.
tamada_needs_directory: '{{ tamada_uninstalled | length > 0 or tamada_is_renewal | default(false) }}'
tamada_has_record: "{{ (tamada_path ~ '/ca/cluster.json') is file }}"
tamada_record: "{{ tamada_show.stdout | from_json if tamada_show.rc == 0 else {'hosts': []} }}"
tamada_source: '{{ tamada_path }}/{{ tamada_host.name }}'
tamada_outdated: "{{ (lookup('ansible.builtin.template', 'outdated.j2') or '').split() }}"
tamada_unrecorded: >-
  {{ tamada_hosts | selectattr('name', 'in', (lookup('ansible.builtin.template', 'unrecorded.j2') or '').split()) }}
# The command that writes the directory of the host `item`. An added or replaced host never creates a database.
tamada_writing: >-
  {{ ['tamada', 'init', 'client'] + tamada_init + item.arguments if item not in tamada_nodes else
     ['tamada', 'init', 'add'] + tamada_init + item.arguments
     if item.name in tamada_outdated or item.name not in tamada_record.hosts | map(attribute='name') else
     ['tamada', 'init', 'replace'] + tamada_init + [item.name ~ '=' ~ item.address] }}
