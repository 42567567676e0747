---
# Tamada's manual describes these in reference/ansible.md.
tamada_cluster: main
tamada_file: ''
tamada_directory: ~/.tamada/{{ tamada_cluster }}
tamada_vips: []
tamada_init_options: []
tamada_webhook: ''
tamada_s3_key: ''
tamada_s3_key_secret: ''
tamada_restart: true
tamada_prune: false
tamada_accept: []
tamada_remove: []
tamada_may_create: true
tamada_renew: certificates
tamada_timeout: 600
tamada_doctor_ignore: []

# These may differ by host.
tamada_package: tamada
tamada_postgresql_version: 17
tamada_postgresql_packages: >-
  {{ ['postgresql-' ~ tamada_postgresql_version] if ansible_facts.os_family == 'Debian' else
     ['postgresql' ~ tamada_postgresql_version ~ '-server', 'postgresql' ~ tamada_postgresql_version ~ '-contrib'] }}
tamada_bin_dir: >-
  {{ '/usr/lib/postgresql/' if ansible_facts.os_family == 'Debian' else '/usr/pgsql-' }}{{ tamada_postgresql_version }}/bin
tamada_extra_packages: []
tamada_package_versions: {}
tamada_install_options: []
tamada_host_settings: {}
