//! Implements [`Dcs`] on any key-value backend.
//!
//! [`Dcs`] has operations such as `set_sync`; a backend has `put` and `delete`. This module holds what is the same for
//! all backends: key names, serialization, deadlines, skipping unchanged writes, and logging of failures.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tamada_model::{
    AgentId, Cluster, DcsConfig, DcsTimeouts, Document, FailoverRequest, HistoryEntry, KeyVersion, LostLock, Member,
    MemberName, Mono, Operation, ShutdownPosition, Status, SyncState, SystemId, Takeover, Versioned,
};
use tamada_os::clock::{Deadline, mono};
use tamada_os::locked;
use tamada_wire::keys;
use tokio::sync::watch;
use tracing::debug;

pub use crate::backend::{
    Intent, Item, KeyOps, KvBackend, LockOps, MemberOps, Precondition, WatchOps, after_lost_reply,
};
use crate::lock::{LockClaim, ReadError, SharedLock};
pub use crate::member_key::publish_member;
use crate::member_key::replace_member;
use crate::notify::ChangeNotifier;
use crate::outage::OutageLog;
use crate::{AuxiliaryKey, BoxFuture, Dcs, DcsError, LockResult, Renewal, WriteResult};

/// Patroni's name for reading the cluster.
const READ: &str = "get_cluster";

/// A [`Dcs`] on a key-value backend. Dropping it stops the watch.
pub struct KvDcs<T: KvBackend> {
    backend: Arc<T>,
    notifier: OnceLock<ChangeNotifier>,
    /// Whether a read has succeeded yet.
    was_read: AtomicBool,
    outage: OutageLog,
    lock: SharedLock,
    /// The record that the agent last gave for its member key, whether or not the DCS has it.
    member_record: Mutex<Option<Member>>,
}

impl<T: KvBackend> KvDcs<T> {
    pub fn new(backend: T) -> Self {
        Self {
            lock: SharedLock::new(backend.local().me().clone(), T::EXTENDS),
            backend: Arc::new(backend),
            notifier: OnceLock::new(),
            was_read: AtomicBool::new(false),
            outage: OutageLog::default(),
            member_record: Mutex::default(),
        }
    }

    pub fn backend(&self) -> &Arc<T> {
        &self.backend
    }

    /// `name` is the name of the operation in Patroni.
    fn logged<R>(&self, name: &'static str, result: WriteResult<R>) -> WriteResult<R> {
        match &result {
            WriteResult::Done(_) | WriteResult::Conflict => self.outage.succeeded(name, T::NAME),
            WriteResult::Indeterminate(reason) => {
                let reason = format!("the outcome of the write to {} is unknown: {reason}", T::NAME);
                self.outage.failed(name, &DcsError::unreachable(reason));
            }
            WriteResult::Failed(error) => self.outage.failed(name, error),
        }
        result
    }

    fn write<'a, R>(
        &'a self,
        name: &'static str,
        result: impl Future<Output = WriteResult<R>> + Send + 'a,
    ) -> BoxFuture<'a, WriteResult<R>> {
        Box::pin(async move { self.logged(name, result.await) })
    }

    fn put(
        &self,
        name: &'static str,
        (key, value): (&'static str, String),
        precondition: Precondition,
        timeout: Duration,
    ) -> BoxFuture<'_, WriteResult> {
        let deadline = Deadline::after(timeout);
        self.write(name, async move { self.backend.write(key, Some(&value), &precondition, deadline).await })
    }

    fn delete(
        &self,
        name: &'static str,
        key: &'static str,
        version: &KeyVersion,
        timeout: Duration,
    ) -> BoxFuture<'_, WriteResult> {
        let (precondition, deadline) = (Precondition::Version(version.clone()), Deadline::after(timeout));
        self.write(name, async move { self.backend.write(key, None, &precondition, deadline).await })
    }

    fn claim(&self, name: &'static str, claim: LockClaim, timeout: Duration) -> BoxFuture<'_, LockResult> {
        self.write(name, self.lock.claim(&*self.backend, claim, Deadline::after(timeout)))
    }

    /// The agent does not write its member key while reads fail, so that is done here during the wait after a reset. A
    /// candidate waits only briefly for a member without a key, and could be promoted although that member has more WAL.
    async fn read_cluster(&self, deadline: Deadline) -> Result<Cluster, DcsError> {
        let result = self.lock.read(&*self.backend, deadline).await;
        if let Err(ReadError::Recovering(_)) = result
            && let Some(record) = { locked(&self.member_record).clone() }
        {
            // A failed write is repeated with the next read.
            let _ = publish_member(&*self.backend, &self.completed(&record), deadline).await;
        }
        result.map_err(ReadError::into_error)
    }

    /// Adds what only this client knows.
    fn completed(&self, record: &Member) -> Member {
        Member { outdated_sync: self.lock.known().outdated_sync(), ..record.clone() }
    }
}

fn version_or(otherwise: Precondition, expected_version: Option<&KeyVersion>) -> Precondition {
    expected_version.cloned().map_or(otherwise, Precondition::Version)
}

impl<T: KvBackend> Dcs for KvDcs<T> {
    fn read(&self, timeout: Duration) -> BoxFuture<'_, Result<Cluster, DcsError>> {
        let deadline = Deadline::after(timeout);
        Box::pin(async move {
            let cluster = self.read_cluster(deadline).await.inspect_err(|error| {
                match self.was_read.load(Ordering::Relaxed) {
                    true => self.outage.failed(READ, error),
                    // At startup the embedded store may still be electing its leader. The caller reports the wait.
                    false => debug!("{READ}: {error}"),
                }
            })?;
            self.was_read.store(true, Ordering::Relaxed);
            self.outage.succeeded(READ, T::NAME);
            Ok(cluster)
        })
    }

    fn other_clusters(&self, timeout: Duration) -> BoxFuture<'_, Result<Vec<String>, DcsError>> {
        Box::pin(self.backend.other_clusters(Deadline::after(timeout)))
    }

    fn acquire_leader(&self, timeout: Duration) -> BoxFuture<'_, LockResult> {
        self.claim("attempt_to_acquire_leader", LockClaim::Acquire, timeout)
    }

    fn renew_leader(&self, renewal: Renewal, timeout: Duration) -> BoxFuture<'_, LockResult> {
        self.claim("update_leader", LockClaim::Renew(renewal), timeout)
    }

    fn take_leader(&self, timeout: Duration) -> BoxFuture<'_, LockResult> {
        self.claim("take_leader", LockClaim::Take, timeout)
    }

    fn take_over(&self, takeover: Takeover, timeout: Duration) -> BoxFuture<'_, LockResult> {
        self.claim("take_over", LockClaim::TakeOver(takeover), timeout)
    }

    fn last_renewal(&self) -> Option<(MemberName, Mono)> {
        let (holder, written_at) = self.lock.known().last_renewal()?;
        Some((holder, self.backend.extended_at().map_or(written_at, |at| at.max(written_at))))
    }

    fn extend_leader(&self, ttl: Duration) -> BoxFuture<'_, bool> {
        Box::pin(self.lock.extend(&*self.backend, ttl))
    }

    fn dismiss_lost_lock(&self, lost: &LostLock) {
        self.lock.known().dismiss(lost, mono());
    }

    fn give_up_lease(&self) {
        self.lock.known().on_lease_given_up();
    }

    fn release_leader(&self, last: Option<ShutdownPosition>, timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.write("delete_leader", self.lock.release(&*self.backend, last, Deadline::after(timeout)))
    }

    fn take_member(&self, record: &Member, previous: Option<AgentId>, timeout: Duration) -> BoxFuture<'_, WriteResult> {
        *locked(&self.member_record) = Some(record.clone());
        let (record, deadline) = (self.completed(record), Deadline::after(timeout));
        Box::pin(async move {
            match replace_member(&*self.backend, &record, previous, deadline).await {
                // A touch that was skipped may have sent no request, so it does not show that an outage is over.
                (result, true) => result,
                (result, false) => self.logged("touch_member", result),
            }
        })
    }

    fn delete_member(&self, timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.backend.local().forget_published();
        *locked(&self.member_record) = None;
        self.write("delete_member", self.backend.delete_member(Deadline::after(timeout)))
    }

    fn begin_bootstrap(&self, timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.put("initialize", (keys::INITIALIZE, String::new()), Precondition::Absent, timeout)
    }

    fn set_initialize(
        &self,
        id: SystemId,
        expected_version: Option<&KeyVersion>,
        timeout: Duration,
    ) -> BoxFuture<'_, WriteResult> {
        let precondition = version_or(Precondition::Absent, expected_version);
        self.put("initialize", (keys::INITIALIZE, id.to_string()), precondition, timeout)
    }

    fn delete_initialize(&self, expected_version: &KeyVersion, timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.delete("cancel_initialization", keys::INITIALIZE, expected_version, timeout)
    }

    fn set_config(
        &self,
        config: &Document,
        expected_version: Option<&KeyVersion>,
        timeout: Duration,
    ) -> BoxFuture<'_, WriteResult> {
        let precondition = version_or(Precondition::None, expected_version);
        self.put("set_config_value", (keys::CONFIG, keys::config_json(config)), precondition, timeout)
    }

    fn set_failover(
        &self,
        request: &FailoverRequest,
        expected_version: Option<&KeyVersion>,
        timeout: Duration,
    ) -> BoxFuture<'_, WriteResult> {
        let precondition = version_or(Precondition::None, expected_version);
        self.put("set_failover_value", (keys::FAILOVER, keys::failover_json(request)), precondition, timeout)
    }

    fn create_failover(&self, request: &FailoverRequest, timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.put("set_failover_value", (keys::FAILOVER, keys::failover_json(request)), Precondition::Absent, timeout)
    }

    fn set_sync(
        &self,
        sync: &SyncState,
        expected_version: Option<&KeyVersion>,
        timeout: Duration,
    ) -> BoxFuture<'_, WriteResult> {
        let precondition = version_or(Precondition::Absent, expected_version);
        self.put("set_sync_state_value", (keys::SYNC, keys::sync_json(sync)), precondition, timeout)
    }

    fn delete_sync(&self, expected_version: &KeyVersion, timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.delete("delete_sync_state", keys::SYNC, expected_version, timeout)
    }

    fn set_history(&self, history: &[HistoryEntry], timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.put("set_history_value", (keys::HISTORY, keys::history_json(history)), Precondition::None, timeout)
    }

    fn set_status(&self, status: &Status, timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.put("write_status", (keys::STATUS, keys::status_json(status)), Precondition::None, timeout)
    }

    fn set_operation(
        &self,
        operation: &Operation,
        expected_version: Option<&KeyVersion>,
        timeout: Duration,
    ) -> BoxFuture<'_, WriteResult> {
        let precondition = version_or(Precondition::Absent, expected_version);
        self.put("set_operation", keys::operation_entry(operation), precondition, timeout)
    }

    fn read_auxiliary(
        &self,
        key: AuxiliaryKey,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Option<Versioned<String>>, DcsError>> {
        let item = self.backend.get(key.name(), Deadline::after(timeout));
        let text = |item: Item| Versioned { version: item.version, value: String::from_utf8_lossy(&item.value).into() };
        Box::pin(async move { Ok(item.await?.map(text)) })
    }

    fn set_auxiliary(
        &self,
        key: AuxiliaryKey,
        value: String,
        expected_version: Option<&KeyVersion>,
        timeout: Duration,
    ) -> BoxFuture<'_, WriteResult> {
        let precondition = version_or(Precondition::Absent, expected_version);
        self.put(key.name(), (key.name(), value), precondition, timeout)
    }

    fn delete_auxiliary(
        &self,
        key: AuxiliaryKey,
        expected_version: &KeyVersion,
        timeout: Duration,
    ) -> BoxFuture<'_, WriteResult> {
        self.delete(key.name(), key.name(), expected_version, timeout)
    }

    fn delete_cluster(&self, timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.backend.local().forget_published();
        let deleted = self.backend.delete_all(Deadline::after(timeout));
        self.write("delete_cluster", async move {
            let result = deleted.await;
            if let WriteResult::Done(_) = result {
                self.lock.known().on_cluster_deleted(self.backend.last_reset(), mono());
            }
            result
        })
    }

    fn changed(&self) -> watch::Receiver<u64> {
        self.notifier.get_or_init(|| ChangeNotifier::start(self.backend.clone(), self.lock.clone())).subscribe()
    }

    fn set_times(&self, times: DcsTimeouts) {
        self.backend.local().set_times(times);
    }

    fn granted_ttl(&self) -> Option<Duration> {
        self.backend.granted_ttl()
    }

    fn leave_host(&self, names: &[String]) {
        self.backend.leave_host(names);
    }

    fn reconfigure(&self, config: &DcsConfig) {
        self.backend.reconfigure(config);
    }
}
