# The third voter of the embedded store. Its password is in compose.yaml.
scope: main

raft:
  self_addr: witness:2222
  bind_addr: 0.0.0.0:2222
  partner_addrs: [db1:2222, db2:2222]
  data_dir: /var/lib/postgresql/raft
