//! Sets `synchronous_standby_names` on the running server, and notices when a synchronous standby disconnects.

mod diverged;
pub(crate) mod leader_name;
pub(crate) mod sender_names;

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tamada_model::{Cluster, Live, MemberName, PendingNames, Role, SyncNames};
use tamada_os::clock::{Deadline, mono};
use tamada_process::watched::ProcessHandle;
use tokio::sync::watch;

use crate::PgError;
use crate::configure::Configurator;
use crate::configure::parameters::{SYNC_NAMES, manages_sync_names};
use crate::connect::{Connector, HEARTBEAT, StatementTimeout};
use crate::disk::FileOps;
use crate::guarded::Guarded;
use crate::hba::Hba;
use crate::lifecycle::Lifecycle;
use crate::markers::Markers;
use crate::slots::Slots;
use crate::state::{ConfState, ServerState};
use crate::supervisor::{Common, SharedConfig};
use crate::synchronous::sender_names::{Local, SenderNames};

/// A healthy server reloads its configuration within milliseconds.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The setting, whether the server is in recovery, whether a walsender has become synchronous, and the version.
const SYNC_STATE: &str = "\
SELECT current_setting('synchronous_standby_names'), pg_is_in_recovery(),
       EXISTS (SELECT FROM pg_stat_get_wal_senders() WHERE sync_state IN ('sync', 'quorum')),
       current_setting('server_version_num')";
/// How long to wait for a walsender to become synchronous. None may be connected.
const WALSENDER_TIMEOUT: Duration = Duration::from_millis(100);

/// The synchronous standbys of this primary, and the names under which they connect.
#[derive(Clone)]
pub struct SyncStandbys {
    config: SharedConfig,
    markers: Markers,
    files: FileOps,
    connector: Connector,
    lifecycle: Lifecycle,
    server: Guarded<ServerState>,
    conf: Guarded<ConfState>,
    configurator: Configurator,
    slots: Slots,
    hba: Hba,
    /// Updated by each DCS read and each probe. If stale, a connection is taken for a member, or the reverse.
    sender_names: Guarded<SenderNames>,
    /// The walsenders of the synchronous standbys at the last probe.
    senders: watch::Sender<Vec<Arc<ProcessHandle>>>,
}

impl SyncStandbys {
    pub(crate) fn new(common: &Common, configurator: &Configurator, slots: &Slots, hba: &Hba) -> Self {
        Self {
            config: common.config.clone(),
            markers: common.markers.clone(),
            files: common.files.clone(),
            connector: common.connector.clone(),
            lifecycle: common.lifecycle.clone(),
            server: common.server.clone(),
            conf: common.conf.clone(),
            configurator: configurator.clone(),
            slots: slots.clone(),
            hba: hba.clone(),
            sender_names: Guarded::default(),
            senders: watch::Sender::default(),
        }
    }

    /// Sets `synchronous_standby_names`, and returns when the server shows the new value.
    ///
    /// A value that could not be written is dropped, not retried. Otherwise an unrelated later write could make one
    /// standby synchronous while `/sync` names another, which could then be promoted without acknowledged commits.
    ///
    /// # Errors
    /// The server is not running, the file cannot be written, or `ALTER SYSTEM` overrides the value. Only a value that
    /// names standbys needs a session.
    pub async fn set_sync_names(&self, names: SyncNames) -> Result<(), PgError> {
        let _in_progress = self.configurator.changing_sync_names();
        // A replica gets the parameter only just before its promotion.
        if self.lifecycle.role() == Role::Replica {
            self.lifecycle.postpone_checks();
        }
        let text = names.text(self.connector.major());
        // A diverged standby would confirm commits that it does not have.
        let may_admit_diverged =
            !text.is_empty() && !self.server.with(|server| server.diverged_standbys_shut_out.initialized());
        if may_admit_diverged
            && !self.connector.heartbeat_row("SELECT pg_catalog.pg_is_in_recovery()").await?.boolean(0)
        {
            self.try_shut_out_diverged_standbys().await?;
        }
        {
            let config_lock = self.configurator.lock_config().await?;
            self.configurator.record_aliases(&names.names);
            let before = self.conf.with(|conf| conf.sync_names.replace(names));
            if !manages_sync_names(&self.config.get()) {
                return Ok(());
            }
            if let Err(error) = self.configurator.apply_locked(&config_lock).await {
                // The file may have the dropped value, and the next write would then change it unannounced.
                self.conf.with(|conf| {
                    conf.sync_names = before;
                    conf.doubt();
                });
                return Err(error);
            }
        }
        let (deadline, walsender_deadline) = (Deadline::after(APPLY_TIMEOUT), Deadline::after(WALSENDER_TIMEOUT));
        loop {
            let row = match self.connector.heartbeat_row(SYNC_STATE).await {
                // The reload alone releases the commits, and the next probe that succeeds compares the value.
                Err(_) if text.is_empty() => return Ok(()),
                row => row?,
            };
            let active = row.text(0);
            let is_async = text.is_empty() || row.boolean(1);
            if active == text && (is_async || row.boolean(2) || walsender_deadline.has_passed()) {
                if !is_async {
                    self.release_waiters().await?;
                }
                let shows_checkpointer = row.number::<u32>(3) >= Some(140_003);
                return if text.is_empty() || shows_checkpointer { Ok(()) } else { self.hurry_checkpointer().await };
            }
            if deadline.has_passed() {
                let why = format!(
                    "{SYNC_NAMES} is '{active}' although the agent wrote '{text}': check whether ALTER \
                 SYSTEM overrides it"
                );
                return Err(PgError::Misconfigured(why));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn release_waiters(&self) -> Result<(), PgError> {
        match self.connector.heartbeat_row(RELEASE_WAITERS).await {
            Err(PgError::Refused { .. }) => self.connector.heartbeat_row(RELEASE_WITHOUT_ID).await.map(drop),
            result => result.map(drop),
        }
    }

    /// Before PostgreSQL 14.3, requests an immediate checkpoint if the checkpointer is busy.
    ///
    /// In those versions a checkpointer that sleeps between writes shows no wait event, so the agent cannot see whether
    /// it has reloaded. A promotion that waits for synchronous replication to take effect would stall for the minutes
    /// of a spread checkpoint.
    async fn hurry_checkpointer(&self) -> Result<(), PgError> {
        let is_idle = "SELECT wait_event = 'CheckpointerMain' FROM pg_stat_get_activity(NULL) \
             WHERE backend_type = 'checkpointer'";
        if !self.connector.heartbeat_row(is_idle).await?.boolean(0) {
            let mut session = self.connector.connect_locally(HEARTBEAT, StatementTimeout::Unlimited).await?;
            // Ends with the checkpoint, or with the server. The result is not needed.
            tokio::spawn(async move { session.query("CHECKPOINT").await });
        }
        Ok(())
    }

    /// Whether the file may name other standbys than the server currently uses.
    pub(crate) fn pending_sync_names(&self, live: &Live) -> PendingNames {
        if !manages_sync_names(&self.config.get()) {
            return PendingNames::Nothing;
        }
        let mut written = self
            .conf
            .with(|conf| conf.parameters.get(SYNC_NAMES).map(|text| SyncNames::parse(text)).unwrap_or_default());
        self.configurator.resolve_aliases(&mut written);
        let is_pending = !self.conf.with(|conf| conf.is_known) || written != live.synchronous.names;
        if is_pending { PendingNames::NotReloaded } else { PendingNames::Nothing }
    }

    /// Remembers which members the names of replication connections and in `synchronous_standby_names` stand for, and
    /// under which name this server leads.
    pub fn record_members(&self, cluster: &Cluster, ttl: Duration) {
        self.sender_names.with(|names| names.record(cluster, ttl, mono()));
        self.record_leader_name(cluster);
        if self.hba.record_member_hosts(cluster) {
            self.configurator.converge_soon();
        }
        self.slots.record_published_slots(cluster);
        self.configurator
            .record_aliases(cluster.members.keys().chain(cluster.sync.iter().flat_map(|sync| &sync.value.standbys)));
    }

    /// See [`SenderNames::left_behind`].
    pub(crate) fn senders_left_behind(&self, live: &Live) -> Vec<(i32, MemberName)> {
        self.sender_names.with(|names| names.left_behind(&live.replication))
    }

    /// See [`SenderNames::mark`].
    pub(crate) fn mark_senders(&self, live: &mut Live) {
        let config = self.config.get();
        let local = Local { name: &config.name, use_slots: config.use_slots, position: live.wal_position() };
        self.sender_names.with(|names| names.mark(&mut live.replication, local, mono()));
    }

    pub(crate) fn watch_replication(&self, live: &Live) {
        let synchronous = live.replication.iter().filter(|sender| sender.sync_state != "async");
        let receiver = live.standby().and_then(|standby| Some(standby.receiver.as_ref()?.pid));
        let pids: Vec<i32> = synchronous.map(|sender| sender.pid).chain(receiver).collect();
        self.senders.send_if_modified(|watched| {
            if watched.iter().map(|process| process.pid).eq(pids.iter().copied()) {
                return false;
            }
            *watched = pids.iter().filter_map(|pid| ProcessHandle::open(*pid)).map(Arc::new).collect();
            true
        });
    }

    /// Resolves when the walsender of a synchronous standby exits, or this standby's WAL receiver. Commits may then block.
    pub async fn replication_exit(&self) {
        let mut changes = self.senders.subscribe();
        loop {
            let watched = changes.borrow_and_update().clone();
            let mut exits: FuturesUnordered<_> = watched.iter().map(|process| process.exited()).collect();
            tokio::select! {
                Some(()) = exits.next() => break,
                // The sender is part of `self`, so this cannot fail.
                _ = changes.changed() => {}
            }
        }
        self.senders.send_modify(|watched| watched.retain(|process| process.is_alive()));
    }
}

/// Writes a WAL record, so that blocked commits are released after the synchronous standby has changed.
///
/// A walsender releases waiting commits only when its standby reports progress, and one that already has everything
/// reports none. The record is a row lock, which logical decoding ignores, and its own commit does not wait.
///
/// The row is in a catalog that no login reads. Near wraparound, taking an ID logs a warning, which reads `pg_database`.
/// With a page of that locked, the backend would wait for itself, and every login for it.
const RELEASE_WAITERS: &str = "SET LOCAL synchronous_commit TO local; SET LOCAL lock_timeout TO 10; \
     SELECT txid_current(); SELECT FROM pg_language WHERE lanname = 'internal' FOR KEY SHARE SKIP LOCKED";
/// A record that needs neither a transaction ID nor a lock. It is flushed a little later, and logged.
const RELEASE_WITHOUT_ID: &str = "SELECT pg_create_restore_point('tamada: synchronous standbys changed')";
