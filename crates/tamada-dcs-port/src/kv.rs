//! Implements [`Dcs`] on any key-value backend that has revisions and leases.
//!
//! [`Dcs`] has operations such as `set_sync`; a backend has `put` and `delete`. This module holds what is the same for
//! all backends: key names, serialization, deadlines, and logging of failures.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tamada_model::{
    Cluster, DcsTimeouts, Document, FailoverRequest, HistoryEntry, KeyVersion, Member, Pitr, ShutdownPosition, Status,
    SyncState, SystemId, Versioned,
};
use tamada_net::clock::Deadline;
use tamada_wire::keys;
use tokio::sync::watch;
use tracing::{debug, error};

use crate::notify::{ChangeNotifier, ChangeSender};
use crate::{AuxiliaryKey, BoxFuture, Dcs, DcsError, Freshness, Renewal, WriteResult};

/// The operations on the leader lock. [`Dcs`] documents their meaning.
pub trait LockOps {
    fn acquire(&self, deadline: Deadline) -> impl Future<Output = WriteResult> + Send;
    fn renew(&self, renewal: Renewal, deadline: Deadline) -> impl Future<Output = WriteResult> + Send;
    fn take(&self, deadline: Deadline) -> impl Future<Output = WriteResult> + Send;
    fn release(&self, last: Option<ShutdownPosition>, deadline: Deadline) -> impl Future<Output = WriteResult> + Send;
}

/// The operations on all other keys. Key names are relative to the cluster's prefix.
pub trait KeyOps {
    fn read(&self, freshness: Freshness, deadline: Deadline) -> impl Future<Output = Result<Cluster, DcsError>> + Send;
    fn other_clusters(&self, deadline: Deadline) -> impl Future<Output = Result<Vec<String>, DcsError>> + Send;
    /// A linearizable read of one key.
    fn get(
        &self,
        key: &'static str,
        deadline: Deadline,
    ) -> impl Future<Output = Result<Option<Versioned<String>>, DcsError>> + Send;
    /// Writes the member key under the lease, unless it already has this value.
    fn touch(&self, value: String, deadline: Deadline) -> impl Future<Output = WriteResult> + Send;
    fn delete_member(&self, deadline: Deadline) -> impl Future<Output = WriteResult> + Send;
    fn create(&self, key: &'static str, value: String, deadline: Deadline) -> impl Future<Output = WriteResult> + Send;
    /// Writes the key if it has `expected_version`. With `None`, the write is unconditional.
    fn put(
        &self,
        key: &'static str,
        value: String,
        expected_version: Option<KeyVersion>,
        deadline: Deadline,
    ) -> impl Future<Output = WriteResult> + Send;
    /// Deletes the key if it has `expected_version`.
    fn delete(
        &self,
        key: &'static str,
        expected_version: KeyVersion,
        deadline: Deadline,
    ) -> impl Future<Output = WriteResult> + Send;
    fn delete_all(&self, deadline: Deadline) -> impl Future<Output = WriteResult> + Send;
}

pub trait WatchOps {
    /// Runs one watch until it breaks.
    fn watch(&self, sender: &ChangeSender) -> impl Future<Output = ()> + Send;
}

pub trait KvBackend: LockOps + KeyOps + WatchOps + Send + Sync + 'static {
    /// The backend's name in log messages.
    const NAME: &'static str;

    fn set_times(&self, times: DcsTimeouts);
}

/// A [`Dcs`] on a key-value backend. Dropping it stops the watch.
pub struct KvDcs<T: KvBackend> {
    backend: Arc<T>,
    notifier: OnceLock<ChangeNotifier>,
    /// Whether a read has succeeded yet.
    was_read: AtomicBool,
}

impl<T: KvBackend> KvDcs<T> {
    pub fn new(backend: T) -> Self {
        Self { backend: Arc::new(backend), notifier: OnceLock::new(), was_read: AtomicBool::new(false) }
    }

    /// Runs a write and logs a failure. `name` is the name of the operation in Patroni.
    fn write<'a>(
        &self,
        name: &'static str,
        result: impl Future<Output = WriteResult> + Send + 'a,
    ) -> BoxFuture<'a, WriteResult> {
        Box::pin(async move {
            let result = result.await;
            match &result {
                WriteResult::Done(_) | WriteResult::Conflict => {}
                WriteResult::Indeterminate(reason) => {
                    error!("{name}: the outcome of the write to {} is unknown: {reason}", T::NAME)
                }
                WriteResult::Failed(reason) => error!("{name}: {reason}"),
            }
            result
        })
    }

    /// Writes the key if it has `expected_version`. With `None`, the key must be absent.
    async fn compare_and_swap(
        &self,
        key: &'static str,
        value: String,
        expected_version: Option<KeyVersion>,
        timeout: Duration,
    ) -> WriteResult {
        let deadline = Deadline::after(timeout);
        match expected_version {
            None => self.backend.create(key, value, deadline).await,
            expected_version => self.backend.put(key, value, expected_version, deadline).await,
        }
    }
}

impl<T: KvBackend> Dcs for KvDcs<T> {
    fn read(&self, freshness: Freshness, timeout: Duration) -> BoxFuture<'_, Result<Cluster, DcsError>> {
        let deadline = Deadline::after(timeout);
        Box::pin(async move {
            let cluster = self.backend.read(freshness, deadline).await;
            match &cluster {
                Ok(_) => self.was_read.store(true, Ordering::Relaxed),
                Err(reason) if self.was_read.load(Ordering::Relaxed) => error!("get_cluster: {reason}"),
                // At startup the embedded store may still be electing its leader. The caller reports the wait.
                Err(reason) => debug!("get_cluster: {reason}"),
            }
            cluster
        })
    }

    fn other_clusters(&self, timeout: Duration) -> BoxFuture<'_, Result<Vec<String>, DcsError>> {
        Box::pin(self.backend.other_clusters(Deadline::after(timeout)))
    }

    fn acquire_leader(&self, timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.write("attempt_to_acquire_leader", self.backend.acquire(Deadline::after(timeout)))
    }

    fn renew_leader(&self, renewal: Renewal, timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.write("update_leader", self.backend.renew(renewal, Deadline::after(timeout)))
    }

    fn take_leader(&self, timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.write("take_leader", self.backend.take(Deadline::after(timeout)))
    }

    fn release_leader(&self, last: Option<ShutdownPosition>, timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.write("delete_leader", self.backend.release(last, Deadline::after(timeout)))
    }

    fn touch_member(&self, record: &Member, timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.write("touch_member", self.backend.touch(keys::member_json(record), Deadline::after(timeout)))
    }

    fn delete_member(&self, timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.write("delete_member", self.backend.delete_member(Deadline::after(timeout)))
    }

    fn begin_bootstrap(&self, timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.write("initialize", self.backend.create(keys::INITIALIZE, String::new(), Deadline::after(timeout)))
    }

    fn set_initialize(
        &self,
        id: SystemId,
        expected_version: Option<&KeyVersion>,
        timeout: Duration,
    ) -> BoxFuture<'_, WriteResult> {
        self.write(
            "initialize",
            self.compare_and_swap(keys::INITIALIZE, id.to_string(), expected_version.cloned(), timeout),
        )
    }

    fn delete_initialize(&self, expected_version: &KeyVersion, timeout: Duration) -> BoxFuture<'_, WriteResult> {
        let deleted = self.backend.delete(keys::INITIALIZE, expected_version.clone(), Deadline::after(timeout));
        self.write("cancel_initialization", deleted)
    }

    fn set_config(
        &self,
        config: &Document,
        expected_version: Option<&KeyVersion>,
        timeout: Duration,
    ) -> BoxFuture<'_, WriteResult> {
        let (value, deadline) = (keys::config_json(config), Deadline::after(timeout));
        self.write("set_config_value", self.backend.put(keys::CONFIG, value, expected_version.cloned(), deadline))
    }

    fn set_failover(
        &self,
        request: &FailoverRequest,
        expected_version: Option<&KeyVersion>,
        timeout: Duration,
    ) -> BoxFuture<'_, WriteResult> {
        let (value, deadline) = (keys::failover_json(request), Deadline::after(timeout));
        self.write("set_failover_value", self.backend.put(keys::FAILOVER, value, expected_version.cloned(), deadline))
    }

    fn set_sync(
        &self,
        sync: &SyncState,
        expected_version: Option<&KeyVersion>,
        timeout: Duration,
    ) -> BoxFuture<'_, WriteResult> {
        self.write(
            "set_sync_state_value",
            self.compare_and_swap(keys::SYNC, keys::sync_json(sync), expected_version.cloned(), timeout),
        )
    }

    fn delete_sync(&self, expected_version: &KeyVersion, timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.write(
            "delete_sync_state",
            self.backend.delete(keys::SYNC, expected_version.clone(), Deadline::after(timeout)),
        )
    }

    fn set_history(&self, history: &[HistoryEntry], timeout: Duration) -> BoxFuture<'_, WriteResult> {
        let value = keys::history_json(history);
        self.write("set_history_value", self.backend.put(keys::HISTORY, value, None, Deadline::after(timeout)))
    }

    fn set_status(&self, status: &Status, timeout: Duration) -> BoxFuture<'_, WriteResult> {
        let value = keys::status_json(status);
        self.write("write_status", self.backend.put(keys::STATUS, value, None, Deadline::after(timeout)))
    }

    fn set_pitr(
        &self,
        pitr: &Pitr,
        expected_version: Option<&KeyVersion>,
        timeout: Duration,
    ) -> BoxFuture<'_, WriteResult> {
        let value = keys::pitr_json(pitr);
        self.write("set_pitr", self.compare_and_swap(keys::PITR, value, expected_version.cloned(), timeout))
    }

    fn read_auxiliary(
        &self,
        key: AuxiliaryKey,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Option<Versioned<String>>, DcsError>> {
        Box::pin(self.backend.get(key.name(), Deadline::after(timeout)))
    }

    fn set_auxiliary(
        &self,
        key: AuxiliaryKey,
        value: String,
        expected_version: Option<&KeyVersion>,
        timeout: Duration,
    ) -> BoxFuture<'_, WriteResult> {
        self.write(key.name(), self.compare_and_swap(key.name(), value, expected_version.cloned(), timeout))
    }

    fn delete_auxiliary(
        &self,
        key: AuxiliaryKey,
        expected_version: &KeyVersion,
        timeout: Duration,
    ) -> BoxFuture<'_, WriteResult> {
        self.write(key.name(), self.backend.delete(key.name(), expected_version.clone(), Deadline::after(timeout)))
    }

    fn delete_cluster(&self, timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.write("delete_cluster", self.backend.delete_all(Deadline::after(timeout)))
    }

    fn changed(&self) -> watch::Receiver<u64> {
        self.notifier.get_or_init(|| ChangeNotifier::start(self.backend.clone())).subscribe()
    }

    fn set_times(&self, times: DcsTimeouts) {
        self.backend.set_times(times);
    }
}
