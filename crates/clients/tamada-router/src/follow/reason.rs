//! Why a member gets new connections or not, in the words of the log and of the error that clients receive.

use std::fmt;

use tamada_model::{Role, WalBytes};

use super::topology::Status;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reason {
    // The member gets new connections.
    HoldsLock,
    /// The REST API failed with this error, so the member key decides.
    Published(String),
    ReportsLease,
    LeaseMayLast,
    Paused,
    Replica,
    // It gets none.
    NoLeader,
    NoCluster(NoCluster),
    DcsUnreadable,
    /// The errors of all REST addresses, for a router without the DCS.
    NoMember(String),
    StandbyCluster,
    Switchover,
    Stopping,
    NotChecked,
    NoAddress,
    NoLease,
    /// Its state and role.
    NotReady(String, Option<Role>),
    AgentUnreachable(String),
    Unreachable(String),
    OtherMember(String),
    IsLeader,
    Lags {
        lag: WalBytes,
        limit: WalBytes,
    },
    /// Why its data is old.
    Stale(String),
    Stuck,
    NoLoadBalance,
    OtherSite,
}

/// The DCS has no key of the cluster, as with a mistyped `scope`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NoCluster {
    pub scope: String,
    /// The other clusters in the namespace; none if they cannot be listed.
    pub others: Vec<String>,
}

impl Reason {
    pub fn not_ready(status: &Status) -> Self {
        Reason::NotReady(status.state.clone(), status.role)
    }

    /// With the member's name as the subject, where the reason is about a member.
    pub fn about(&self, member: Option<&impl fmt::Display>) -> String {
        member.map_or_else(|| self.to_string(), |name| format!("{name} {self}"))
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reason::HoldsLock => f.write_str("holds the leader lock and takes writes"),
            Reason::Published(error) => {
                write!(f, "is running according to its member key; its REST API does not respond ({error})")
            }
            Reason::ReportsLease => f.write_str("reports a valid lease, which the DCS does not confirm"),
            Reason::LeaseMayLast => f.write_str("had a valid lease less than ttl ago; its REST API does not respond"),
            Reason::Paused => f.write_str("was the last leader of this paused cluster, and is still running"),
            Reason::Replica => f.write_str("is a running replica"),
            Reason::NoLeader => f.write_str("no member holds the leader lock"),
            Reason::NoCluster(NoCluster { scope, others }) => match others.join(", ") {
                others if others.is_empty() => {
                    write!(f, "the DCS has no cluster {scope}; start its agents, or check scope and namespace")
                }
                others => write!(f, "the DCS has no cluster {scope}; this namespace has: {others}"),
            },
            Reason::DcsUnreadable => f.write_str("the DCS cannot be read, and no known member reports a valid lease"),
            Reason::NoMember(errors) => write!(f, "no member answers ({errors})"),
            Reason::StandbyCluster => f.write_str("is a standby leader, which takes no writes"),
            Reason::Switchover => f.write_str("is about to switch over"),
            Reason::Stopping => f.write_str("is about to shut down"),
            Reason::NotChecked => f.write_str("is being checked"),
            Reason::NoAddress => f.write_str("has no conn_url that this host can resolve and reach"),
            Reason::NoLease => f.write_str("does not report a valid lease"),
            Reason::NotReady(state, role) => {
                write!(f, "is not ready (state {state}, role {})", role.map_or("unknown", Role::text))
            }
            Reason::AgentUnreachable(error) => write!(f, "does not respond on its REST API ({error})"),
            Reason::Unreachable(error) => {
                write!(f, "responds neither on its REST API nor on PostgreSQL's port ({error})")
            }
            Reason::OtherMember(other) => write!(f, "has an api_url that leads to {other}"),
            Reason::IsLeader => f.write_str("is the leader"),
            Reason::Lags { lag, limit } => write!(f, "is {} behind, and max_lag is {}", lag.pretty(), limit.pretty()),
            Reason::Stale(why) => write!(f, "is stale: {why}"),
            Reason::Stuck => f.write_str("cannot catch up with the leader"),
            Reason::NoLoadBalance => f.write_str("is tagged noloadbalance"),
            Reason::OtherSite => f.write_str("is not in this router's site, which has a usable replica"),
        }
    }
}
