//! The port: what the agent and its tools may ask of any configuration store (dcs-layout.md 8).
//!
//! Each operation is one attempt with a deadline of its own; who asks decides about asking again. Losing is an answer
//! ([`Written::Beaten`]), and so is "it may have happened" ([`Written::Unclear`]): only what is neither is an error.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use tamada_model::{
    Cluster, DcsTimeouts, Document, FailoverRequest, HistoryEntry, KeyVersion, Member, ShutdownPosition, Status,
    SyncState, SystemId,
};

pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// How a write ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WriteResult {
    /// It is in the store under this stamp.
    Done(KeyVersion),
    /// The store refused it: the precondition does not hold. Final.
    Conflict,
    /// Sent, but no clear answer came: it may or may not be in the store.
    Indeterminate(String),
    /// Certainly not done: the store could not be reached, or refused for a reason that says nothing about the key.
    Failed(DcsError),
}

/// Why the store could not be used; sorted by what the caller does about it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DcsError {
    /// Nobody answered within the deadline, or only nodes that must not be believed. Try again.
    #[error("{0}")]
    Unreachable(String),
    /// The store answered and will not serve us: credentials, permissions, unsupported version. An operator must act.
    #[error("{0}")]
    Refused(String),
}

/// Which conditions a reading must meet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Freshness {
    /// Ordered after every write acknowledged before we asked.
    Linearizable,
    /// May lag, never older than what this store object has already returned.
    Monotonic,
}

/// What the leader writes along when it renews its lock (ha-loop.md 9.5). `None` parts are left as they are.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Renewal {
    pub status: Option<Status>,
    pub failsafe: Option<Document>,
}

/// One cluster's keys in one store, as one member (or an operator's tool) sees them. Every call takes the time it may
/// use in total, however many endpoints have to be tried.
pub trait Dcs: Send + Sync {
    fn read(&self, freshness: Freshness, timeout: Duration) -> BoxFuture<'_, Result<Cluster, DcsError>>;

    /// Creates `leader` with our name if it does not exist, under our lease. Ours already, under this lease: done. Our
    /// name under another lease (a namesake, or we before a restart): beaten; renewing takes that over.
    fn acquire_leader(&self, timeout: Duration) -> BoxFuture<'_, WriteResult>;
    /// Renews our lease and makes sure `leader` is ours under it; re-creates it if it vanished, never overwrites another
    /// holder. Then `status` and `failsafe`, if given and different from what was last written; their failure does not
    /// change the answer.
    fn renew_leader(&self, renewal: Renewal, timeout: Duration) -> BoxFuture<'_, WriteResult>;
    /// Writes `leader` unconditionally: the end of a bootstrap (ha-loop.md 7.9).
    fn take_leader(&self, timeout: Duration) -> BoxFuture<'_, WriteResult>;
    /// Writes `last` to `status` (keeping slots), then deletes `leader` if it is ours.
    fn release_leader(&self, last: Option<ShutdownPosition>, timeout: Duration) -> BoxFuture<'_, WriteResult>;

    /// Our member key, under our lease. Skipped when the store already has exactly this under a living lease.
    fn touch_member(&self, record: &Member, timeout: Duration) -> BoxFuture<'_, WriteResult>;
    fn delete_member(&self, timeout: Duration) -> BoxFuture<'_, WriteResult>;

    /// Creates `initialize` with an empty value if absent.
    fn begin_bootstrap(&self, timeout: Duration) -> BoxFuture<'_, WriteResult>;
    /// The system identifier, over the value read under `judged`; `None`: if there is none.
    fn set_initialize(
        &self,
        id: SystemId,
        expected_version: Option<&KeyVersion>,
        timeout: Duration,
    ) -> BoxFuture<'_, WriteResult>;
    fn delete_initialize(&self, expected_version: &KeyVersion, timeout: Duration) -> BoxFuture<'_, WriteResult>;

    /// Over the value read under `judged`; `None`: unconditionally.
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
    /// Over the value read under `judged`; `None`: if there is none. Never unconditionally: a first one that was held up
    /// somewhere would say of a later leader's commits that nobody else needs them.
    fn set_sync(
        &self,
        sync: &SyncState,
        expected_version: Option<&KeyVersion>,
        timeout: Duration,
    ) -> BoxFuture<'_, WriteResult>;
    fn delete_sync(&self, expected_version: &KeyVersion, timeout: Duration) -> BoxFuture<'_, WriteResult>;
    fn set_history(&self, history: &[HistoryEntry], timeout: Duration) -> BoxFuture<'_, WriteResult>;
    fn set_status(&self, status: &Status, timeout: Duration) -> BoxFuture<'_, WriteResult>;

    /// Deletes the whole tree of this cluster (`tamadactl remove`).
    fn delete_cluster(&self, timeout: Duration) -> BoxFuture<'_, WriteResult>;

    /// A bell that rings when something changed that may concern a member (dcs-layout.md 8.2: `leader`, `config`,
    /// `failover`, `sync`, `initialize`, members coming or going; and `status` for those who do not lead), or when the
    /// watch had to begin anew. It carries no data: whoever hears it reads. The first call begins the watch, and must be
    /// made within the runtime; the watch ends with the store.
    fn changed(&self) -> tokio::sync::watch::Receiver<u64>;

    /// New time-outs after a change of the dynamic configuration; a new ttl means a new lease at the next renewal.
    fn set_times(&self, times: DcsTimeouts);
}
