//! What a message to the store may ask, in etcd's terms: comparisons, then these operations, otherwise those.

use std::sync::Arc;
use std::time::Duration;

use tamada_model::KeyVersion;

pub use super::key::Key;

/// The number of the last change, over all keys.
pub type Revision = u64;
/// 0: none.
pub type LeaseId = u64;

/// "If these comparisons hold, then these operations, otherwise those." All of it or nothing.
#[derive(Clone, Debug, Default)]
pub struct Txn {
    pub when: Vec<Compare>,
    pub then: Vec<Op>,
    pub otherwise: Vec<Op>,
}

/// A key that does not exist was created and modified at 0, is under lease 0, and has no value.
#[derive(Clone, Debug)]
pub enum Compare {
    CreatedAt(Key, Revision),
    ModifiedAt(Key, Revision),
    HasLease(Key, LeaseId),
    HasValue(Key, Arc<str>),
}

#[derive(Clone, Debug)]
pub enum Op {
    Get(Key),
    Put {
        key: Key,
        value: Arc<str>,
        lease: LeaseId,
    },
    /// The key as it is, under another lease.
    Move {
        key: Key,
        lease: LeaseId,
    },
    Delete(Key),
    DeleteAll,
    Txn(Box<Txn>),
    Grant {
        lease: LeaseId,
        ttl: Duration,
    },
    KeepAlive(LeaseId),
    Revoke(LeaseId),
}

/// Why nothing of a transaction was done.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    LeaseNotFound,
    LeaseExists,
}

/// How a transaction ended.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// After it.
    pub revision: Revision,
    pub result: Result<Reply, Refusal>,
}

#[derive(Clone, Debug, Default)]
pub struct Reply {
    /// The comparisons held.
    pub succeeded: bool,
    /// The lease lasts its whole length from when this was done.
    pub renewed: bool,
    /// What the looks found, in their order.
    pub gets: Vec<Option<Found>>,
}

impl Reply {
    /// What the only look found, if there was one.
    pub fn found(&self) -> Option<&Found> {
        self.gets.first()?.as_ref()
    }
}

/// A key as it was found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Found {
    pub value: Arc<str>,
    pub created: Revision,
    pub modified: Revision,
    pub lease: LeaseId,
}

impl Txn {
    /// Without a condition.
    pub fn unconditional(then: impl Into<Vec<Op>>) -> Self {
        Self { then: then.into(), ..Self::default() }
    }
}

pub fn is_absent(key: Key) -> Compare {
    Compare::CreatedAt(key, 0)
}

pub fn version(revision: Revision) -> KeyVersion {
    KeyVersion::new(revision.to_string())
}

/// The revision of a stamp that this store gave; any other never matches.
pub fn revision(version: &KeyVersion) -> Revision {
    version.as_str().parse().unwrap_or(Revision::MAX)
}
