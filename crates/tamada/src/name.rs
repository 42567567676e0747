//! Makes sure that at most one agent acts under a member name. See `docs/operate/member-names.md`.
//!
//! The leader lock holds only a name, so the member key decides which agent that name stands for. An agent gets the key
//! before its first HA cycle ([`Claimant`]), and shuts down when it finds another agent in it ([`Name`]).

mod agent_id;
mod claimant;
mod duplicates;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tamada_dcs::{Dcs, LockResult, WriteResult};
use tamada_dcs_lock::name::{Ownership, Sighting, Verdict};
use tamada_model::{AgentId, Cluster, Member, MemberName, Report};
use tamada_net::clock::Deadline;
use tamada_net::{clock, locked};

pub use claimant::{Attempt, Claimant, inspect};
pub use duplicates::DuplicateLog;

/// The name of a running agent.
#[derive(Clone)]
pub struct Name(Arc<Shared>);

struct Shared {
    name: MemberName,
    agent: AgentId,
    may_be_outdated: bool,
    ownership: Mutex<Ownership>,
    /// Each write of the member key holds this lock for reading.
    is_deleted: tokio::sync::RwLock<bool>,
}

impl Name {
    pub fn agent(&self) -> AgentId {
        self.0.agent
    }

    /// Whether another agent has lately had this name, and may have confirmed commits that this data lacks.
    pub fn may_be_outdated(&self) -> bool {
        self.0.may_be_outdated
    }

    /// The message for the operator, if another agent has taken the name.
    pub fn loss(&self) -> Option<String> {
        let ownership = locked(&self.0.ownership);
        let (name, owner) = (&self.0.name, address(ownership.lost_to.as_ref()?));
        let own = address(&ownership.record);
        Some(format!("the agent at {owner} has taken the name {name} from this agent at {own}, which therefore exits"))
    }

    /// Lets the other members report both agents.
    pub async fn record_loss(&self, dcs: &dyn Dcs) {
        let (own, owner) = {
            let ownership = locked(&self.0.ownership);
            (ownership.record.clone(), ownership.lost_to.clone())
        };
        if let Some(owner) = owner {
            duplicates::record(dcs, &self.0.name, self.0.agent, address(&own), address(&owner)).await;
        }
    }

    /// Writes the member key.
    pub async fn publish(&self, dcs: &dyn Dcs, record: Member, timeout: Duration) -> WriteResult {
        locked(&self.0.ownership).record = Member { agent: Some(self.0.agent), ..record };
        self.confirm(dcs, timeout).await
    }

    /// Writes the member key for the last time, so that this host need not wait for its expiry after a reboot.
    pub async fn publish_exit(&self, dcs: &dyn Dcs, record: Member, timeout: Duration) -> WriteResult {
        locked(&self.0.ownership).record = Member { agent: Some(self.0.agent.exited()), ..record };
        self.confirm(dcs, timeout).await
    }

    /// Deletes the member key for good. A write that is under way ends first, or it would create the key again.
    pub async fn delete_key(&self, dcs: &dyn Dcs, timeout: Duration) -> WriteResult {
        *self.0.is_deleted.write().await = true;
        dcs.delete_member(timeout).await
    }

    /// `Done` if the member key is this agent's. That needs no request unless the key may have changed or expired.
    async fn confirm(&self, dcs: &dyn Dcs, timeout: Duration) -> WriteResult {
        let is_deleted = self.0.is_deleted.read().await;
        let write = {
            let ownership = locked(&self.0.ownership);
            (ownership.lost_to.is_none() && !*is_deleted).then(|| (ownership.record.clone(), ownership.replaces))
        };
        let Some((record, replaces)) = write else { return WriteResult::Conflict };
        let result = dcs.take_member(&record, replaces, timeout).await;
        if let (WriteResult::Done(_), mut ownership) = (&result, locked(&self.0.ownership))
            && ownership.replaces == replaces
        {
            ownership.replaces = Some(self.0.agent);
        }
        result
    }

    /// Runs a write that gets the lock. The lock counts only if the member key is still this agent's: the key may have
    /// expired since the last read, for example while the host was suspended.
    pub async fn lock(&self, dcs: &dyn Dcs, timeout: Duration, write: impl Future<Output = LockResult>) -> LockResult {
        let deadline = Deadline::after(timeout);
        let result = write.await;
        if let WriteResult::Done(_) | WriteResult::Indeterminate(_) = result {
            locked(&self.0.ownership).lock_written();
        }
        let WriteResult::Done(grant) = result else { return result };
        match self.confirm(dcs, deadline.left()).await {
            WriteResult::Done(_) => WriteResult::Done(grant),
            WriteResult::Conflict => WriteResult::Conflict,
            WriteResult::Indeterminate(reason) => WriteResult::Indeterminate(reason),
            WriteResult::Failed(error) => WriteResult::Indeterminate(error.to_string()),
        }
    }

    /// Fails unless this member's name in `cluster` stands for this agent, so that the core never takes another agent's
    /// lock for its own.
    pub async fn check(&self, dcs: &dyn Dcs, cluster: &Cluster, own: &Report, timeout: Duration) -> Result<(), String> {
        let (name, now) = (&self.0.name, clock::now().mono);
        let verdict = locked(&self.0.ownership).check(Sighting {
            key: cluster.member(name),
            is_lock_in_name: cluster.leader_name() == Some(name),
            has_lease: own.lease_until.is_some_and(|end| now < end),
            now,
            ttl: own.ttl,
        });
        match verdict {
            Verdict::Own => Ok(()),
            Verdict::Lost => Err(self.loss().unwrap_or_default()),
            Verdict::ForeignLock => Err(format!(
                "the leader lock has the name {name}, but this agent has no lease for it; waiting for it to expire"
            )),
            Verdict::Replace => {
                tracing::warn!("the member key of {name} is another agent's (was the DCS restored?); replacing it");
                match self.confirm(dcs, timeout).await {
                    WriteResult::Done(_) => Ok(()),
                    WriteResult::Conflict => Err(format!("another agent is writing the member key of {name}")),
                    WriteResult::Indeterminate(reason) => Err(reason),
                    WriteResult::Failed(error) => Err(error.to_string()),
                }
            }
        }
    }
}

fn address(member: &Member) -> &str {
    member.api_url.as_deref().unwrap_or("an unknown address")
}
