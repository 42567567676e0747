//! Carries the transactions of the lock protocol, which the real backends share, to the DCS model.

use std::sync::Arc;
use std::time::Duration;

use tamada_core::DcsWrite;
use tamada_dcs_lock::known::{Reading, Recovery};
use tamada_dcs_lock::txn::{LeaseId, version};
use tamada_dcs_lock::{Access, LockOutcome, Next, Operation, Response, Updates as LockUpdates};
use tamada_model::{Cluster, LostLock, Mono, ShutdownPosition, WriteOutcome};

use super::client::{Client, NextStep, WriteReply};
use super::own_keys::{Leading, Updates, WrittenLock};
use super::request::{Attempt, EarlierAttempt, LeasedOp, Payload, Request, Step};

impl Client {
    /// Begins a write of the lock with a new record.
    pub(super) fn claim(
        &mut self,
        begin: impl FnOnce(LockUpdates) -> Operation,
        mut updates: Updates,
        now: Mono,
    ) -> Request {
        let ttl = self.lease.usable(self.ttl).map_or(self.ttl, |_| self.ttl.min(self.granted_ttl()));
        let record = self.known.next_record(Some(ttl), sequence_floor(now)).into();
        updates.claim = Some(WrittenLock { record, started: now, ttl, reset: self.reset });
        self.lock(begin(updates.values()).following(self.known.seen_record()), updates, now)
    }

    /// Carries out what [`KnownLock`](tamada_dcs_lock::known::KnownLock) makes of a read. The caller reads again after
    /// a write.
    pub(super) fn on_cluster(
        &mut self,
        cluster: Arc<Cluster>,
        renewal: Option<&str>,
        is_extended: bool,
        asked_at: Mono,
        now: Mono,
    ) -> NextStep {
        let (renewal, reset, ttl) = (renewal.map(str::as_bytes), self.reset, self.longest_ttl);
        match self.known.on_read(Reading { cluster: &cluster, renewal, reset, asked_at, ttl }, now) {
            Recovery::Trust => {
                // The voters' answer comes with the read, so it counts from when that was sent.
                if let Some(extension) = self.known.extension_in_doubt(asked_at).filter(|_| !is_extended) {
                    self.known.on_extension_ruled_out(&extension);
                }
                match (self.known.lost(now).filter(|_| cluster.is_unlocked()), self.known.outdated_sync()) {
                    (None, None) => NextStep::Cluster(cluster),
                    (lost_lock, outdated_sync) => {
                        NextStep::Cluster(Arc::new(Cluster { lost_lock, outdated_sync, ..(*cluster).clone() }))
                    }
                }
            }
            Recovery::Wait { .. } => NextStep::Untrusted,
            Recovery::Reclaim { .. } => NextStep::Send(self.claim(Operation::take, Updates::default(), now)),
            Recovery::DeleteOwnKey => NextStep::Send(self.release(None, now)),
        }
    }

    /// Call this before the first request.
    pub fn use_extensions(&mut self, is_extensible: bool) {
        self.known = self.known.clone().with_extensions(is_extensible);
    }

    pub fn extend(&self, ttl: Duration, now: Mono) -> Option<Request> {
        let may_extend = self.known.own_lease(now).is_some() && !self.known.must_read(self.reset, now);
        let lease = self.lease.usable(ttl).filter(|_| may_extend)?;
        Some(Request::new(Payload::Extend(lease), Step::Extend { lease, ttl }, now))
    }

    pub(super) fn on_extension_reply(&mut self, lease: LeaseId, ttl: Duration, written: WriteReply<'_>) -> NextStep {
        if !written.reply.succeeded || !self.known.on_extended(written.sent_at + ttl, written.now) {
            return NextStep::conflict();
        }
        self.lease.renewed(lease, written.sent_at);
        NextStep::Written(WriteOutcome::Done)
    }

    /// Whether the cluster must be read before this write.
    pub fn must_read(&self, write: &DcsWrite, now: Mono) -> bool {
        write.requests_lock() && self.known.must_read(self.reset, now)
    }

    /// Whether this write is a conflict without being sent.
    pub fn refuses(&self, write: &DcsWrite, now: Mono) -> bool {
        let overwrites = matches!(write, DcsWrite::Take | DcsWrite::TakeOver(_));
        let is_allowed = if overwrites { self.known.may_take(now) } else { self.known.may_acquire(now) };
        write.requests_lock() && !is_allowed
    }

    pub fn on_watched(&mut self, renewal: &str, now: Mono) {
        self.known.on_watched(renewal.as_bytes(), now);
    }

    pub fn dismiss(&mut self, lost: &LostLock, now: Mono) {
        self.known.dismiss(lost, now);
    }

    pub fn give_up_lease(&mut self) {
        self.known.on_lease_given_up();
    }

    /// `updates` are the values that the operation writes along with the lock.
    pub(super) fn lock(&mut self, operation: Operation, updates: Updates, now: Mono) -> Request {
        match operation.access() {
            Access::ConfirmLock | Access::WriteLock => {
                self.under_lease(LeasedOp::Lock(operation, updates), Attempt::First, now)
            }
            Access::Read | Access::Write => {
                Request::write(operation.txn(&self.holder, 0), Step::Release(operation), now)
            }
        }
    }

    pub(super) fn release(&mut self, last: Option<ShutdownPosition>, now: Mono) -> Request {
        self.own_keys.set_leading(Leading::No);
        self.known.on_lease_given_up();
        let release = Operation::release(last, self.known.next_record(None, sequence_floor(now)).into());
        match self.lease.has_pending_lock_write() {
            true => self.under_lease(LeasedOp::Release(release), Attempt::First, now),
            false => self.lock(release, Updates::default(), now),
        }
    }

    pub(super) fn on_lock_reply(
        &mut self,
        operation: &Operation,
        updates: &Updates,
        lease: LeaseId,
        written: WriteReply<'_>,
    ) -> NextStep {
        let maybe_applied_earlier = written.earlier_attempt == EarlierAttempt::MaybeDone;
        if maybe_applied_earlier && operation.access() == Access::WriteLock {
            self.lease.mark_pending_lock_write();
        }
        let response =
            Response { reply: written.reply.clone(), revision: written.revision, lease, maybe_applied_earlier };
        match operation.on_response(&mut self.holder, &response) {
            Next::Send(next) => NextStep::Send(self.lock(next, updates.clone(), written.now)),
            Next::End(LockOutcome::Done(revision)) => {
                if matches!(operation.access(), Access::ConfirmLock | Access::WriteLock) {
                    self.own_keys.set_leading(Leading::Yes);
                    self.own_keys.remember(updates, written.revision);
                }
                if let Some(WrittenLock { started, ttl, reset, .. }) = &updates.claim {
                    let until = *started + self.granted_ttl().min(*ttl);
                    self.known.on_granted(version(revision), until, *reset, written.now);
                }
                self.done(revision)
            }
            Next::End(LockOutcome::Conflict) => {
                self.own_keys.set_leading(Leading::No);
                self.known.on_lease_given_up();
                NextStep::conflict()
            }
            Next::End(LockOutcome::Contended) => {
                NextStep::Written(WriteOutcome::Failed("the leader key changed during every attempt".to_owned()))
            }
        }
    }
}

/// The hosts' clocks differ, as calendar clocks may.
fn sequence_floor(now: Mono) -> u64 {
    now.since_boot().as_micros() as u64
}
