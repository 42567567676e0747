//! Reads the cluster and writes the lock on any backend, as [`KnownLock`] allows.
//!
//! A backend only notices resets, reports the `renewal` key from its watch, and writes that key with the lock.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tamada_dcs_lock::known::{KnownLock, Reading, Recovery, Reset, SeenRecord};
use tamada_model::{Cluster, MemberName, Mono, ShutdownPosition, Takeover};
use tamada_os::clock::{Deadline, mono};
use tamada_os::locked;
use tamada_wire::keys::{self, RENEWAL};
use tracing::warn;

use crate::backend::{Intent, Item, KvBackend};
use crate::local_state::PendingWrites;
use crate::{DcsError, Grant, LockResult, Renewal, WriteResult};

/// What one client knows about the lock. Its requests and its watch share it.
#[derive(Clone)]
pub(crate) struct SharedLock(Arc<Mutex<KnownLock>>);

pub(crate) enum LockClaim {
    Acquire,
    Renew(Renewal),
    Take,
    TakeOver(Takeover),
}

/// Why a read has no result.
pub(crate) enum ReadError {
    Failed(DcsError),
    /// The DCS works, but its leader key cannot be trusted yet.
    Recovering(DcsError),
    /// A write that was to recover the lock got no response.
    Indeterminate(String),
}

impl ReadError {
    pub fn into_error(self) -> DcsError {
        match self {
            Self::Failed(error) | Self::Recovering(error) => error,
            Self::Indeterminate(reason) => DcsError::unreachable(reason),
        }
    }
}

impl SharedLock {
    pub fn new(me: MemberName, is_extensible: bool) -> Self {
        Self(Arc::new(Mutex::new(KnownLock::new(me).with_extensions(is_extensible))))
    }

    pub fn known(&self) -> MutexGuard<'_, KnownLock> {
        locked(&self.0)
    }

    /// The loop repeats only after a reset or a write, and every request in it fails once the deadline has passed.
    pub async fn read<T: KvBackend>(&self, backend: &T, deadline: Deadline) -> Result<Cluster, ReadError> {
        loop {
            let (reset, asked_at) = (backend.last_reset(), mono());
            let items = backend.list(deadline).await;
            if backend.last_reset() != reset {
                continue;
            }
            let items = items.map_err(ReadError::Failed)?;
            let entries: Vec<_> = items.iter().map(Item::entry).collect();
            backend.local().forget_overwritten(&entries);
            let cluster = keys::parse_cluster(entries);
            let renewal = items.iter().find(|item| item.key == RENEWAL).map(|item| &item.value[..]);
            let reading = Reading { cluster: &cluster, renewal, reset, asked_at, ttl: backend.local().times().ttl };
            let knew_of_loss = self.known().lost(mono()).is_some_and(|lost| lost.holder.is_none());
            let recovery = self.known().on_read(reading, mono());
            let written = match recovery {
                Recovery::Trust => {
                    self.rule_out_extension(backend, deadline).await;
                    let lost_lock = self.known().lost(mono()).filter(|_| cluster.is_unlocked());
                    if !knew_of_loss && lost_lock.as_ref().is_some_and(|lost| lost.holder.is_none()) {
                        warn!("{} has lost the keys of the leader (restored from a backup, or wiped?)", T::NAME);
                    }
                    return Ok(Cluster { lost_lock, outdated_sync: self.known().outdated_sync(), ..cluster });
                }
                Recovery::Wait { until } => return Err(ReadError::Recovering(waiting(T::NAME, until))),
                Recovery::Reclaim { until } => self.reclaim(backend, &cluster, reset, until, deadline).await,
                Recovery::DeleteOwnKey => self.release(backend, None, deadline).await.map(drop),
            };
            match written {
                WriteResult::Done(()) | WriteResult::Conflict => {}
                WriteResult::Indeterminate(reason) => return Err(ReadError::Indeterminate(reason)),
                WriteResult::Failed(error) => return Err(ReadError::Failed(error)),
            }
        }
    }

    /// Without an answer the wait goes on, and the read still counts.
    async fn rule_out_extension<T: KvBackend>(&self, backend: &T, deadline: Deadline) {
        let Some(extension) = self.known().extension_in_doubt(mono()) else { return };
        if backend.rules_out_extension(extension.ttl, Deadline::after(deadline.left() / 2)).await {
            self.known().on_extension_ruled_out(&extension);
        }
    }

    pub async fn extend<T: KvBackend>(&self, backend: &T, ttl: Duration) -> bool {
        let started = mono();
        let Some(end) = self.known().own_lease(started) else { return false };
        let must_read = self.known().must_read(backend.last_reset(), started);
        !must_read
            && backend.extend(ttl, Deadline::after(started.until(end))).await
            && self.known().on_extended(started + ttl, mono())
    }

    /// Once the lease has ended, the key may be a successor's lock.
    async fn reclaim<T: KvBackend>(
        &self,
        backend: &T,
        found: &Cluster,
        reset: Reset,
        lease_end: Mono,
        deadline: Deadline,
    ) -> WriteResult<()> {
        let deadline = deadline.min(Deadline::after(mono().until(lease_end)));
        let result = self.write(backend, &LockClaim::Take, SeenRecord::Unread, reset, deadline).await;
        let other = found.leader_name().filter(|name| *name != backend.local().me());
        if let (WriteResult::Done(_), Some(other)) = (&result, other) {
            warn!("the restored leader key named {other}; replaced it, because this member's lease is still running");
        }
        result.map(drop)
    }

    /// Tries again if the backend notices a reset during the write, so that the leader keeps its lock.
    pub async fn claim<T: KvBackend>(&self, backend: &T, claim: LockClaim, deadline: Deadline) -> LockResult {
        let mut unanswered = None;
        loop {
            let reset = backend.last_reset();
            let must_read = self.known().must_read(reset, mono());
            let read = match must_read {
                true => self.read(backend, deadline).await.map(drop),
                false => Ok(()),
            };
            // This comes first, so that a concurrent read cannot make the write follow an unchecked record.
            let seen = self.known().seen_record();
            let is_allowed = match claim {
                LockClaim::Acquire | LockClaim::Renew(_) => self.known().may_acquire(mono()),
                LockClaim::Take | LockClaim::TakeOver(_) => self.known().may_take(mono()),
            };
            let result = match read {
                Err(ReadError::Indeterminate(reason)) => WriteResult::Indeterminate(reason),
                Err(ReadError::Failed(error) | ReadError::Recovering(error)) => WriteResult::Failed(error),
                Ok(()) if backend.last_reset() != reset => continue,
                Ok(()) if is_allowed => self.write(backend, &claim, seen, reset, deadline).await,
                Ok(()) => self.record(backend, WriteResult::Conflict),
            };
            let is_interrupted = backend.last_reset() != reset && !deadline.has_passed();
            match (result, unanswered) {
                (WriteResult::Indeterminate(reason), _) if is_interrupted => unanswered = Some(reason),
                (WriteResult::Failed(_), earlier) if is_interrupted => unanswered = earlier,
                (WriteResult::Failed(error), Some(_)) => return WriteResult::Indeterminate(error.to_string()),
                (result, _) => return result,
            }
        }
    }

    /// Writes the lock with a new record. The grant never exceeds the ttl that the record has announced.
    async fn write<T: KvBackend>(
        &self,
        backend: &T,
        claim: &LockClaim,
        seen: SeenRecord,
        reset: Reset,
        deadline: Deadline,
    ) -> LockResult {
        let (started, requested) = (mono(), backend.local().times().lock_ttl);
        let announced = backend.granted_ttl().map_or(requested, |granted| granted.min(requested));
        let mut pending = match claim {
            LockClaim::Renew(renewal) => backend.local().pending_writes(renewal),
            LockClaim::Acquire | LockClaim::Take | LockClaim::TakeOver(_) => PendingWrites::default(),
        };
        pending.set_renewal(self.next_record(Some(announced)), seen);
        let result = match claim {
            LockClaim::Acquire => backend.lock(Intent::Acquire, &mut pending, deadline).await,
            LockClaim::Renew(_) => backend.lock(Intent::Renew, &mut pending, deadline).await,
            LockClaim::Take => backend.lock(Intent::Take, &mut pending, deadline).await,
            LockClaim::TakeOver(takeover) => backend.take_over(takeover, &mut pending, deadline).await,
        };
        if backend.last_reset() != reset && !matches!(result, WriteResult::Failed(_)) {
            return WriteResult::Indeterminate(interrupted(T::NAME));
        }
        let limit = if announced < requested { announced } else { Duration::MAX };
        let result = self.record(backend, result.map(|grant| Grant { ttl: grant.ttl.min(limit), ..grant }));
        if let WriteResult::Done(grant) = &result {
            self.known().on_granted(grant.version.clone(), started + grant.ttl.min(announced), reset, mono());
            backend.local().remember(&pending);
        }
        result
    }

    /// Records whether this member holds the lock, if the result shows that.
    fn record<T: KvBackend>(&self, backend: &T, result: LockResult) -> LockResult {
        match &result {
            WriteResult::Done(_) => backend.local().set_leading(true),
            WriteResult::Conflict => self.give_up(backend),
            WriteResult::Indeterminate(_) | WriteResult::Failed(_) => {}
        }
        result
    }

    pub async fn release<T: KvBackend>(
        &self,
        backend: &T,
        last: Option<ShutdownPosition>,
        deadline: Deadline,
    ) -> WriteResult {
        self.give_up(backend);
        backend.release(last, &self.next_record(None), deadline).await
    }

    fn give_up<T: KvBackend>(&self, backend: &T) {
        backend.local().set_leading(false);
        self.known().on_lease_given_up();
    }

    fn next_record(&self, ttl: Option<Duration>) -> String {
        self.known().next_record(ttl, tamada_os::clock::now().wall.micros().try_into().unwrap_or(0))
    }
}

fn waiting(dcs: &str, until: Mono) -> DcsError {
    DcsError::unreachable(format!(
        "{dcs} was restored or replaced; waiting up to {:.0} s for the leader to write its lock again, or for its lease \
         to expire",
        mono().until(until).as_secs_f64().ceil()
    ))
}

/// Why a write of the lock ends when the backend notices a reset.
pub fn interrupted(dcs: &str) -> String {
    format!("{dcs} was restored or replaced during the request")
}
