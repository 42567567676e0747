//! Recovers the leader lock after etcd has lost its data. [`Recovery`] has the rules.

use tamada_dcs_http::Deadline;
use tamada_dcs_http::etcd::known_lock::Recovery;
use tamada_dcs_port::kv::{Item, KeyOps, publish_member};
use tamada_dcs_port::{DcsError, WriteResult};
use tamada_net::clock::mono;
use tamada_wire::keys::LEADER;

use crate::client::CallError;
use crate::lock::Replace;
use crate::{Etcd2, locked, request};

impl Etcd2 {
    /// Succeeds when the leader key can be trusted. Sends requests only after a reset.
    pub(crate) async fn recover_lock(&self, deadline: Deadline) -> Result<(), CallError> {
        while let Some(reset) = self.client.last_reset().filter(|reset| !locked(&self.known_lock).is_recovered(*reset))
        {
            locked(&self.versions).clear();
            *locked(&self.restored_lock) = None;
            let found = self.get(LEADER, deadline).await?;
            let lock = found.as_ref().map(|lock| (&lock.value[..], request::index(&lock.version)));
            let recovery = locked(&self.known_lock).recovery(&self.local, lock, reset, mono());
            let result = match (recovery, found) {
                (Recovery::Reclaim, _) => self.write_lock(Replace::Any, deadline).await.map(drop),
                (Recovery::DeleteOwnKey, Some(lock)) => self.delete(LEADER, lock.version, deadline).await.map(drop),
                (Recovery::Trust, Some(lock)) => {
                    *locked(&self.restored_lock) = Some(reset);
                    self.saw_lock(&lock);
                    WriteResult::Done(())
                }
                (Recovery::Trust | Recovery::DeleteOwnKey, None) => WriteResult::Done(()),
                (Recovery::Wait(reason), _) => {
                    self.keep_member_key(deadline).await;
                    return Err(DcsError::Unreachable(reason).into());
                }
            };
            match result {
                WriteResult::Done(()) => locked(&self.known_lock).set_recovered(reset),
                WriteResult::Conflict => {}
                WriteResult::Indeterminate(reason) => {
                    return Err(CallError { error: DcsError::Unreachable(reason), maybe_applied: true });
                }
                WriteResult::Failed(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// A lock that was written after the reset has a valid expiry time.
    pub(crate) fn saw_lock(&self, lock: &Item) {
        locked(&self.restored_lock).take_if(|reset| request::index(&lock.version) > reset.revision);
    }

    /// A restored key keeps the expiry time that it had in the backup, so etcd can delete it while its holder's lease
    /// is running. This member therefore does not take the lock until the holder has renewed it, or that lease is over.
    pub(crate) fn check_restored_lock(&self) -> Result<(), DcsError> {
        match locked(&self.restored_lock).map(|reset| mono().until(reset.old_leases_end)) {
            Some(left) if !left.is_zero() => Err(DcsError::Unreachable(format!(
                "etcd was restored or replaced, and the leader has not renewed its lock since; waiting up to {:.0} s for \
                 its lease to expire",
                left.as_secs_f64().ceil()
            ))),
            Some(_) | None => Ok(()),
        }
    }

    /// The agent does not write its member key while reads fail. A failed write is repeated with the next read.
    async fn keep_member_key(&self, deadline: Deadline) {
        let Some(record) = locked(&self.member).record.clone() else { return };
        self.local.forget_published();
        publish_member(self, &record, deadline).await;
    }
}
