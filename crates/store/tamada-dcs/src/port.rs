//! The operations that the agent and `tamadactl` perform on any DCS.
//!
//! Each operation has its own timeout, and the caller decides whether to repeat it. A failed precondition
//! ([`WriteResult::Conflict`]) and an unknown outcome ([`WriteResult::Indeterminate`]) are results of their own,
//! distinct from an error.
//!
//! # What is atomic
//!
//! * A renewal writes `/status` and `/failsafe` only while this member holds the lock. A release writes the final
//!   `/status` in the step that frees the lock. On etcd v2 both are separate writes.
//! * No other write depends on the lock. A member that has lost it can still write any key.
//!
//! # A lock that vanishes
//!
//! A lock can disappear while its holder's lease runs. A read then shows [`Cluster::lost_lock`], and a write of the lock
//! is a `Conflict` until that lease has ended. This needs a read of the cluster at some time before the write.
//!
//! # What a late write can do
//!
//! An indeterminate write can be applied at any later time. The table gives the most that any DCS allows.
//!
//! | Write | If it is applied late |
//! |---|---|
//! | acquire, and a renewal that re-creates the lock | It can get a lock that is free. It never replaces another member's. |
//! | take | It replaces only the lock that it has seen. |
//! | take over | It fails if any key that it compares was written since. |
//! | renew | It can extend this member's lock, and restore an older `/status` of its own. It changes nothing of a later leader's. |
//! | release | It deletes no lock that was acquired or renewed since, and does not overwrite a later leader's `/status`. |
//! | with `expected_version` | It fails if the key was written since, even with the same value. |
//! | with "must be absent" | It succeeds if the key is absent again. |
//! | the member key | It creates the key, or replaces the value that its sender expected. |
//! | unconditional | It overwrites the key. The writer compares the key in later HA cycles. |
//!
//! Each backend declares its level to the conformance suite. `docs/setups/choosing-a-dcs.md` has what is weaker on
//! each.

use std::collections::BTreeSet;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use tamada_model::citus::{COORDINATOR, Group};
use tamada_model::{
    AgentId, Cluster, DcsConfig, DcsTimeouts, Document, FailoverRequest, HistoryEntry, KeyVersion, LostLock, Member,
    MemberName, Mono, Operation, ShutdownPosition, Status, SyncState, SystemId, Takeover, Versioned, WriteOutcome,
};
use tamada_net::Detail;

pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The outcome of a write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WriteResult<T = KeyVersion> {
    /// The write was applied. By default, the value is the key's new version.
    Done(T),
    /// The precondition did not hold, so nothing was written. For the lock: this member does not hold it now.
    Conflict,
    /// The request was sent, but its outcome is unknown: it may have been applied, or may still be.
    Indeterminate(String),
    /// The write was not applied: the DCS was unreachable, or refused it for a reason other than the precondition.
    Failed(DcsError),
}

impl<T> WriteResult<T> {
    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> WriteResult<U> {
        self.done().map_or_else(|other| other, |value| WriteResult::Done(change(value)))
    }

    pub fn outcome(&self) -> WriteOutcome {
        match self {
            WriteResult::Done(_) => WriteOutcome::Done,
            WriteResult::Conflict => WriteOutcome::Conflict,
            WriteResult::Indeterminate(reason) => WriteOutcome::Indeterminate(reason.clone()),
            WriteResult::Failed(error) => WriteOutcome::Failed(error.to_string()),
        }
    }

    /// The value of a write that was applied, or else the result, for the caller to return as its own.
    pub fn done<U>(self) -> Result<T, WriteResult<U>> {
        match self {
            WriteResult::Done(value) => Ok(value),
            WriteResult::Conflict => Err(WriteResult::Conflict),
            WriteResult::Indeterminate(reason) => Err(WriteResult::Indeterminate(reason)),
            WriteResult::Failed(error) => Err(WriteResult::Failed(error)),
        }
    }
}

/// The leader lock as the DCS granted it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Grant {
    /// The version of `/leader`.
    pub version: KeyVersion,
    /// No other member, whether Tamada or Patroni, can get the lock until this time has passed from the start of the
    /// call. It can be shorter or longer than [`DcsTimeouts::lock_ttl`], which the backend requests.
    ///
    /// A later call does not end the lock earlier, whatever its result, unless it releases the lock, returns a shorter
    /// grant, or requests a shorter ttl. The lock then lasts at least that ttl from the start of that call.
    pub ttl: Duration,
}

/// The outcome of acquiring, renewing or taking the leader lock.
pub type LockResult = WriteResult<Grant>;

pub(crate) fn no_takeover() -> LockResult {
    WriteResult::Failed(DcsError::refused("this DCS does not support fast_failover"))
}

/// Why the DCS could not be used, by what the caller does about it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DcsError {
    /// No node responded within the timeout, or all responses were stale. A retry may succeed.
    #[error("{0}")]
    Unreachable(Detail),
    /// The DCS refuses the request (credentials, permissions, unsupported version). An operator must fix the cause.
    #[error("{0}")]
    Refused(Detail),
}

impl DcsError {
    pub fn unreachable(detail: impl Into<Detail>) -> Self {
        Self::Unreachable(detail.into())
    }

    pub fn refused(detail: impl Into<Detail>) -> Self {
        Self::Refused(detail.into())
    }
}

/// What the leader writes when it renews its lock. A key whose field is `None` is left unchanged.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Renewal {
    pub status: Option<Status>,
    pub failsafe: Option<Document>,
}

/// A key of the cluster that one part of the agent writes for itself. The core never writes it, and Patroni ignores it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AuxiliaryKey {
    PgBouncer,
    Duplicates,
    Roster,
    Secrets,
    Backups,
    Claim,
}

impl AuxiliaryKey {
    pub const fn name(self) -> &'static str {
        match self {
            AuxiliaryKey::PgBouncer => "pgbouncer",
            AuxiliaryKey::Duplicates => tamada_wire::keys::DUPLICATES,
            AuxiliaryKey::Roster => tamada_wire::keys::ROSTER,
            AuxiliaryKey::Secrets => tamada_wire::keys::SECRETS,
            AuxiliaryKey::Backups => tamada_wire::keys::BACKUPS,
            AuxiliaryKey::Claim => tamada_wire::keys::CLAIM,
        }
    }
}

/// One member's, or `tamadactl`'s, access to one cluster's keys in the DCS. The timeout of a call covers all its
/// attempts on all endpoints.
pub trait Dcs: Send + Sync {
    /// Reflects every write that was acknowledged before the read started.
    fn read(&self, timeout: Duration) -> BoxFuture<'_, Result<Cluster, DcsError>>;

    /// The names of the other clusters that share this one's namespace, for the message about a mistyped name. For a
    /// Citus group, these are the numbers of the other groups.
    fn other_clusters(&self, timeout: Duration) -> BoxFuture<'_, Result<Vec<String>, DcsError>> {
        let _ = timeout;
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// Creates `/leader` with this member's name, under its lease. Also `Done` if the key already has this name and
    /// lease. The same name under another lease (a duplicate name, or this member before a restart) is a `Conflict`; a
    /// renewal takes such a key over. A DCS without leases may be unable to tell the two processes apart.
    fn acquire_leader(&self, timeout: Duration) -> BoxFuture<'_, LockResult>;
    /// Renews the lease and ensures that this member holds `/leader` under it. Re-creates a missing key, but never
    /// overwrites another member's. Also writes `/status` and `/failsafe` if they have changed; a failure of those
    /// writes does not change the result.
    fn renew_leader(&self, renewal: Renewal, timeout: Duration) -> BoxFuture<'_, LockResult>;
    /// Renews this member's running lease for `ttl` from the start of the call, and writes nothing. `ttl` must be that
    /// of the last [`Grant`]. The call ends with the lease at the latest. Only the embedded store can do this, and only
    /// members that use it directly wait for such a lease.
    fn extend_leader(&self, _ttl: Duration) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(false))
    }
    /// Writes `/leader` whatever name it has, at the end of a bootstrap.
    fn take_leader(&self, timeout: Duration) -> BoxFuture<'_, LockResult>;
    /// Writes `/leader` and `/sync` in one transaction, although the holder's lease runs. Also `Done` if an earlier call
    /// has got the lock. Only the embedded store and etcd v3 can do this.
    fn take_over(&self, _takeover: Takeover, _timeout: Duration) -> BoxFuture<'_, LockResult> {
        Box::pin(std::future::ready(no_takeover()))
    }
    /// Who last renewed the lock, and when this client saw that. Sends no request.
    fn last_renewal(&self) -> Option<(MemberName, Mono)> {
        None
    }
    /// Ends the wait that a read has shown, because the caller knows that taking the lock makes no second primary.
    fn dismiss_lost_lock(&self, lost: &LostLock);
    /// From now on, this member's lease does not entitle it to the lock of a DCS that has lost data.
    fn give_up_lease(&self);
    /// Writes `last` to `/status`, keeping the slots, and deletes `/leader` if this member holds it.
    fn release_leader(&self, last: Option<ShutdownPosition>, timeout: Duration) -> BoxFuture<'_, WriteResult>;

    /// Writes the member key under the lease. The write is skipped if the key has this value and the lease is alive.
    /// A key with another [`Member::agent`] than the record's is a `Conflict`.
    fn touch_member(&self, record: &Member, timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.take_member(record, record.agent, timeout)
    }
    /// Like [`Self::touch_member`], but also replaces a key whose agent is `previous`.
    fn take_member(&self, record: &Member, previous: Option<AgentId>, timeout: Duration) -> BoxFuture<'_, WriteResult>;
    fn delete_member(&self, timeout: Duration) -> BoxFuture<'_, WriteResult>;

    /// Creates `/initialize` with an empty value, if it is absent.
    fn begin_bootstrap(&self, timeout: Duration) -> BoxFuture<'_, WriteResult>;
    /// Writes the system identifier if the key has `expected_version`. With `None`, the key must be absent.
    fn set_initialize(
        &self,
        id: SystemId,
        expected_version: Option<&KeyVersion>,
        timeout: Duration,
    ) -> BoxFuture<'_, WriteResult>;
    fn delete_initialize(&self, expected_version: &KeyVersion, timeout: Duration) -> BoxFuture<'_, WriteResult>;

    /// Writes `/config` if it has `expected_version`. With `None`, the write is unconditional.
    fn set_config(
        &self,
        config: &Document,
        expected_version: Option<&KeyVersion>,
        timeout: Duration,
    ) -> BoxFuture<'_, WriteResult>;
    /// An empty request clears the key (writes `{}`).
    fn set_failover(
        &self,
        request: &FailoverRequest,
        expected_version: Option<&KeyVersion>,
        timeout: Duration,
    ) -> BoxFuture<'_, WriteResult>;
    /// Writes `/failover` if the key is absent.
    fn create_failover(&self, request: &FailoverRequest, timeout: Duration) -> BoxFuture<'_, WriteResult>;
    /// Writes `/sync` if it has `expected_version`. With `None`, the key must be absent. The write is never
    /// unconditional: a delayed one could erase the synchronous standbys of a later leader.
    fn set_sync(
        &self,
        sync: &SyncState,
        expected_version: Option<&KeyVersion>,
        timeout: Duration,
    ) -> BoxFuture<'_, WriteResult>;
    fn delete_sync(&self, expected_version: &KeyVersion, timeout: Duration) -> BoxFuture<'_, WriteResult>;
    fn set_history(&self, history: &[HistoryEntry], timeout: Duration) -> BoxFuture<'_, WriteResult>;
    fn set_status(&self, status: &Status, timeout: Duration) -> BoxFuture<'_, WriteResult>;
    /// Writes `/pitr` or `/upgrade` if it has `expected_version`. With `None`, the key must be absent.
    fn set_operation(
        &self,
        operation: &Operation,
        expected_version: Option<&KeyVersion>,
        timeout: Duration,
    ) -> BoxFuture<'_, WriteResult>;

    /// A linearizable read. `None` if the key is absent.
    fn read_auxiliary(
        &self,
        key: AuxiliaryKey,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Option<Versioned<String>>, DcsError>>;
    /// Writes the key if it has `expected_version`. With `None`, the key must be absent.
    fn set_auxiliary(
        &self,
        key: AuxiliaryKey,
        value: String,
        expected_version: Option<&KeyVersion>,
        timeout: Duration,
    ) -> BoxFuture<'_, WriteResult>;
    fn delete_auxiliary(
        &self,
        key: AuxiliaryKey,
        expected_version: &KeyVersion,
        timeout: Duration,
    ) -> BoxFuture<'_, WriteResult>;

    /// Deletes all keys of this cluster (`tamadactl remove`).
    fn delete_cluster(&self, timeout: Duration) -> BoxFuture<'_, WriteResult>;

    /// Notifies when `/leader`, `/config`, `/failover`, `/sync`, `/initialize`, `/pitr`, `/upgrade` or `/pgbouncer`
    /// changes, when
    /// a member key is created or deleted, when `/status` changes (except on the leader), and when the watch is
    /// restarted. The notification carries no data; the receiver reads the cluster.
    ///
    /// The first call starts the watch and must be made inside a Tokio runtime. The watch ends when the client is
    /// dropped.
    fn changed(&self) -> tokio::sync::watch::Receiver<u64>;

    /// Applies new timeouts from the dynamic configuration. After a change of the ttl, the next renewal takes a new
    /// lease.
    fn set_times(&self, times: DcsTimeouts);

    /// The ttl of this member's session, if the DCS has granted one for the current [`DcsTimeouts::lock_ttl`]. A DCS that
    /// can grant less than was requested implements this, so that the agent knows before it first writes the lock.
    fn granted_ttl(&self) -> Option<Duration> {
        None
    }

    /// A host with these names and addresses has gone silent. Requests and the watch that use a server on it move to
    /// another server now, instead of after their timeouts.
    fn leave_host(&self, _names: &[String]) {}

    /// Applies the settings of a reloaded configuration that this DCS can change without a restart.
    fn reconfigure(&self, _config: &DcsConfig) {}
}

/// The groups of a Citus formation, from a client of its coordinator: the coordinator, and each initialized worker.
pub async fn citus_groups(coordinator: &dyn Dcs, timeout: Duration) -> Result<BTreeSet<Group>, DcsError> {
    let names = coordinator.other_clusters(timeout).await?;
    Ok(names.iter().filter_map(|name| name.parse().ok()).chain([COORDINATOR]).collect())
}
