# What db1 and db2 have in common. Their names, addresses and passwords are in compose.yaml.
scope: main

raft:
  bind_addr: 0.0.0.0:2222
  data_dir: /var/lib/postgresql/raft

restapi:
  listen: 0.0.0.0:8008

backup:
  pgbackrest: {stanza: main}

# Used once, when the cluster is created. Later, change `dcs` with `tamadactl edit-config`.
bootstrap:
  dcs:
    ttl: 10
    loop_wait: 2
    retry_timeout: 4
    private_api: true
    postgresql:
      use_pg_rewind: true
      parameters:
        archive_mode: 'on'
        archive_timeout: 60
        archive_command: pgbackrest --stanza=main archive-push %p
      recovery_conf:
        restore_command: pgbackrest --stanza=main archive-get %f "%p"
  initdb: [{encoding: UTF8}, {auth-host: scram-sha-256}, data-checksums]
  # The shell discards the connection string that is appended to this command.
  post_bootstrap: sh -c 'pgbackrest --stanza=main stanza-create'

postgresql:
  listen: 0.0.0.0:5432
  data_dir: /var/lib/postgresql/data
  use_unix_socket: true
  basebackup: [{checkpoint: fast}]
  authentication:
    superuser: {username: postgres}
    replication: {username: replicator}
  pg_hba:
    - local all all peer
    - host replication replicator samenet scram-sha-256
    - host all all samenet scram-sha-256
