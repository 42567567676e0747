//! Carries out the rules of [`tamada_dcs_lock::name`] for a running agent.

pub mod duplicates;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tamada_dcs_lock::name::{LockStep, LockWrite, NameClaim, Ownership, Sighting, Verdict};
use tamada_model::{AgentId, Cluster, Member, MemberName, Report};
use tamada_os::clock::{Deadline, mono};
use tamada_os::locked;

use crate::{Dcs, DcsError, LockResult, WriteResult};

/// The name of a running agent.
#[derive(Clone)]
pub struct Name(Arc<Shared>);

struct Shared {
    name: MemberName,
    may_be_outdated: bool,
    ownership: Mutex<Ownership>,
    /// Each write of the member key holds this lock for reading.
    is_deleted: tokio::sync::RwLock<bool>,
}

impl Name {
    /// Takes the member key for an agent that is starting.
    pub async fn claim(dcs: &dyn Dcs, name: MemberName, claim: NameClaim, timeout: Duration) -> WriteResult<Self> {
        let may_be_outdated = claim.may_be_outdated;
        let ownership = match dcs.take_member(&claim.write.record, claim.write.replaces, timeout).await.done() {
            Ok(_) => claim.granted(mono()),
            Err(WriteResult::Failed(DcsError::Refused(_))) => claim.deferred(mono()),
            Err(result) => return result,
        };
        let shared = Shared { name, may_be_outdated, ownership: ownership.into(), is_deleted: false.into() };
        WriteResult::Done(Self(Arc::new(shared)))
    }

    pub fn agent(&self) -> AgentId {
        locked(&self.0.ownership).agent()
    }

    /// See [`NameClaim::may_be_outdated`].
    pub fn may_be_outdated(&self) -> bool {
        self.0.may_be_outdated
    }

    /// The message for the operator, if another agent has taken the name.
    pub fn loss(&self) -> Option<String> {
        locked(&self.0.ownership).loss(&self.0.name)
    }

    /// Lets the other members report both agents.
    pub async fn record_loss(&self, dcs: &dyn Dcs) {
        let ownership = locked(&self.0.ownership).clone();
        if let Some((own, owner)) = ownership.rivals() {
            duplicates::record(dcs, &self.0.name, ownership.agent(), own, owner).await;
        }
    }

    /// Writes the member key.
    pub async fn publish(&self, dcs: &dyn Dcs, record: Member, timeout: Duration) -> WriteResult {
        locked(&self.0.ownership).set_record(record);
        self.confirm(dcs, timeout).await
    }

    /// Writes the member key for the last time.
    pub async fn publish_exit(&self, dcs: &dyn Dcs, record: Member, timeout: Duration) -> WriteResult {
        locked(&self.0.ownership).set_last_record(record);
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
        let write = locked(&self.0.ownership).key_write().filter(|_| !*is_deleted);
        let Some(write) = write else { return WriteResult::Conflict };
        let result = dcs.take_member(&write.record, write.replaces, timeout).await;
        if let WriteResult::Done(_) = result {
            locked(&self.0.ownership).key_written(&write);
        }
        result
    }

    /// Runs a write that gets the lock. See [`Ownership::lock_step`].
    pub async fn lock(&self, dcs: &dyn Dcs, timeout: Duration, write: impl Future<Output = LockResult>) -> LockResult {
        let deadline = Deadline::after(timeout);
        let result = write.await;
        let mut ended = LockWrite::Lock(result.outcome());
        loop {
            let step = locked(&self.0.ownership).lock_step(ended);
            match step {
                LockStep::ConfirmKey => ended = LockWrite::Key(self.confirm(dcs, deadline.left()).await.outcome()),
                LockStep::Stands => return result,
                LockStep::Conflict => return WriteResult::Conflict,
                LockStep::Indeterminate(reason) => return WriteResult::Indeterminate(reason),
            }
        }
    }

    /// Fails unless this member's name in `cluster` stands for this agent.
    pub async fn check(&self, dcs: &dyn Dcs, cluster: &Cluster, own: &Report, timeout: Duration) -> Result<(), String> {
        let name = &self.0.name;
        let verdict = locked(&self.0.ownership).check(Sighting::new(cluster, own, mono()));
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
