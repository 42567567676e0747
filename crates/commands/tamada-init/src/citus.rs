//! `--citus-group`: which host is in which group of a Citus formation, and the settings that follow from that.

use std::collections::BTreeMap;

use tamada_model::citus::{COORDINATOR, Group};

use crate::cluster::{Cluster, Host, Role};
use crate::host;
use crate::render::{CA_CERTIFICATE, CERTIFICATE, CONFIG_DIR, KEY};

const DEFAULT_DATABASE: &str = "citus";

/// Without groups, the cluster is no formation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Formation {
    pub groups: Vec<Assignment>,
    pub database: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Assignment {
    pub group: Group,
    pub host: String,
}

#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub enum FormationError {
    #[error("--citus-group names {name}, but the hosts are {known}")]
    UnknownHost { name: String, known: String },
    #[error("the host {0} cannot be in both Citus groups {1} and {2}")]
    TwoGroups(String, Group, Group),
    #[error("--citus-group cannot move the existing host {0} from group {1} to {2}, because its files are not written")]
    Moved(String, Group, Group),
    #[error("the host {0} is in no Citus group\nHint: add --citus-group NUMBER={0}.")]
    NoGroup(String),
    #[error("a Citus formation needs a coordinator\nHint: put a database host into --citus-group 0.")]
    NoCoordinator,
    #[error("--citus-group is for a cluster that was created with it, and this one is no Citus formation")]
    NoFormation,
}

/// `1=db3,db4`
pub fn parse(text: &str) -> Result<Vec<Assignment>, &'static str> {
    const EXPECTED: &str = "expected a group's number and the names of its hosts, such as 1=db3,db4";
    let (group, hosts) = text.split_once('=').ok_or(EXPECTED)?;
    let group = group.parse().ok().filter(|group| i32::try_from(*group).is_ok()).ok_or(EXPECTED)?;
    hosts.split(',').map(|host| Ok(Assignment { group, host: host::name(host).map_err(|_| EXPECTED)? })).collect()
}

pub fn check(cluster: &Cluster) -> Result<(), FormationError> {
    let known: Vec<_> = cluster.hosts.iter().map(|host| host.name.as_str()).collect();
    let mut groups = BTreeMap::new();
    for Assignment { group, host } in &cluster.options.citus.groups {
        if !known.contains(&host.as_str()) {
            return Err(FormationError::UnknownHost { name: host.clone(), known: known.join(", ") });
        }
        if let Some(other) = groups.insert(host, *group).filter(|other| other != group) {
            return Err(FormationError::TwoGroups(host.clone(), other, *group));
        }
    }
    if groups.is_empty() {
        return Ok(());
    }
    if let Some(host) = cluster.members().find(|host| !groups.contains_key(&host.name)) {
        return Err(FormationError::NoGroup(host.name.clone()));
    }
    cluster.members().find(|host| groups[&host.name] == COORDINATOR).map(drop).ok_or(FormationError::NoCoordinator)
}

impl Formation {
    /// A witness is in the coordinator's group by default.
    pub fn group_of(&self, host: &Host) -> Option<Group> {
        let assignment = self.groups.iter().find(|assignment| assignment.host == host.name);
        (!self.groups.is_empty()).then(|| assignment.map_or(COORDINATOR, |assignment| assignment.group))
    }

    /// For a host whose files stay as they are.
    pub fn check_unmoved(&self, host: &Host, added: &[Assignment]) -> Result<(), FormationError> {
        let Some(group) = self.group_of(host) else { return Ok(()) };
        let moved = added.iter().find(|assignment| assignment.host == host.name && assignment.group != group);
        moved.map_or(Ok(()), |assignment| Err(FormationError::Moved(host.name.clone(), group, assignment.group)))
    }

    /// Clients connect to the coordinator, so only its members have the virtual IPs.
    pub fn serves_clients(&self, host: &Host) -> bool {
        host.role != Role::Witness && self.group_of(host).is_none_or(|group| group == COORDINATOR)
    }

    pub fn section(&self, host: &Host) -> String {
        let database = self.database.as_deref().unwrap_or(DEFAULT_DATABASE);
        let section = |group| format!("citus:\n  group: {group}\n  database: '{database}'\n");
        self.group_of(host).map(section).unwrap_or_default()
    }

    /// The line for `postgresql.parameters`. Without the timeouts, Citus waits many minutes for a silent host.
    pub fn parameter_line(&self) -> String {
        if self.groups.is_empty() {
            return String::new();
        }
        format!(
            "    citus.node_conninfo: sslmode=verify-ca sslrootcert={CONFIG_DIR}/{CA_CERTIFICATE} \
             sslcert={CONFIG_DIR}/{CERTIFICATE} sslkey={CONFIG_DIR}/{KEY} tcp_user_timeout=10000 keepalives_idle=5 \
             keepalives_interval=2\n"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::tests::cluster;
    use crate::record::Secrets;
    use crate::render::configuration;

    #[test]
    fn each_group_has_its_own_stanza_and_only_the_coordinator_the_virtual_ip() {
        let line = "a b --witness w --citus-group 0=a --citus-group 7=b --vip 10.0.0.9 --backup-repo /b";
        let (cluster, secrets) = (cluster(line).unwrap(), Secrets::generate().unwrap());
        let found = cluster.hosts.iter().map(|host| {
            let text = configuration(&cluster, host, &secrets);
            ["  group: 0\n", "  group: 7\n", "main-0\n", "main-7\n", "\nvip:"].map(|part| u8::from(text.contains(part)))
        });
        assert_eq!(found.collect::<Vec<_>>(), [[1, 0, 1, 0, 1], [0, 1, 0, 1, 0], [1, 0, 0, 0, 0]]);
    }

    #[test]
    fn a_wrong_assignment_is_refused() {
        assert!(["1", "1=", "=a", "x=a", "-1=a", "2147483648=a", "1=a,"].iter().all(|text| parse(text).is_err()));
        for (groups, expected) in [
            ("0=a,b,c,d", "names d"),
            ("0=a,b --citus-group 1=b,c", "both Citus groups 0 and 1"),
            ("0=a,b", "c is in no Citus group"),
            ("1=a,b,c", "needs a coordinator"),
        ] {
            let error = cluster(&format!("a b c --citus-group {groups}")).err().unwrap().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
