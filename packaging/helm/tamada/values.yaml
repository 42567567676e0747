# Required: an image built from packaging/container/Containerfile, such as registry.example.com/tamada:0.6.0.
image: ""
imagePullSecrets: []

# Required: a Secret with the keys superuser-password, replication-password and restapi-password.
existingSecret: ""

members: 3

storage:
  size: 10Gi
  # Empty selects the default class.
  className: ""

resources: {}
nodeSelector: {}
tolerations: []
# Replaces the default, which prefers a different node for each member.
affinity: {}

# PostgreSQL writes a checkpoint when it stops.
terminationGracePeriodSeconds: 300

# Each member's configuration file. The chart sets the scope, the addresses, the passwords and the labels.
config:
  # Used once, when the cluster is created. Later, change `dcs` with `tamadactl edit-config`.
  bootstrap:
    dcs:
      ttl: 30
      loop_wait: 10
      retry_timeout: 10
      private_api: true
      # The history is an annotation, and Kubernetes allows an object 256 KiB of them.
      max_timelines_history: 100
      postgresql:
        use_pg_rewind: true
    initdb: [{encoding: UTF8}, {auth-host: scram-sha-256}, data-checksums]
  postgresql:
    data_dir: /var/lib/postgresql/data
    use_unix_socket: true
    basebackup: [{checkpoint: fast}]
    parameters:
      unix_socket_directories: /var/run/postgresql
    authentication:
      superuser: {username: postgres}
      replication: {username: replicator}
    pg_hba:
      - local all all peer
      - host replication replicator all scram-sha-256
      - host all all all scram-sha-256
