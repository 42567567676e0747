//! Acquiring, renewing, taking and releasing the lock, one transaction at a time.

use std::sync::Arc;

use tamada_model::{MemberName, ShutdownPosition, Takeover};
use tamada_wire::keys::{
    CONFIG, LEADER, PITR, RENEWAL, STATUS, SYNC, UPGRADE, member_key, parse_renewal, parse_status, status_json,
    sync_json,
};

use crate::known::SeenRecord;
use crate::txn::{Compare, Found, Key, LeaseId, Op, Reply, Revision, Txn, is_absent, revision};

/// The limit on attempts when the key keeps changing between the read and the write.
const MAX_ATTEMPTS: u32 = 5;
const LOCK: Key = Key::Known(LEADER);
const RECORD: Key = Key::Known(RENEWAL);

/// The keys that are written together with the lock, and their values.
pub type Updates = Vec<(&'static str, Arc<str>)>;

/// One process of a member, and what it must remember between operations.
#[derive(Clone, Debug)]
pub struct Holder {
    pub name: Arc<str>,
    pub member_key: Key,
    /// The revision of the lock for which a release was last sent. That request may still arrive, and delete the lock
    /// under a running primary, so the key is rewritten before it counts as held again.
    released: Option<Revision>,
    /// The value of `released` before that request.
    released_before: Option<Revision>,
}

impl Holder {
    pub fn new(name: &MemberName) -> Self {
        Self {
            name: name.as_str().into(),
            member_key: Key::made(member_key(name)),
            released: None,
            released_before: None,
        }
    }

    /// Call this when the transaction of an [`Access::Write`] has certainly not been applied. The lock then needs no
    /// rewrite, which a full DCS would refuse.
    pub fn release_failed(&mut self) {
        self.released = self.released_before;
    }

    pub fn is_named_in(&self, lock: &Found) -> bool {
        lock.value == self.name
    }

    fn holds(&self, lock: &Found, lease: LeaseId) -> bool {
        self.is_named_in(lock) && lock.lease == lease && self.released != Some(lock.modified)
    }
}

/// An operation on the lock that awaits the response to its next transaction.
#[derive(Clone, Debug)]
pub struct Operation {
    step: Step,
    /// What must hold of the `renewal` key for a missing lock to be created. See [`Self::following`].
    record: Option<Compare>,
}

#[derive(Clone, Debug)]
enum Step {
    Create(Updates),
    /// Checks that this member holds the lock under its lease.
    Confirm(Updates),
    /// Writes the lock under this member's lease, if the key still has the revision `seen`.
    Rewrite {
        seen: Revision,
        overwrite: Overwrite,
        updates: Updates,
        attempts_left: u32,
    },
    /// Replaces another member's lock and `sync`, if all comparisons hold.
    TakeOver {
        when: Vec<Compare>,
        sync: Arc<str>,
        updates: Updates,
    },
    ReadForRelease(Option<ShutdownPosition>, Updates),
    /// `lock` is the revision of this member's lock, or `None` if the lock was free.
    Release {
        lock: Option<Revision>,
        status: Option<FinalStatus>,
        updates: Updates,
        attempts_left: u32,
    },
}

/// Whose lock may be overwritten.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Overwrite {
    OwnOrFree,
    Any,
}

/// `/status` with the final LSN, and the revision of the value that it replaces.
#[derive(Clone, Debug)]
struct FinalStatus {
    value: Arc<str>,
    replaces: Revision,
}

/// What the next transaction does, which decides how a client sends it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// Renews the lease and reads the lock.
    ConfirmLock,
    /// Renews the lease and may write the lock. It is the kind that must not be applied after its sender has given up.
    WriteLock,
    /// Only reads, linearizably. If it fails, the operation has certainly not been applied.
    Read,
    /// Writes without a lease.
    Write,
}

/// The DCS's response to [`Operation::txn`].
#[derive(Clone, Debug)]
pub struct Response {
    pub reply: Reply,
    /// The revision after the transaction.
    pub revision: Revision,
    /// The lease that the transaction was built with.
    pub lease: LeaseId,
    /// An earlier attempt to send it got no reply.
    pub maybe_applied_earlier: bool,
}

#[derive(Clone, Debug)]
pub enum Next {
    Send(Operation),
    End(LockOutcome),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LockOutcome {
    /// The lock was written, confirmed or deleted at this revision.
    Done(Revision),
    Conflict,
    /// The key changed during every attempt. Nothing was written.
    Contended,
}

impl Operation {
    fn new(step: Step) -> Self {
        Self { step, record: None }
    }

    /// Makes an acquisition or a renewal create a missing lock only if no other member has held the lock since the
    /// record that this client has seen. That member's lock may have vanished before this write arrives.
    #[must_use]
    pub fn following(self, seen: SeenRecord) -> Self {
        let record = match seen {
            SeenRecord::Unread => None,
            SeenRecord::Absent => Some(is_absent(RECORD)),
            SeenRecord::Value(value) => Some(Compare::HasValue(RECORD, value)),
        };
        Self { record, ..self }
    }

    pub fn acquire(updates: Updates) -> Self {
        Self::new(Step::Create(updates))
    }

    pub fn renew(updates: Updates) -> Self {
        Self::new(Step::Confirm(updates))
    }

    pub fn take(updates: Updates) -> Self {
        Self::rewrite(None, Overwrite::Any, updates, MAX_ATTEMPTS)
    }

    pub fn take_over(takeover: &Takeover, updates: Updates) -> Self {
        let versions = [
            (LEADER, Some(&takeover.leader.version)),
            (SYNC, Some(&takeover.sync_version)),
            (CONFIG, Some(&takeover.config_version)),
            (PITR, takeover.pitr_version.as_ref()),
            (UPGRADE, takeover.upgrade_version.as_ref()),
        ];
        let when = versions.map(|(key, version)| Compare::ModifiedAt(Key::Known(key), version.map_or(0, revision)));
        Self::new(Step::TakeOver { when: when.into(), sync: sync_json(&takeover.sync).into(), updates })
    }

    /// `renewal` is the record of the release. It is written only if this member's lock is deleted.
    pub fn release(last: Option<ShutdownPosition>, renewal: Arc<str>) -> Self {
        Self::new(Step::ReadForRelease(last, vec![(RENEWAL, renewal)]))
    }

    fn rewrite(found: Option<&Found>, overwrite: Overwrite, updates: Updates, attempts_left: u32) -> Self {
        Self::new(Step::Rewrite { seen: found.map_or(0, |lock| lock.modified), overwrite, updates, attempts_left })
    }

    /// The same renewal without `/status` and `/failsafe`, or else the same renewal or release without its record. A
    /// full DCS refuses those writes, which must not cost the leader its lock, nor keep it from releasing it.
    pub fn without_updates(&self) -> Option<Self> {
        let mut smaller = self.clone();
        let (Step::Confirm(updates) | Step::Release { updates, status: None, .. }) = &mut smaller.step else {
            return None;
        };
        let count = updates.len();
        updates.retain(|(key, _)| *key == RENEWAL && count > 1);
        (count > 0).then_some(smaller)
    }

    pub fn access(&self) -> Access {
        match &self.step {
            Step::Confirm(_) => Access::ConfirmLock,
            Step::Create(_) | Step::Rewrite { .. } | Step::TakeOver { .. } => Access::WriteLock,
            Step::ReadForRelease(..) => Access::Read,
            Step::Release { .. } => Access::Write,
        }
    }

    /// A short name of the next transaction, for a trace.
    pub fn name(&self) -> &'static str {
        match &self.step {
            Step::Create(_) => "acquire",
            Step::Confirm(_) => "renew",
            Step::Rewrite { .. } => "rewrite the lock",
            Step::TakeOver { .. } => "take over",
            Step::ReadForRelease(..) => "read before a release",
            Step::Release { .. } => "release",
        }
    }

    /// The next transaction. `lease` is used only if [`Self::access`] says so. It is safe to send more than once.
    pub fn txn(&self, holder: &Holder, lease: LeaseId) -> Txn {
        let renew_then = |updates: &[(&'static str, Arc<str>)], last: Op| {
            let puts = updates.iter().map(|(key, value)| put(key, value));
            [Op::KeepAlive(lease)].into_iter().chain(puts).chain([last]).collect()
        };
        let write_lock = || Op::Put { key: LOCK, value: holder.name.clone(), lease };
        let mut txn = match &self.step {
            Step::Create(updates) => Txn {
                when: vec![is_absent(LOCK)],
                then: renew_then(updates, write_lock()),
                otherwise: renew_then(&[], Op::Get(LOCK)),
            },
            Step::Confirm(updates) => Txn {
                when: vec![Compare::HasValue(LOCK, holder.name.clone()), Compare::HasLease(LOCK, lease)],
                then: renew_then(updates, Op::Get(LOCK)),
                otherwise: vec![Op::Get(LOCK)],
            },
            Step::Rewrite { seen, updates, .. } => Txn {
                when: vec![Compare::ModifiedAt(LOCK, *seen)],
                then: renew_then(updates, write_lock()),
                otherwise: vec![Op::Get(LOCK)],
            },
            Step::TakeOver { when, sync, updates } => Txn {
                when: when.clone(),
                then: renew_then(&[&updates[..], &[(SYNC, sync.clone())]].concat(), write_lock()),
                otherwise: vec![Op::Get(LOCK)],
            },
            Step::ReadForRelease(None, _) => Txn::unconditional([Op::Get(LOCK)]),
            Step::ReadForRelease(Some(_), _) => Txn::unconditional([Op::Get(LOCK), Op::Get(Key::Known(STATUS))]),
            Step::Release { lock, status, updates, .. } => release_txn(holder, *lock, status.as_ref(), updates),
        };
        if let Some(record) = self.record_to_compare() {
            txn.when.push(record.clone());
            txn.otherwise.push(Op::Get(RECORD));
        }
        txn
    }

    fn record_to_compare(&self) -> Option<&Compare> {
        let creates_lock =
            matches!(self.step, Step::Create(_) | Step::Rewrite { seen: 0, overwrite: Overwrite::OwnOrFree, .. });
        if creates_lock { self.record.as_ref() } else { None }
    }

    pub fn on_response(&self, holder: &mut Holder, response: &Response) -> Next {
        if let (Some(_), [None, record]) = (self.record_to_compare(), &response.reply.gets[..]) {
            return self.on_changed_record(holder, record.as_ref());
        }
        match self.on_lock(holder, response) {
            Next::Send(next) => Next::Send(Self { record: self.record.clone(), ..next }),
            end @ Next::End(_) => end,
        }
    }

    /// The lock is missing, and its record is not the expected one. A candidate must read again if another member has
    /// written the record, or if another member's record was lost. A holder goes on.
    fn on_changed_record(&self, holder: &Holder, found: Option<&Found>) -> Next {
        // A read rejects a record that is not UTF-8, so no read would end that conflict.
        let parse = |value: &str| {
            if value.contains(char::REPLACEMENT_CHARACTER) { None } else { parse_renewal(value.as_bytes()) }
        };
        let seen = match (&self.step, &self.record) {
            (Step::Create(_), Some(Compare::HasValue(_, seen))) => parse(seen),
            _ => None,
        };
        let last = found.and_then(|found| parse(&found.value)).or(seen);
        if last.is_some_and(|record| *record.holder.as_str() != *holder.name) {
            return Next::End(LockOutcome::Conflict);
        }
        let unchanged = Compare::ModifiedAt(RECORD, found.map_or(0, |found| found.modified));
        Next::Send(Self { step: self.step.clone(), record: Some(unchanged) })
    }

    fn on_lock(&self, holder: &mut Holder, response: &Response) -> Next {
        let (found, done) = (response.reply.found(), |revision| Next::End(LockOutcome::Done(revision)));
        let held = found.filter(|lock| holder.holds(lock, response.lease)).map(|lock| lock.modified);
        let names_another = found.is_some_and(|lock| !holder.is_named_in(lock));
        let rewrite_own = |updates| Next::Send(Self::rewrite(found, Overwrite::OwnOrFree, updates, MAX_ATTEMPTS));
        match (&self.step, held) {
            (Step::Create(_) | Step::Rewrite { .. } | Step::TakeOver { .. }, _) if response.reply.succeeded => {
                done(response.revision)
            }
            // An earlier request has succeeded. This one extends the lease, so its record must be written too.
            (Step::Create(updates) | Step::TakeOver { updates, .. }, Some(_)) => {
                Next::Send(Self::renew(updates.clone()))
            }
            (Step::TakeOver { .. }, None) => Next::End(LockOutcome::Conflict),
            (Step::Confirm(_), Some(revision)) => done(revision),
            (Step::Create(updates), None) => match found {
                Some(lock) if !names_another && lock.lease == response.lease => rewrite_own(updates.clone()),
                Some(_) | None => Next::End(LockOutcome::Conflict),
            },
            (Step::Confirm(_) | Step::Rewrite { overwrite: Overwrite::OwnOrFree, .. }, _) if names_another => {
                Next::End(LockOutcome::Conflict)
            }
            // The key is missing, or has this member's name under another lease.
            (Step::Confirm(updates), None) => rewrite_own(updates.clone()),
            // Only an attempt that was applied has also renewed the lease.
            (Step::Rewrite { .. }, Some(revision)) if response.maybe_applied_earlier => done(revision),
            (Step::Rewrite { attempts_left: ..=1, .. }, _) => Next::End(LockOutcome::Contended),
            (Step::Rewrite { overwrite, updates, attempts_left, .. }, _) => {
                Next::Send(Self::rewrite(found, *overwrite, updates.clone(), attempts_left - 1))
            }
            (Step::ReadForRelease(..), _) if names_another => Next::End(LockOutcome::Conflict),
            (Step::ReadForRelease(last, updates), _) => {
                let status = last.map(|last| final_status(last, response.reply.gets.get(1).and_then(Option::as_ref)));
                Self::send_release(holder, found, status, updates.clone(), MAX_ATTEMPTS)
            }
            (Step::Release { lock: None, .. }, _) => Next::End(LockOutcome::Conflict),
            (Step::Release { .. }, _) if response.reply.succeeded => done(response.revision),
            // The lock was moved to a new lease since it was read.
            (Step::Release { status, updates, attempts_left, .. }, _) if found.is_some() && !names_another => {
                match attempts_left {
                    ..=1 => Next::End(LockOutcome::Contended),
                    left => Self::send_release(holder, found, status.clone(), updates.clone(), left - 1),
                }
            }
            (Step::Release { .. }, _) if response.maybe_applied_earlier => done(response.revision),
            (Step::Release { .. }, _) => Next::End(LockOutcome::Conflict),
        }
    }

    fn send_release(
        holder: &mut Holder,
        own: Option<&Found>,
        status: Option<FinalStatus>,
        updates: Updates,
        attempts_left: u32,
    ) -> Next {
        let lock = own.map(|lock| lock.modified);
        holder.released_before = holder.released;
        holder.released = lock.or(holder.released);
        Next::Send(Self::new(Step::Release { lock, status, updates, attempts_left }))
    }
}

/// Writes `/status` and deletes the lock in one transaction, so that a member that sees the lock free also sees the final
/// LSN.
///
/// If the lock is gone, `/status` is written only if it is unchanged since it was read. Otherwise a delayed release
/// could overwrite the LSN that a later leader published before it was lost.
fn release_txn(holder: &Holder, lock: Option<Revision>, status: Option<&FinalStatus>, updates: &Updates) -> Txn {
    let write = || status.map(|status| put(STATUS, &status.value)).into_iter();
    let unchanged = status.map(|status| Compare::ModifiedAt(Key::Known(STATUS), status.replaces));
    let when = unchanged.into_iter().chain([is_absent(LOCK)]).collect();
    let gone = Txn { when, then: write().collect(), otherwise: Vec::new() };
    let Some(revision) = lock else { return gone };
    Txn {
        when: vec![Compare::ModifiedAt(LOCK, revision), Compare::HasValue(LOCK, holder.name.clone())],
        then: write().chain(updates.iter().map(|(key, value)| put(key, value))).chain([Op::Delete(LOCK)]).collect(),
        otherwise: vec![Op::Txn(Box::new(gone)), Op::Get(LOCK)],
    }
}

fn final_status(last: ShutdownPosition, status: Option<&Found>) -> FinalStatus {
    let present = status.map(|status| parse_status(status.value.as_bytes())).unwrap_or_default();
    FinalStatus {
        value: status_json(&present.ended(last)).into(),
        replaces: status.map_or(0, |status| status.modified),
    }
}

fn put(key: &'static str, value: &Arc<str>) -> Op {
    Op::Put { key: Key::Known(key), value: value.clone(), lease: 0 }
}
