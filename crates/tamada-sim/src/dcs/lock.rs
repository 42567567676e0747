//! The leader lock: the `leader` key with the member's name, under the member's lease.
//!
//! The holder counts the TTL from the moment it sent the request. So every transaction that confirms the lock also
//! renews the lease.

use tamada_core::WriteOutcome;
use tamada_model::{Mono, ShutdownPosition};
use tamada_wire::keys::{LEADER, STATUS, parse_status, status_json};

use super::client::{Client, NextStep, WriteReply};
use super::own_keys::{Leading, Updates};
use super::request::{Attempt, EarlierAttempt, LeasedOp, Request, Step};
use super::txn::{Compare, Found, Key, LeaseId, Op, Revision, Txn, is_absent};

/// How often the client retries if the key changes between its read and its write.
const MAX_ATTEMPTS: u32 = 5;
const KEY: Key = Key::Known(LEADER);

/// Whose lock a request may overwrite.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Overwrite {
    OwnOrAbsent,
    Any,
}

/// Building requests.
impl Client {
    pub(super) fn take(&mut self, now: Mono) -> Request {
        let op = LeasedOp::Seize { seen: 0, whose: Overwrite::Any, updates: Updates::default(), tries: MAX_ATTEMPTS };
        self.under_lease(op, Attempt::First, now)
    }

    /// Replaces an indeterminate lease first, so that no earlier request can recreate the key after the release.
    pub(super) fn release(&mut self, last: Option<ShutdownPosition>, now: Mono) -> Request {
        self.own_keys.set_leading(Leading::No);
        match self.lease.is_indeterminate() {
            true => self.under_lease(LeasedOp::Release { last }, Attempt::First, now),
            false => self.read_before_release(last, now),
        }
    }

    pub(super) fn read_before_release(&self, last: Option<ShutdownPosition>, now: Mono) -> Request {
        let gets = Txn::unconditional([Op::Get(KEY), Op::Get(Key::Known(STATUS))]);
        Request::write(gets, Step::ReadBeforeRelease { last }, now)
    }

    pub(super) fn acquire_txn(&self, lease: LeaseId) -> Txn {
        Txn {
            when: vec![is_absent(KEY)],
            then: vec![Op::KeepAlive(lease), self.lock_under(lease)],
            otherwise: vec![Op::KeepAlive(lease), Op::Get(KEY)],
        }
    }

    pub(super) fn renew_txn(&self, lease: LeaseId, updates: &Updates) -> Txn {
        let mut then = vec![Op::KeepAlive(lease)];
        then.extend(updates.puts());
        then.push(Op::Get(KEY));
        let when = vec![Compare::HasValue(KEY, self.own_keys.name.clone()), Compare::HasLease(KEY, lease)];
        Txn { when, then, otherwise: vec![Op::Get(KEY)] }
    }

    pub(super) fn seize_txn(&self, lease: LeaseId, seen: Revision, updates: &Updates) -> Txn {
        let mut then = vec![Op::KeepAlive(lease)];
        then.extend(updates.puts());
        then.push(self.lock_under(lease));
        Txn { when: vec![Compare::ModifiedAt(KEY, seen)], then, otherwise: vec![Op::Get(KEY)] }
    }

    fn lock_under(&self, lease: LeaseId) -> Op {
        Op::Put { key: KEY, value: self.own_keys.name.clone(), lease }
    }
}

/// Deletes the lock if it is the one created at `since`, and publishes the final position unless a new lock exists. If
/// the lock is already gone, `status` is written only if it has not changed since it was read.
pub(super) fn release_txn(since: Option<Revision>, status: Option<(Op, Revision)>) -> Txn {
    let unchanged = status.iter().map(|(_, seen)| Compare::ModifiedAt(Key::Known(STATUS), *seen));
    let when = unchanged.chain([is_absent(KEY)]).collect();
    let status = status.map(|(write, _)| write);
    let gone = Txn { when, then: status.iter().cloned().collect(), otherwise: Vec::new() };
    match since {
        Some(since) => Txn {
            when: vec![Compare::CreatedAt(KEY, since)],
            then: status.into_iter().chain([Op::Delete(KEY)]).collect(),
            otherwise: vec![Op::Txn(Box::new(gone))],
        },
        None => gone,
    }
}

/// Handling responses.
impl Client {
    /// The member's own name under its own lease means that an earlier attempt succeeded.
    pub(super) fn acquired(&mut self, lease: LeaseId, response: WriteReply<'_>) -> NextStep {
        self.mark_if_indeterminate(response.earlier_attempt);
        match response.reply.found() {
            None if response.reply.succeeded => self.lock_held(response.revision),
            Some(found) if self.own_keys.holds(found, lease) => self.lock_held(found.modified),
            Some(_) | None => self.lock_held_by_other(),
        }
    }

    pub(super) fn renewed(&mut self, updates: &Updates, response: WriteReply<'_>) -> NextStep {
        match response.reply.found() {
            Some(found) if response.reply.succeeded => {
                let step = self.lock_held(found.modified);
                self.own_keys.remember(updates, response.revision);
                step
            }
            Some(found) if !self.own_keys.is_me(found) => self.lock_held_by_other(),
            at => self.seize(at, Overwrite::OwnOrAbsent, updates.clone(), MAX_ATTEMPTS, response.now),
        }
    }

    /// If the key has changed since it was read, the client decides again from the new value.
    pub(super) fn seized(
        &mut self,
        lease: LeaseId,
        overwrite: Overwrite,
        updates: &Updates,
        tries_left: u32,
        response: WriteReply<'_>,
    ) -> NextStep {
        self.mark_if_indeterminate(response.earlier_attempt);
        if response.reply.succeeded {
            let step = self.lock_held(response.revision);
            self.own_keys.remember(updates, response.revision);
            return step;
        }
        match response.reply.found() {
            // An earlier attempt succeeded, but its response was lost.
            Some(found)
                if response.earlier_attempt == EarlierAttempt::MaybeDone && self.own_keys.holds(found, lease) =>
            {
                self.lock_held(found.modified)
            }
            Some(found) if overwrite == Overwrite::OwnOrAbsent && !self.own_keys.is_me(found) => {
                self.lock_held_by_other()
            }
            at if tries_left > 1 => self.seize(at, overwrite, updates.clone(), tries_left - 1, response.now),
            Some(_) | None => {
                NextStep::Written(WriteOutcome::Failed("the leader key changed during every attempt".to_owned()))
            }
        }
    }

    pub(super) fn on_read_before_release(
        &mut self,
        last: Option<ShutdownPosition>,
        response: WriteReply<'_>,
    ) -> NextStep {
        let mut gets = response.reply.gets.iter().map(Option::as_ref);
        let (leader, status) = (gets.next().flatten(), gets.next().flatten());
        let since = match leader {
            Some(found) if self.own_keys.is_me(found) => Some(found.created),
            Some(_) => return NextStep::conflict(),
            None => None,
        };
        let seen = status.map_or(0, |found| found.modified);
        let status = last.map(|last| (final_status_op(last, status), seen));
        NextStep::Send(Request::write(release_txn(since, status), Step::Release { since }, response.now))
    }

    pub(super) fn released(&mut self, since: Option<Revision>, response: WriteReply<'_>) -> NextStep {
        match (since, response.earlier_attempt) {
            (Some(_), _) if response.reply.succeeded => self.done(response.revision),
            (Some(_), EarlierAttempt::MaybeDone) => self.done(response.revision),
            (Some(_), EarlierAttempt::Nothing) | (None, _) => NextStep::conflict(),
        }
    }

    fn seize(&mut self, at: Option<&Found>, overwrite: Overwrite, updates: Updates, tries: u32, now: Mono) -> NextStep {
        let seen = at.map_or(0, |found| found.modified);
        NextStep::Send(self.under_lease(
            LeasedOp::Seize { seen, whose: overwrite, updates, tries },
            Attempt::First,
            now,
        ))
    }

    fn lock_held(&mut self, at: Revision) -> NextStep {
        self.own_keys.set_leading(Leading::Yes);
        self.done(at)
    }

    fn lock_held_by_other(&mut self) -> NextStep {
        self.own_keys.set_leading(Leading::No);
        NextStep::conflict()
    }

    /// An unanswered attempt may still be in flight. Marking the lease makes sure that it is never applied later.
    fn mark_if_indeterminate(&mut self, earlier_attempt: EarlierAttempt) {
        match earlier_attempt {
            EarlierAttempt::MaybeDone => self.lease.mark_indeterminate(),
            EarlierAttempt::Nothing => {}
        }
    }
}

/// Adds the shutdown position to the current `status`.
fn final_status_op(last: ShutdownPosition, status: Option<&Found>) -> Op {
    let present = status.map(|found| parse_status(found.value.as_bytes())).unwrap_or_default();
    let value = status_json(&present.ended(last)).into();
    Op::Put { key: Key::Known(STATUS), value, lease: 0 }
}
