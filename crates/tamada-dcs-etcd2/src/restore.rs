//! Recovers the leader lock after etcd has lost its data. [`Recovery`] has the rules.

use tamada_dcs_http::Deadline;
use tamada_dcs_http::etcd::known_lock::Recovery;
use tamada_dcs_port::kv::{KeyOps, publish_member};
use tamada_dcs_port::{DcsError, WriteResult};
use tamada_net::clock::mono;
use tamada_wire::keys::LEADER;

use crate::lock::Replace;
use crate::{Etcd2, locked, request};

impl Etcd2 {
    /// Succeeds when the leader key can be trusted. Sends requests only after a reset.
    pub(crate) async fn recover_lock(&self, deadline: Deadline) -> Result<(), DcsError> {
        while let Some(reset) = self.client.last_reset().filter(|reset| !locked(&self.known_lock).is_recovered(*reset))
        {
            locked(&self.versions).clear();
            let found = self.get(LEADER, deadline).await?;
            let lock = found.as_ref().map(|lock| (&lock.value[..], request::index(&lock.version)));
            let recovery = locked(&self.known_lock).recovery(&self.local, lock, reset, mono());
            let result = match (recovery, found) {
                (Recovery::Reclaim, _) => self.write_lock(Replace::Any, deadline).await.map(drop),
                (Recovery::DeleteOwnKey, Some(lock)) => self.delete(LEADER, lock.version, deadline).await.map(drop),
                (Recovery::Trust, _) | (Recovery::DeleteOwnKey, None) => WriteResult::Done(()),
                (Recovery::Wait(reason), _) => {
                    self.keep_member_key(deadline).await;
                    return Err(DcsError::Unreachable(reason));
                }
            };
            match result {
                WriteResult::Done(()) => locked(&self.known_lock).set_recovered(reset),
                WriteResult::Conflict => {}
                WriteResult::Indeterminate(reason) => return Err(DcsError::Unreachable(reason)),
                WriteResult::Failed(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// The agent does not write its member key while reads fail. A failed write is repeated with the next read.
    async fn keep_member_key(&self, deadline: Deadline) {
        let Some(record) = locked(&self.member).record.clone() else { return };
        self.local.forget_published();
        publish_member(self, &record, deadline).await;
    }
}
