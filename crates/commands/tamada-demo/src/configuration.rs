//! The configuration files of the demo's members and of its router.

use std::path::PathBuf;

use crate::DemoError;
use crate::directory::Directory;
use crate::host::PortPicker;

pub const MEMBERS: [&str; 3] = ["a", "b", "c"];
pub const ROUTER: &str = "router";
pub const ETCD: &str = "etcd";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dcs {
    Raft,
    Etcd3,
}

pub struct Settings {
    pub dcs: Dcs,
    bin_dir: PathBuf,
    pub password: String,
    /// Read-write and read-only.
    pub router_ports: [u16; 2],
    postgres_ports: [u16; 3],
    pub rest_ports: [u16; 3],
    raft_ports: [u16; 3],
    /// For clients and for peers.
    pub etcd_ports: [u16; 2],
}

impl Settings {
    pub fn new(dcs: Dcs, bin_dir: PathBuf) -> Result<Self, DemoError> {
        let mut ports = PortPicker::default();
        Ok(Self {
            dcs,
            bin_dir,
            password: random_text()?,
            router_ports: ports.pick_from(5440)?,
            postgres_ports: ports.pick_from(5442)?,
            rest_ports: ports.pick_from(8008)?,
            raft_ports: ports.pick_from(12222)?,
            etcd_ports: ports.pick_from(12379)?,
        })
    }

    /// The `ttl` is short, so that a lost member soon disappears. The data is thrown away, so PostgreSQL does not sync it;
    /// otherwise a clone could stall the shared disk for longer than the `ttl`.
    pub fn member(&self, directory: &Directory, index: usize) -> String {
        let (name, rest, postgres) = (MEMBERS[index], self.rest_ports[index], self.postgres_ports[index]);
        let (home, data_dir) = (directory.home(name), directory.data_dir(name));
        let (password, bin_dir) = (&self.password, &self.bin_dir);
        let voter = match self.dcs {
            Dcs::Raft => {
                format!("\n  self_addr: 127.0.0.1:{}\n  data_dir: {:?}", self.raft_ports[index], home.join("store"))
            }
            Dcs::Etcd3 => String::new(),
        };
        format!(
            "\
scope: demo
name: {name}
restapi:
  listen: 127.0.0.1:{rest}
  connect_address: 127.0.0.1:{rest}
  authentication: {{username: admin, password: '{password}'}}
{dcs}{voter}
bootstrap:
  dcs:
    ttl: 5
    loop_wait: 0.5
    retry_timeout: 0.75
    synchronous_mode: quorum
    fast_failover: true
    private_api: true
    postgresql: {{use_pg_rewind: true, parameters: {{max_locks_per_transaction: 128}}}}
  initdb: [{{encoding: UTF8}}, {{auth-host: scram-sha-256}}, data-checksums, no-sync]
postgresql:
  listen: 127.0.0.1:{postgres}
  connect_address: 127.0.0.1:{postgres}
  data_dir: {data_dir:?}
  bin_dir: {bin_dir:?}
  pgpass: {pgpass:?}
  authentication:
    superuser: {{username: postgres, password: '{password}'}}
    replication: {{username: replicator, password: '{password}'}}
    rewind: {{username: rewinder, password: '{password}'}}
  parameters:
    fsync: 'off'
    unix_socket_directories: {home:?}
  pg_hba:
    - local all all scram-sha-256
    - host all all 127.0.0.1/32 scram-sha-256
    - host replication all 127.0.0.1/32 scram-sha-256
  basebackup: [{{checkpoint: fast}}, no-sync]
",
            dcs = self.dcs_section(Some(index)),
            pgpass = home.join("pgpass"),
        )
    }

    /// The router runs alone, because the demo kills members. It holds a new connection through a failover.
    pub fn router(&self) -> String {
        let [read_write, read_only] = self.router_ports;
        format!(
            "\
scope: demo
{dcs}
router:
  read_write: 127.0.0.1:{read_write}
  read_only: 127.0.0.1:{read_only}
  fallback_to_primary: true
  hold_timeout: 30
",
            dcs = self.dcs_section(None),
        )
    }

    fn dcs_section(&self, member: Option<usize>) -> String {
        match self.dcs {
            Dcs::Raft => {
                let others = self.raft_ports.iter().enumerate().filter(|(index, _)| Some(*index) != member);
                let partners: Vec<_> = others.map(|(_, port)| format!("127.0.0.1:{port}")).collect();
                format!("raft:\n  partner_addrs: {partners:?}\n  password: '{}'", self.password)
            }
            Dcs::Etcd3 => format!("etcd3:\n  hosts: 127.0.0.1:{}", self.etcd_ports[0]),
        }
    }
}

pub fn random_text() -> Result<String, DemoError> {
    tamada_config::secrets::random_password()
        .ok()
        .ok_or_else(|| DemoError::io("cannot read random numbers")(std::io::Error::last_os_error()))
}
