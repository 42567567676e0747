//! The leader lock: the node `leader`, with the member's name as its value, as an ephemeral node of the lease session.
//!
//! The ensemble's leader expires sessions. A follower answers a ping or a read by itself and reports it up to half a
//! tick later, or never if it fails first. A reply therefore proves no renewal. An acquisition or renewal does this:
//!
//! 1. It connects again and resumes the session. The follower answers only after the leader has restarted the timeout.
//! 2. It commits a transaction over that connection, so that leader still had a quorum. Any later leader restarts the
//!    timeout once more.

use tamada_dcs::backend::{Intent, KvBackend, LockOps};
use tamada_dcs::local_state::PendingWrites;
use tamada_dcs::{DcsError, Grant, LockResult, Reset, WriteResult, interrupted};
use tamada_model::ShutdownPosition;
use tamada_os::clock::{Deadline, mono};
use tamada_os::locked;
use tamada_wire::keys::{LEADER, RENEWAL, STATUS, member_key, parse_status, status_json};

use crate::zookeeper::backend::ZooKeeper;
use crate::zookeeper::call::Call;
use crate::zookeeper::protocol::{Lifetime, NodeWatch, Request};
use crate::zookeeper::session::Via;
use crate::zookeeper::txn::{Txn, key_version};

impl LockOps for ZooKeeper {
    async fn lock(&self, intent: Intent, pending: &mut PendingWrites, deadline: Deadline) -> LockResult {
        let mut call = Call::new(self, Via::LeaseConnectedAfter(mono()), deadline);
        let epoch = self.last_reset().epoch;
        let mut result = self.write_lock(&mut call, intent, pending, epoch).await;
        // A quota or an ACL that refuses `/status` must not cost the leader its lock.
        while let Err(DcsError::Refused(reason)) = result.clone()
            && pending.shrink()
        {
            result = self.write_lock(&mut call, intent, pending, epoch).await;
            if matches!(result, Ok(WriteResult::Done(_))) {
                self.local.log_status_not_written(&reason.text);
            }
        }
        call.outcome(result)
    }

    async fn release(&self, last: Option<ShutdownPosition>, renewal: &str, deadline: Deadline) -> WriteResult {
        let mut call = Call::new(self, Via::Lease, deadline);
        let mut result = self.delete_lock(&mut call, last, Some(renewal)).await;
        // A refused `/status` must not keep the lock held: touching the member key would renew it for ever.
        for renewal in [Some(renewal), None] {
            let Err(DcsError::Refused(reason)) = result.clone() else { break };
            result = self.delete_lock(&mut call, None, renewal).await;
            if matches!(result, Ok(WriteResult::Done(_))) {
                tracing::warn!("released the lock without writing the status key: {reason}");
            }
        }
        call.outcome(result)
    }

    fn last_reset(&self) -> Reset {
        locked(&self.data_loss).last_reset()
    }
}

impl ZooKeeper {
    async fn write_lock(
        &self,
        call: &mut Call<'_>,
        intent: Intent,
        pending: &PendingWrites,
        epoch: u64,
    ) -> Result<LockResult, DcsError> {
        let keys: Vec<_> = [LEADER].into_iter().chain(pending.values().map(|(key, _)| key)).collect();
        loop {
            let mut txn = Txn::begin(call, &keys).await?;
            let (link, found) = (txn.link.clone(), txn.node(LEADER).cloned());
            if link.epoch != epoch {
                return Err(DcsError::unreachable(interrupted(Self::NAME)));
            }
            let has_own_name = found.as_ref().is_some_and(|node| self.local.is_me(&node.value));
            let held = found.as_ref().filter(|node| has_own_name && txn.owns(node));
            match (held, &found, intent) {
                (Some(node), _, _) => txn.check(&self.path(LEADER), node.stat.version),
                (None, None, _) | (None, Some(_), Intent::Take) => {}
                (None, Some(_), Intent::Renew) if has_own_name => self.require_owner_alive(call, &mut txn).await?,
                (None, Some(_), Intent::Acquire | Intent::Renew) => return Ok(WriteResult::Conflict),
            }
            if held.is_none() {
                txn.put(call, LEADER, &self.local.name(), Lifetime::Ephemeral);
            }
            for (key, value) in pending.values() {
                txn.put(call, key, value.as_bytes(), Lifetime::Persistent);
            }
            txn.fence();
            if let Some(written) = txn.commit(call).await? {
                let version = held.map_or(written, |node| key_version(node.stat.mzxid));
                return Ok(WriteResult::Done(Grant { version, ttl: link.granted }));
            }
        }
    }

    /// Writes `/status` and deletes the lock in one transaction, so that a member that sees the lock free also sees the
    /// final LSN. `/status` is also written if the lock has expired and there is no new leader.
    async fn delete_lock(
        &self,
        call: &mut Call<'_>,
        last: Option<ShutdownPosition>,
        renewal: Option<&str>,
    ) -> Result<WriteResult, DcsError> {
        let keys: Vec<_> =
            [Some(LEADER), last.and(Some(STATUS)), renewal.and(Some(RENEWAL))].into_iter().flatten().collect();
        loop {
            let mut txn = Txn::begin(call, &keys).await?;
            let is_held = match txn.node(LEADER) {
                Some(node) if self.local.is_me(&node.value) => true,
                Some(_) | None if call.maybe_applied => return Ok(WriteResult::Done(key_version(0))),
                None if last.is_some() => false,
                Some(_) | None => return Ok(WriteResult::Conflict),
            };
            self.require_owner_alive(call, &mut txn).await?;
            if let Some(last) = last {
                let status = parse_status(txn.node(STATUS).map_or(&[][..], |node| &node.value));
                txn.put(call, STATUS, status_json(&status.ended(last)).as_bytes(), Lifetime::Persistent);
            }
            if let Some(renewal) = renewal.filter(|_| is_held) {
                txn.put(call, RENEWAL, renewal.as_bytes(), Lifetime::Persistent);
            }
            txn.delete(call, LEADER);
            txn.fence();
            if let Some(version) = txn.commit(call).await? {
                return Ok(if is_held { WriteResult::Done(version) } else { WriteResult::Conflict });
            }
        }
    }

    /// Guards the removal of a lock that Patroni has left on this member. That lock can expire after it was read, and
    /// another Patroni's lock would have the same version, 0. This member's key expires with it, so the transaction
    /// checks that key if it belongs to the same session.
    async fn require_owner_alive(&self, call: &mut Call<'_>, txn: &mut Txn) -> Result<(), DcsError> {
        let Some(lock) = txn.node(LEADER).map(|node| node.stat).filter(|lock| lock.version == 0) else { return Ok(()) };
        let (member, leader) = (self.path(&member_key(self.local.me())), self.path(LEADER));
        let (_, replies) =
            call.read([Request::exists(&member, NodeWatch::No), Request::exists(&leader, NodeWatch::No)]).await?;
        if replies[1].stat()? != Some(lock) {
            txn.invalidate();
        } else if let Some(member_key) = replies[0].stat()?.filter(|member_key| member_key.owner == lock.owner) {
            txn.check(&member, member_key.version);
        }
        Ok(())
    }
}
