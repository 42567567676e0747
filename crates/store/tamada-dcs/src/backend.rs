//! What a key-value backend implements: plain keys, its member key, its lock and its watch.
//!
//! [`crate::kv::KvDcs`] builds a [`Dcs`](crate::Dcs) from these. It parses and serializes the keys, skips unchanged
//! writes, and logs failures. A backend therefore logs its attempts at debug level only, and names the endpoint and the
//! cause in its errors. Key names are relative to the cluster's prefix.

use std::time::Duration;

use tamada_model::{DcsConfig, KeyVersion, Member, Mono, ShutdownPosition, Takeover};
use tamada_os::clock::Deadline;
use tamada_wire::keys::Entry;

use crate::local_state::{LocalState, PendingWrites, Published};
use crate::notify::ChangeSender;
use crate::{DcsError, LockResult, Reset, WriteResult};

/// One key as the DCS returned it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Item {
    pub key: String,
    pub value: Vec<u8>,
    pub version: KeyVersion,
    /// The lease or session that keeps the key alive.
    pub session: Option<String>,
}

impl Item {
    pub fn entry(&self) -> Entry<'_> {
        Entry { key: &self.key, value: &self.value, version: self.version.clone(), session: self.session.clone() }
    }
}

/// What must be true of a key for a write to be applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Precondition {
    None,
    Absent,
    Version(KeyVersion),
}

impl Precondition {
    /// The key is still as it was found.
    pub fn unchanged(found: Option<&Item>) -> Self {
        found.map_or(Self::Absent, |item| Self::Version(item.version.clone()))
    }
}

/// The keys that do not expire.
pub trait KeyOps {
    /// All keys of the cluster, including the lock and the member keys.
    fn list(&self, deadline: Deadline) -> impl Future<Output = Result<Vec<Item>, DcsError>> + Send;
    /// A linearizable read of one key.
    fn get(&self, key: &str, deadline: Deadline) -> impl Future<Output = Result<Option<Item>, DcsError>> + Send;
    /// Deletes the key if `value` is `None`. Otherwise gives it a new version, even if it already has this value.
    fn write(
        &self,
        key: &'static str,
        value: Option<&str>,
        precondition: &Precondition,
        deadline: Deadline,
    ) -> impl Future<Output = WriteResult> + Send;
    fn delete_all(&self, deadline: Deadline) -> impl Future<Output = WriteResult> + Send;
    fn other_clusters(&self, deadline: Deadline) -> impl Future<Output = Result<Vec<String>, DcsError>> + Send;
}

/// This member's key, and the session or ttl that keeps it alive.
pub trait MemberOps {
    /// Called in every HA cycle. Keeps the key alive, and writes `value`, which is `record` as JSON.
    ///
    /// `unchanged` is the last write, if it had this value and no read or watch event has contradicted it. The backend
    /// returns it without a write if its session is still the current one.
    ///
    /// The write is a `Conflict` unless the key is still `expected`, or absent if that is `None`. The backend may compare
    /// the value or the version.
    fn touch(
        &self,
        record: &Member,
        value: &str,
        unchanged: Option<Published>,
        expected: Option<&Item>,
        deadline: Deadline,
    ) -> impl Future<Output = WriteResult<Published>> + Send;
    fn delete_member(&self, deadline: Deadline) -> impl Future<Output = WriteResult> + Send;
}

/// Which existing lock a write of the lock may replace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Intent {
    /// Only one that this process has written.
    Acquire,
    /// One with this member's name, also from before a restart of the agent or a change of the ttl.
    Renew,
    /// Any.
    Take,
}

/// The leader lock. [`Dcs`](crate::Dcs) documents the meaning of each operation.
///
/// A write of the lock also writes the `pending` keys, and is `Done` without them only if the DCS refuses them. The
/// backend then shrinks `pending`, so that the next renewal tries again. A write that notices a reset should end
/// without changing the lock.
pub trait LockOps {
    fn lock(
        &self,
        intent: Intent,
        pending: &mut PendingWrites,
        deadline: Deadline,
    ) -> impl Future<Output = LockResult> + Send;
    fn take_over(
        &self,
        _takeover: &Takeover,
        _pending: &mut PendingWrites,
        _deadline: Deadline,
    ) -> impl Future<Output = LockResult> + Send {
        std::future::ready(crate::port::no_takeover())
    }
    /// Writes `renewal` to the key of that name if it deletes this member's lock, and no later than that.
    fn release(
        &self,
        last: Option<ShutdownPosition>,
        renewal: &str,
        deadline: Deadline,
    ) -> impl Future<Output = WriteResult> + Send;
    /// Whether the next three methods are implemented.
    const EXTENDS: bool = false;
    /// Renews the lock's lease if it has this ttl, and writes nothing. It fails once the lock is gone.
    fn extend(&self, _ttl: Duration, _deadline: Deadline) -> impl Future<Output = bool> + Send {
        std::future::ready(false)
    }
    /// Whether every extension of the lock had ended when the call began.
    fn rules_out_extension(&self, _ttl: Duration, _deadline: Deadline) -> impl Future<Output = bool> + Send {
        std::future::ready(false)
    }
    /// When this process last saw any member extend the lock.
    fn extended_at(&self) -> Option<Mono> {
        None
    }
    /// When the backend last noticed that the DCS was restored from a backup, wiped or replaced.
    fn last_reset(&self) -> Reset;
}

pub trait WatchOps {
    /// Runs one watch until it breaks. Notifies once when the watch has started, and passes each new value of the
    /// `renewal` key to [`ChangeSender::saw_renewal`].
    fn watch(&self, sender: &ChangeSender) -> impl Future<Output = ()> + Send;
}

pub trait KvBackend: KeyOps + MemberOps + LockOps + WatchOps + Send + Sync + 'static {
    /// The backend's name in log messages.
    const NAME: &'static str;

    fn local(&self) -> &LocalState;
    /// See [`Dcs::granted_ttl`](crate::Dcs::granted_ttl).
    fn granted_ttl(&self) -> Option<Duration> {
        None
    }
    /// See [`Dcs::leave_host`](crate::Dcs::leave_host).
    fn leave_host(&self, _names: &[String]) {}
    /// See [`Dcs::reconfigure`](crate::Dcs::reconfigure).
    fn reconfigure(&self, _config: &DcsConfig) {}
}

/// The result of a write whose precondition failed after an earlier attempt got no reply. `wanted` is the value to
/// write, or `None` for a deletion; `found` is the key now.
///
/// A compare-and-swap that finds its value counts as successful. A creation that finds its value is indeterminate,
/// because another member would have written the same value. So is a write that finds another value, because it may
/// have been applied and overwritten.
pub fn after_lost_reply(
    key: &str,
    precondition: &Precondition,
    wanted: Option<&str>,
    found: Option<&Item>,
) -> WriteResult {
    if found.map(|item| &item.value[..]) != wanted.map(str::as_bytes) {
        return WriteResult::Indeterminate(format!(
            "another client has changed `{key}`, before or after an earlier attempt of this request"
        ));
    }
    match (precondition, found) {
        (Precondition::Absent, _) => WriteResult::Indeterminate(format!(
            "`{key}` exists, but may have been created by an earlier attempt of this request"
        )),
        (Precondition::None | Precondition::Version(_), Some(item)) => WriteResult::Done(item.version.clone()),
        (Precondition::None | Precondition::Version(_), None) => WriteResult::Done(KeyVersion::new("0")),
    }
}
