//! DCS transactions, in etcd's terms.

use std::sync::Arc;
use std::time::Duration;

use tamada_model::KeyVersion;

pub use super::key::Key;

/// The number of the last change to any key.
pub type Revision = u64;
/// 0 means no lease.
pub type LeaseId = u64;

/// If all comparisons in `when` hold, the DCS applies `then`, and otherwise `otherwise`, atomically.
#[derive(Clone, Debug, Default)]
pub struct Txn {
    pub when: Vec<Compare>,
    pub then: Vec<Op>,
    pub otherwise: Vec<Op>,
}

/// For a key that does not exist, both revisions and the lease are 0, and no value matches.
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
    /// Attaches the key to another lease and keeps its value.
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

#[derive(Clone, Debug, Default)]
pub struct Reply {
    /// All comparisons held. Not meaningful for a transaction that only reads.
    pub succeeded: bool,
    /// The ttl of the lease, if the transaction granted or renewed one.
    pub renewed_for: Option<Duration>,
    /// The results of the `Get` operations, in order.
    pub gets: Vec<Option<Found>>,
}

impl Reply {
    /// The result of the first `Get`, if the key exists.
    pub fn found(&self) -> Option<&Found> {
        self.gets.first()?.as_ref()
    }
}

/// A key's value and metadata.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Found {
    pub value: Arc<str>,
    pub created: Revision,
    pub modified: Revision,
    pub lease: LeaseId,
}

impl Txn {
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

/// The revision in a version that [`version`] made. Any other version never matches.
pub fn revision(version: &KeyVersion) -> Revision {
    version.as_str().parse().unwrap_or(Revision::MAX)
}
