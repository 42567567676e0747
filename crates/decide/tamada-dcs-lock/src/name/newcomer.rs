//! When an agent that starts may take its name.

use std::time::Duration;

use tamada_model::Member;

/// What an agent knows when it starts.
pub struct Newcomer<'a> {
    /// Its own addresses and ID.
    pub record: &'a Member,
    /// The server that an earlier agent left running on this data directory. In a pause the operator may have started it.
    pub server: Option<ServerRole>,
    pub is_lock_in_name: bool,
    /// Another agent has lately kept the name from one on this data directory.
    pub was_refused: bool,
    /// For how long the member key has been as it is now, or absent.
    pub unchanged_for: Duration,
    pub ttl: Duration,
    pub expiry: Expiry,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ServerRole {
    Primary,
    Standby,
}

/// What ends a member key whose agent is gone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expiry {
    Session,
    Ttl,
    /// On Kubernetes only the lock expires.
    Never,
}

impl Newcomer<'_> {
    /// The name is free if its last agent is certainly gone: it ran on this data directory, which only one agent can
    /// manage, or its lease has ended. Equal files and addresses prove nothing, because a clone has them too.
    pub fn may_claim(&self, found: Option<&Member>) -> bool {
        let Some(found) = found else {
            // A live holder of the lock writes its member key again. A lock that outlasts this has no lease, unless
            // its holder is cut off and `ttl` was lowered. A refused agent knows that there is such a holder.
            return !self.is_lock_in_name
                || self.server == Some(ServerRole::Primary)
                || (self.unchanged_for > 2 * self.ttl && !self.was_refused);
        };
        // The addresses are enough if the agent has exited, or has no ID (Patroni, an older release) and so leaves no better
        // evidence, unless a lock comes with the name.
        let is_unclaimed = found.agent.is_none_or(|agent| agent == agent.exited()) && !self.is_lock_in_name;
        let ran_here = self.server.is_some() || is_unclaimed;
        let has_no_lease = match self.expiry {
            Expiry::Session => found.session.is_none(),
            Expiry::Ttl => false,
            Expiry::Never => !self.is_lock_in_name,
        };
        is_same_instance(self.record, found)
            || (has_same_addresses(self.record, found) && ran_here)
            || (has_no_lease && self.unchanged_for > self.ttl)
    }
}

fn is_same_instance(own: &Member, found: &Member) -> bool {
    own.agent.zip(found.agent).is_some_and(|(own, found)| own.instance == found.instance)
}

pub fn has_same_addresses(own: &Member, found: &Member) -> bool {
    own.api_url == found.api_url && own.address() == found.address()
}

#[cfg(test)]
pub mod tests {
    use tamada_model::AgentId;

    use super::*;

    pub const TTL: Duration = Duration::from_secs(30);

    pub fn key(host: &str, instance: Option<u64>) -> Member {
        Member {
            api_url: Some(format!("http://{host}:8008/patroni")),
            conn_url: Some(format!("postgres://{host}:5432/postgres")),
            agent: instance.map(|instance| AgentId { instance, process: instance }),
            session: Some("7".into()),
            ..Member::default()
        }
    }

    #[test]
    fn a_name_is_claimed_only_from_an_agent_that_is_certainly_gone() {
        use Expiry::{Never, Session, Ttl};
        use ServerRole::{Primary, Standby};
        let own = key("a", Some(1));
        let exited = Member { agent: Some(AgentId { instance: 2, process: 0 }), ..own.clone() };
        let no_session = Member { session: None, ..key("b", Some(2)) };
        for (case, found, server, is_lock_in_name, seconds, expiry, expected) in [
            ("a free name", None, None, false, 0, Session, true),
            ("a restart", Some(key("a", Some(1))), None, true, 0, Session, true),
            ("a restart with new ports", Some(key("b", Some(1))), None, true, 0, Session, true),
            ("a restart in another mount namespace", Some(key("a", Some(2))), Some(Primary), true, 0, Session, true),
            ("a clone", Some(key("b", Some(2))), Some(Primary), false, 999, Session, false),
            ("a reboot, or a clone with the same addresses", Some(key("a", Some(2))), None, false, 999, Session, false),
            ("a reboot after a shutdown", Some(exited.clone()), None, false, 0, Session, true),
            ("a reboot in a pause, with the lock", Some(exited.clone()), None, true, 0, Session, false),
            ("Patroni's running standby leader", Some(key("a", None)), Some(Standby), true, 0, Session, true),
            ("Patroni's stopped replica", Some(key("a", None)), None, false, 0, Session, true),
            ("a clone of Patroni's leader", Some(key("a", None)), None, true, 0, Session, false),
            ("Patroni elsewhere", Some(key("b", None)), Some(Primary), false, 999, Session, false),
            ("a deleted key", None, Some(Primary), true, 0, Session, true),
            ("the deleted key of another agent", None, Some(Standby), true, 60, Session, false),
            ("a lock without a lease", None, None, true, 61, Session, true),
            ("a key without a lease", Some(no_session.clone()), None, true, 31, Session, true),
            ("an idle agent on etcd v2", Some(no_session.clone()), None, false, 999, Ttl, false),
            ("a pod within its ttl", Some(no_session.clone()), None, false, 30, Never, false),
            ("a pod after its ttl", Some(no_session.clone()), None, false, 31, Never, true),
            ("a pod that renews the lock", Some(no_session.clone()), None, true, 999, Never, false),
        ] {
            let unchanged_for = Duration::from_secs(seconds);
            let newcomer =
                Newcomer { record: &own, server, is_lock_in_name, was_refused: false, unchanged_for, ttl: TTL, expiry };
            assert_eq!(newcomer.may_claim(found.as_ref()), expected, "{case}");
            let refused = Newcomer { was_refused: true, ..newcomer };
            assert_eq!(
                refused.may_claim(found.as_ref()),
                expected && case != "a lock without a lease",
                "{case}, refused"
            );
        }
    }
}
