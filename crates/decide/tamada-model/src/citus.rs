//! A member's place in a Citus formation, and the rows of `pg_dist_node`.

use std::fmt;
use std::time::Duration;

/// The number of a Citus group. Each group is a cluster with its own keys and leader.
pub type Group = u32;

pub const COORDINATOR: Group = 0;

/// Why a formation refuses `pitr`.
pub const NO_PITR: &str = "a Citus group cannot go back in time alone, because distributed transactions and metadata \
    would differ between the groups; restore all groups by hand to one citus_create_restore_point()";
/// Why a formation refuses `upgrade`.
pub const NO_UPGRADE: &str = "a Citus group cannot be upgraded or rolled back alone; upgrade all groups by hand, with \
    citus_prepare_pg_upgrade() and citus_finish_pg_upgrade()";

/// How long a planned stop of this group's leader may wait for the coordinator's pause.
pub fn pause_timeout(group: Option<i64>, ttl: Duration) -> Duration {
    if group.is_some_and(|group| group != i64::from(COORDINATOR)) { ttl } else { Duration::ZERO }
}

/// The `citus` section.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CitusConfig {
    pub group: Group,
    pub database: String,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct NodeAddress {
    pub host: String,
    pub port: u16,
}

impl fmt::Display for NodeAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// A row of `pg_dist_node`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Node {
    pub id: u32,
    pub group: Group,
    pub address: NodeAddress,
    pub role: NodeRole,
    pub is_active: bool,
    /// Citus has yet to send this node the current metadata.
    pub is_out_of_sync: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NodeRole {
    Primary,
    Secondary,
    /// In another `nodecluster` than `default`, or `unavailable`. Such a row is the operator's.
    Other,
}

/// A row to add to `pg_dist_node`, or to remove from it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NodeChange {
    AddPrimary(Group, NodeAddress),
    AddSecondary(Group, NodeAddress),
    RemoveSecondary(Group, NodeAddress),
}

impl fmt::Display for NodeChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AddPrimary(group, address) => write!(f, "adding {address} as the primary of Citus group {group}"),
            Self::AddSecondary(group, address) => write!(f, "adding {address} as a secondary of Citus group {group}"),
            Self::RemoveSecondary(group, address) => {
                write!(f, "removing the secondary {address} of Citus group {group}")
            }
        }
    }
}
