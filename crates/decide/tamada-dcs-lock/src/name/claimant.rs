//! The attempts of a starting agent to get the member key.

use std::sync::Arc;
use std::time::Duration;

use tamada_model::{AgentId, Cluster, Member, MemberName, Mono, Now};

use super::newcomer::{Expiry, Newcomer, ServerRole, has_same_addresses};
use super::ownership::{KeyWrite, Ownership};

#[derive(Clone, Debug)]
pub struct Claimant {
    agent: AgentId,
    /// The member key at the last attempt, and since when it has been so.
    seen: Option<(Option<Arc<Member>>, Mono)>,
    /// This agent has waited for the lease of an agent at other addresses.
    has_succeeded_another: bool,
}

/// Where another agent may answer under this name. If one does, the starting agent exits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Namesake<'c> {
    /// The `api_url` in the member key.
    Owner(&'c str),
    /// In failsafe mode a member runs on after its key has expired. Its entry in `/failsafe` can be old, and the address
    /// another member's by now, so the answer counts only if it has this name.
    InFailsafe(&'c str),
}

/// What one attempt has found.
pub struct Attempt<'a> {
    pub name: &'a MemberName,
    /// This agent's record before it has observed PostgreSQL.
    pub record: Member,
    pub cluster: &'a Cluster,
    pub read_at: Now,
    /// See [`Newcomer::server`].
    pub server: Option<ServerRole>,
    pub ttl: Duration,
    pub expiry: Expiry,
}

pub enum Next<'c> {
    /// Another agent may be alive under this name, so a primary on this host must stop.
    Wait {
        /// Any lease of an agent that is gone has ended by now.
        is_overdue: bool,
        /// The key of an agent that has shown to be alive. The refusal is recorded in the `duplicates` key.
        refused_by: Option<&'c Member>,
    },
    Claim(NameClaim),
}

/// The name is free. It is this agent's if the write succeeds.
#[derive(Clone, Debug)]
pub struct NameClaim {
    pub write: KeyWrite,
    /// Another agent has lately had this name, and may have confirmed commits that this data lacks.
    pub may_be_outdated: bool,
    agent: AgentId,
    was_vacant: bool,
}

impl<'c> Namesake<'c> {
    pub fn of(name: &MemberName, cluster: &'c Cluster) -> Option<Self> {
        match cluster.member(name) {
            Some(owner) => owner.api_url.as_deref().map(Self::Owner),
            None => Some(Self::InFailsafe(cluster.failsafe.as_ref().filter(|_| cluster.is_unlocked())?.get(name)?)),
        }
    }
}

impl Claimant {
    pub fn new(agent: AgentId) -> Self {
        Self { agent, seen: None, has_succeeded_another: false }
    }

    pub fn agent(&self) -> AgentId {
        self.agent
    }

    /// Call this if no [`Namesake`] has answered.
    pub fn next<'c>(&mut self, attempt: Attempt<'c>) -> Next<'c> {
        let Attempt { name, record, cluster, read_at, server, ttl, expiry } = attempt;
        let own = Member { agent: Some(self.agent), ..record };
        let (unchanged_for, was_rewritten) = self.observe(cluster.members.get(name), read_at.mono);
        let (found, is_lock_in_name) = (cluster.member(name), cluster.leader_name() == Some(name));
        let was_refused = cluster.duplicates.iter().any(|entry| {
            entry.name == *name && entry.agent.instance == self.agent.instance && entry.is_recent(read_at.wall)
        });
        let newcomer = Newcomer { record: &own, server, is_lock_in_name, was_refused, unchanged_for, ttl, expiry };
        if !newcomer.may_claim(found) {
            // A pod keeps its identity when it gets a new address.
            let is_elsewhere = found.is_some_and(|key| !has_same_addresses(&own, key)) && expiry != Expiry::Never;
            self.has_succeeded_another |= is_elsewhere;
            let is_overdue = unchanged_for > 2 * ttl;
            return Next::Wait {
                is_overdue,
                refused_by: found.filter(|_| was_rewritten || is_overdue && is_elsewhere),
            };
        }
        // While the earlier agent's server runs, its key stays true until the first HA cycle rewrites it.
        let record = match found.filter(|_| server.is_some()) {
            Some(found) => Member { agent: own.agent, api_url: own.api_url, conn_url: own.conn_url, ..found.clone() },
            None => own,
        };
        Next::Claim(NameClaim {
            write: KeyWrite { replaces: found.map_or(record.agent, |found| found.agent), record },
            may_be_outdated: self.has_succeeded_another || was_refused,
            agent: self.agent,
            was_vacant: found.is_none() && !is_lock_in_name,
        })
    }

    /// For how long the key has been unchanged, and whether an agent has written it since the last attempt.
    fn observe(&mut self, found: Option<&Arc<Member>>, now: Mono) -> (Duration, bool) {
        let was_rewritten = self.seen.take_if(|(before, _)| before.as_ref() != found).is_some();
        (now.since(self.seen.get_or_insert_with(|| (found.cloned(), now)).1), was_rewritten)
    }
}

impl NameClaim {
    /// The write has succeeded.
    pub fn granted(mut self, now: Mono) -> Ownership {
        self.write.replaces = Some(self.agent);
        self.deferred(now)
    }

    /// The DCS has refused the write, for example because it is full. That must not keep a standby down. The agent gets
    /// no lock until it has the key.
    pub fn deferred(self, now: Mono) -> Ownership {
        Ownership::new(self.agent, self.write, self.was_vacant.then_some(now))
    }
}
