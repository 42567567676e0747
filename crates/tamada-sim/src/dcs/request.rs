//! What a member asks the store: one message, as the store reads it and as the member does when the answer comes.

use std::sync::Arc;
use std::time::Duration;

use tamada_model::{KeyVersion, Member, Mono, ShutdownPosition};

use super::lock::Overwrite;
use super::own_keys::Updates;
use super::txn::{Compare, Key, LeaseId, Op, Revision, Txn, is_absent, revision};

/// What one message to the store carries.
#[derive(Clone, Debug)]
pub struct Request(Arc<Message>);

#[derive(Clone, Debug)]
pub(super) struct Message {
    pub payload: Payload,
    pub step: Step,
    pub sent_at: Mono,
    pub earlier_attempt: EarlierAttempt,
}

/// What the store reads.
#[derive(Clone, Debug)]
pub(super) enum Payload {
    Read { at_least: Revision, member: Key },
    Write(Txn),
}

/// What the member reads: where in an operation it stands.
#[derive(Clone, Debug)]
pub(super) enum Step {
    Read,
    /// A lease, for what comes then. `from`: the one that it takes the place of.
    BeginLease {
        lease: LeaseId,
        ttl: Duration,
        from: Option<LeaseId>,
        then: LeasedOp,
        attempt: Attempt,
    },
    Leased {
        lease: LeaseId,
        op: LeasedOp,
        attempt: Attempt,
    },
    /// Before a release: what there is to end.
    ReadBeforeRelease {
        last: Option<ShutdownPosition>,
    },
    Release {
        since: Option<Revision>,
    },
    Create {
        value: Arc<str>,
    },
    /// A compare-and-swap; `None`: towards absence.
    Swap {
        wanted: Option<Arc<str>>,
    },
    /// What is done whatever stands there.
    Write,
}

/// What needs a lease.
#[derive(Clone, Debug)]
pub(super) enum LeasedOp {
    Acquire,
    Renew(Updates),
    /// Puts the lock under our lease, over exactly what we saw there.
    Seize {
        seen: Revision,
        whose: Overwrite,
        updates: Updates,
        tries: u32,
    },
    Release {
        last: Option<ShutdownPosition>,
    },
    Touch {
        record: Arc<Member>,
        value: Arc<str>,
        renews: Renews,
    },
}

/// What a touch renews along with the key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Renews {
    Lease,
    /// The lease was renewed not long ago.
    Nothing,
}

/// When the store does not know the lease any more, it is done once more under a new one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Attempt {
    First,
    Second,
}

/// Whether an earlier try may have been carried out without our hearing of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum EarlierAttempt {
    Nothing,
    MaybeDone,
}

impl Request {
    /// The same once more, because nobody answered: a member that has time left asks again.
    pub fn retry(&self) -> Request {
        Request(Arc::new(Message { earlier_attempt: EarlierAttempt::MaybeDone, ..(*self.0).clone() }))
    }

    /// In a word or two, for a trace.
    pub fn name(&self) -> &'static str {
        match &self.0.step {
            Step::Read => "read",
            Step::BeginLease { from: None, .. } => "begin a lease",
            Step::BeginLease { from: Some(_), .. } => "move to a new lease",
            Step::Leased { op, .. } => match op {
                LeasedOp::Acquire => "acquire",
                LeasedOp::Renew(_) => "renew",
                LeasedOp::Seize { .. } => "seize",
                LeasedOp::Release { .. } => "release",
                LeasedOp::Touch { .. } => "touch",
            },
            Step::ReadBeforeRelease { .. } => "look before a release",
            Step::Release { .. } => "release",
            Step::Create { .. } => "create",
            Step::Swap { .. } => "compare and swap",
            Step::Write => "write",
        }
    }

    pub(super) fn message(&self) -> &Message {
        &self.0
    }

    pub(super) fn new(payload: Payload, step: Step, sent_at: Mono) -> Self {
        Self(Arc::new(Message { payload, step, sent_at, earlier_attempt: EarlierAttempt::Nothing }))
    }

    pub(super) fn write(txn: Txn, step: Step, sent_at: Mono) -> Self {
        Self::new(Payload::Write(txn), step, sent_at)
    }

    /// Without a condition.
    pub(super) fn unconditional(op: Op, sent_at: Mono) -> Self {
        Self::write(Txn::unconditional([op]), Step::Write, sent_at)
    }

    /// If the key does not exist.
    pub(super) fn create(key: Key, value: &str, sent_at: Mono) -> Self {
        let value = Arc::<str>::from(value);
        let put = Op::Put { key: key.clone(), value: value.clone(), lease: 0 };
        let txn = Txn { when: vec![is_absent(key.clone())], then: vec![put], otherwise: vec![Op::Get(key)] };
        Self::write(txn, Step::Create { value }, sent_at)
    }

    /// If the key is as it was judged. `wanted`: the value that `op` gives it, if it is not to be absent.
    pub(super) fn swap(
        key: Key,
        op: Op,
        wanted: Option<Arc<str>>,
        expected_version: &KeyVersion,
        sent_at: Mono,
    ) -> Self {
        let when = vec![Compare::ModifiedAt(key.clone(), revision(expected_version))];
        let txn = Txn { when, then: vec![op], otherwise: vec![Op::Get(key)] };
        Self::write(txn, Step::Swap { wanted }, sent_at)
    }
}
