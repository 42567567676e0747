# A sample of /etc/tamada/tamada.yml, for writing one by hand. It has no TLS.
# `tamada init` writes complete files with passwords and certificates; see tamada-init(1).
#
# Give the file to root:postgres with mode 0640, and check it with:
#   sudo -u postgres tamada --validate-config /etc/tamada/tamada.yml

scope: main                          # the cluster's name, the same on all hosts
name: db1                            # this member's name

# The DCS, which holds the leader lock. This is the embedded store: every host runs a voter.
raft:
  self_addr: 10.0.0.1:2222
  partner_addrs: ['10.0.0.2:2222', '10.0.0.3:2222']
  data_dir: /var/lib/postgresql/main/raft
  password: replace this secret      # openssl rand -hex 20
# Or, in place of `raft`:
# etcd3:
#   hosts: 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379

# Health checks, metrics, the dashboard, and requests of tamadactl and the other members.
restapi:
  listen: '*:8008'
  connect_address: 10.0.0.1:8008
  authentication: {username: admin, password: replace this too}

# Used once, when the cluster is created. Later, change `dcs` with `tamadactl edit-config`.
bootstrap:
  dcs:
    ttl: 6                           # seconds until a lost primary is replaced
    loop_wait: 1
    retry_timeout: 2
    private_api: true                # only health checks and metrics need no password
    # synchronous_mode: true         # a failover loses no commit
    postgresql:
      use_pg_rewind: true
      # parameters: {max_connections: 200, shared_buffers: 2GB}
  initdb: [{encoding: UTF8}, {auth-host: scram-sha-256}, data-checksums]

postgresql:
  listen: '*:5432'
  connect_address: 10.0.0.1:5432
  data_dir: /var/lib/postgresql/main/data
  bin_dir: /usr/lib/postgresql/15/bin
  pg_hba:
    - local all all peer
    - host all,replication all 127.0.0.1/32 scram-sha-256    # the agent connects over loopback
    - host all,replication all ::1/128 scram-sha-256
    - host replication replicator 10.0.0.0/24 scram-sha-256
    - host all all 10.0.0.0/24 scram-sha-256
  authentication:
    superuser: {username: postgres, password: and this}
    replication: {username: replicator, password: and this one}

# An address that follows the primary. Also copy vip.conf from this directory to
# /etc/systemd/system/tamada.service.d/.
# vip:
#   addresses:
#     - {address: 10.0.0.10/24, interface: eth0}

# Ports that lead to the primary and to the replicas, from any member.
# router:
#   read_write: 0.0.0.0:5000
#   read_only: 0.0.0.0:5001
