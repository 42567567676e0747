//! An application host: it runs a router, through which its applications reach the cluster on `localhost`.
//!
//! It is no member, has no vote, and gets none of the cluster's secrets.

pub mod pooler;

use std::path::Path;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::error::Error;
use crate::files::{Batch, PUBLIC};
use crate::host::Address;
use crate::record::Record;
use crate::render::{CA_CERTIFICATE, CONFIG_DIR, REST_PORT};

/// Holds the [`Application`]. It marks a directory, generated or installed, as that of an application host.
pub use tamada_config::APPLICATION_FILE;
pub const ROUTER_FILE: &str = "router.yml";
pub const ROUTER_DATA_DIR: &str = "/var/lib/tamada/router";

pub const READ_WRITE_PORT: u16 = 5432;
/// The router's port if a pooler has [`READ_WRITE_PORT`].
const DISPLACED_PORT: u16 = 5000;
const READ_ONLY_PORT: u16 = 5433;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Application {
    pub name: String,
    pub address: Address,
    #[serde(rename = "pooler", default, with = "pooler::stored_port", skip_serializing_if = "Option::is_none")]
    pub pooler_port: Option<u16>,
}

impl Application {
    pub fn has_pooler(&self) -> bool {
        self.pooler_port.is_some()
    }

    /// The router's port for the primary, unless the operator edits the file.
    pub fn router_port(&self) -> u16 {
        if self.pooler_port == Some(READ_WRITE_PORT) { DISPLACED_PORT } else { READ_WRITE_PORT }
    }

    /// Plans the host's directory in `base`.
    pub fn write(&self, cluster: &Cluster, record: &Record, base: &Path, batch: &mut Batch) -> Result<(), Error> {
        let directory = base.join(&self.name);
        batch.file(directory.join(APPLICATION_FILE), format!("{:#}\n", serde_json::json!(self)), PUBLIC);
        record.write_trust(&directory, batch);
        batch.file(directory.join(ROUTER_FILE), self.router_configuration(cluster), PUBLIC);
        self.pooler_port.map_or(Ok(()), |port| pooler::write(self, port, cluster, record, &directory, batch))
    }

    fn router_configuration(&self, cluster: &Cluster) -> String {
        let (scope, name) = (&cluster.options.name, &self.name);
        let members = cluster.client_members().map(|host| format!("'https://{}'", host.address.with_port(REST_PORT)));
        let members = members.collect::<Vec<_>>().join(", ");
        let citus: String = cluster.client_members().take(1).map(|host| cluster.options.citus.section(host)).collect();
        let read_write = self.router_port();
        format!(
            "# Application host {name} of the cluster {scope}, written by `tamada init client`. This file has no secret.
scope: '{scope}'
{citus}
ctl:
  cacert: {CONFIG_DIR}/{CA_CERTIFICATE}

router:
  # The router learns of other members from these, and remembers them in data_dir.
  members: [{members}]
  data_dir: {ROUTER_DATA_DIR}
  read_write: 'localhost:{read_write}'
  read_only: 'localhost:{READ_ONLY_PORT}'
  # Without a usable replica, read_only leads to the primary.
  fallback_to_primary: true
"
        )
    }

    /// The rule that the operator may have to add. The cluster's present rules are not known here.
    pub fn admission_step(&self, cluster: &Cluster) -> String {
        let (clients, address) = (&cluster.options.clients, &self.address);
        let (condition, source) = match address {
            Address::Name(_) => (format!("Unless a rule admits the IP address of {address}"), "IP/32".to_owned()),
            Address::Ip(ip) if clients.iter().any(|network| network.contains(ip)) => return String::new(),
            Address::Ip(ip) => {
                let condition = match (clients.is_empty(), cluster.options.adopted.is_some()) {
                    (false, _) => format!("{ip} is outside the cluster's --clients. Unless a later rule admits it"),
                    (true, true) => format!("Unless the adopted server's rules admit {ip}"),
                    (true, false) => format!("Unless {ip} is in a subnet of the database hosts"),
                };
                (condition, IpNet::from(*ip).to_string())
            }
        };
        format!("\n{condition}, run this on a database host:\n  {}\n", admission_command(&source))
    }
}

pub fn admission_command(source: &str) -> String {
    format!("sudo tamadactl hba add 'hostssl all all {source} scram-sha-256'")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::tests::cluster;

    fn application(address: &str) -> Application {
        Application { name: "app1".to_owned(), address: address.parse().unwrap(), pooler_port: None }
    }

    #[test]
    fn the_router_asks_only_the_members_that_serve_clients() {
        for (line, members, group) in [
            ("a=fd00::1 b --witness w", ["https://[fd00::1]:8008", "https://b:8008"], None),
            ("a b c --citus-group 0=b,c --citus-group 1=a", ["https://b:8008", "https://c:8008"], Some(0)),
        ] {
            let text = application("10.0.0.5").router_configuration(&cluster(line).unwrap());
            let settings = tamada_config::yaml::parse(&text).unwrap();
            assert_eq!(settings["router"]["members"], serde_json::json!(members), "{text}");
            assert_eq!(settings["citus"]["group"].as_u64(), group, "{text}");
        }
    }

    #[test]
    fn a_pooler_on_the_port_of_postgresql_is_stored_as_in_release_0_4() {
        for (field, pooler_port, router_port) in
            [("", None, 5432), (r#","pooler":true"#, Some(5432), 5000), (r#","pooler":6432"#, Some(6432), 5432)]
        {
            let stored = format!(r#"{{"name":"app1","address":"10.0.0.5"{field}}}"#);
            let host = Application { pooler_port, ..application("10.0.0.5") };
            assert_eq!(serde_json::to_string(&host).unwrap(), stored);
            assert_eq!(serde_json::from_str::<Application>(&stored).unwrap(), host);
            assert_eq!(host.router_port(), router_port);
        }
    }

    #[test]
    fn a_rule_is_suggested_unless_the_address_is_known_to_be_admitted() {
        let step = |line: &str, address: &str| application(address).admission_step(&cluster(line).unwrap());
        assert_eq!(step("a --clients 10.1.0.0/16", "10.1.2.3"), "");
        for (line, address, cause, source) in [
            ("a --clients 10.1.0.0/16", "10.2.0.1", "outside the cluster's --clients", "all 10.2.0.1/32 "),
            ("a", "fd00::5", "in a subnet of the database hosts", "all fd00::5/128 "),
            ("a --clients 10.1.0.0/16", "web.example.com", "IP address of web.example.com", "all IP/32 "),
        ] {
            let step = step(line, address);
            assert!(step.contains(cause) && step.contains(source), "{step}");
        }
    }
}
