//! A request to the DCS: the payload that the DCS reads, and the context that the client needs for the response.

use std::sync::Arc;
use std::time::Duration;

use tamada_dcs_lock::Operation;
use tamada_model::{AgentId, KeyVersion, Member, Mono};
use tamada_wire::keys::{LEADER, SYNC};

use super::own_keys::Updates;
use tamada_dcs_lock::txn::{Compare, Key, LeaseId, Op, Revision, Txn, is_absent, revision};

/// One message to the DCS.
#[derive(Clone, Debug)]
pub struct Request(Arc<Message>);

#[derive(Clone, Debug)]
pub(super) struct Message {
    pub payload: Payload,
    pub step: Step,
    pub sent_at: Mono,
    pub earlier_attempt: EarlierAttempt,
}

/// The part that the DCS reads.
#[derive(Clone, Debug)]
pub(super) enum Payload {
    Read {
        at_least: Revision,
        member: Key,
    },
    Write(Txn),
    /// Extends the lease, if the lock is attached to it.
    Extend(LeaseId),
}

/// The part that the client reads: which step of an operation this request is.
#[derive(Clone, Debug)]
pub(super) enum Step {
    Read,
    /// Grants a lease for the operation in `then`. `from` is the lease that it replaces.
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
    Extend {
        lease: LeaseId,
        ttl: Duration,
    },
    /// A step of a release, which needs no lease.
    Release(Operation),
    Create {
        value: Arc<str>,
    },
    /// A compare-and-swap. `None` deletes the key.
    Swap {
        wanted: Option<Arc<str>>,
    },
    /// An unconditional write.
    Write,
}

/// An operation that needs a lease.
#[derive(Clone, Debug)]
pub(super) enum LeasedOp {
    Lock(Operation, Updates),
    /// A release that waits for the lease to be replaced.
    Release(Operation),
    Touch {
        record: Arc<Member>,
        /// The other agent whose key may be overwritten.
        replaces: Option<AgentId>,
        value: Arc<str>,
        renews_lease: bool,
    },
}

/// If the DCS no longer has the lease, the operation is tried once more under a new one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Attempt {
    First,
    Second,
}

/// Whether an earlier attempt may have been applied without a response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum EarlierAttempt {
    Nothing,
    MaybeDone,
}

/// No other write has a condition on both keys.
pub(super) fn is_takeover(txn: &Txn) -> bool {
    [LEADER, SYNC].iter().all(|name| txn.when.iter().any(|compare| compares_version(compare, name)))
}

pub(super) fn compares_version(compare: &Compare, name: &str) -> bool {
    matches!(compare, Compare::ModifiedAt(key, _) if **key == *name)
}

impl Request {
    /// The same request again, after a timeout.
    pub fn retry(&self) -> Request {
        Request(Arc::new(Message { earlier_attempt: EarlierAttempt::MaybeDone, ..(*self.0).clone() }))
    }

    pub fn is_takeover(&self) -> bool {
        matches!(&self.0.payload, Payload::Write(txn) if is_takeover(txn))
    }

    pub fn is_extension(&self) -> bool {
        matches!(self.0.payload, Payload::Extend(_))
    }

    /// A short name for the trace.
    pub fn name(&self) -> &'static str {
        match &self.0.step {
            Step::Read => "read",
            Step::BeginLease { from: None, .. } => "grant a lease",
            Step::BeginLease { from: Some(_), .. } => "move to a new lease",
            Step::Leased { op: LeasedOp::Lock(operation, _) | LeasedOp::Release(operation), .. }
            | Step::Release(operation) => operation.name(),
            Step::Leased { op: LeasedOp::Touch { .. }, .. } => "touch",
            Step::Extend { .. } => "extend",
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

    pub(super) fn unconditional(op: Op, sent_at: Mono) -> Self {
        Self::write(Txn::unconditional([op]), Step::Write, sent_at)
    }

    /// Writes the key if it does not exist.
    pub(super) fn create(key: Key, value: &str, sent_at: Mono) -> Self {
        let value = Arc::<str>::from(value);
        let put = Op::Put { key: key.clone(), value: value.clone(), lease: 0 };
        let txn = Txn { when: vec![is_absent(key.clone())], then: vec![put], otherwise: vec![Op::Get(key)] };
        Self::write(txn, Step::Create { value }, sent_at)
    }

    /// Applies `op` if the key has the expected version. `wanted` is the key's value afterwards, or `None` for a
    /// delete.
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
