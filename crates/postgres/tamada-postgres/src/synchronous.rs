//! Sets `synchronous_standby_names` on the running server, and notices when a synchronous standby disconnects.

pub(crate) mod leader_name;
pub(crate) mod sender_names;

use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tamada_model::{Cluster, Live, MemberName, PendingNames, Role, SyncNames};
use tamada_os::clock::{Deadline, mono};
use tamada_process::watched::ProcessHandle;

use crate::configure::files;
use crate::configure::parameters::{SYNC_NAMES, manages_sync_names};
use crate::connect::StatementTimeout;
use crate::supervisor::InProgress;
use crate::{PgError, Postgres};

/// A healthy server reloads its configuration within milliseconds.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The setting, whether the server is in recovery, whether a walsender has become synchronous, and the version.
const SYNC_STATE: &str = "\
SELECT current_setting('synchronous_standby_names'), pg_is_in_recovery(),
       EXISTS (SELECT FROM pg_stat_replication WHERE sync_state IN ('sync', 'quorum')),
       current_setting('server_version_num')";
/// How long to wait for a walsender to become synchronous. None may be connected.
const WALSENDER_TIMEOUT: Duration = Duration::from_millis(100);

/// `application_name` → member, for the members whose name is not their `application_name`.
#[derive(Default)]
pub(crate) struct Aliases(BTreeMap<String, MemberName>);

impl Postgres {
    /// Sets `synchronous_standby_names`, and returns when the server shows the new value.
    ///
    /// A value that could not be written is dropped, not retried. Otherwise an unrelated later write could make one
    /// standby synchronous while `/sync` names another, which could then be promoted without acknowledged commits.
    ///
    /// # Errors
    /// The server is not running or cannot be queried, the file cannot be written, or `ALTER SYSTEM` overrides the
    /// value.
    pub async fn set_sync_names(&self, names: SyncNames) -> Result<(), PgError> {
        let _in_progress = InProgress::begin(&self.0.sync_names_writers);
        // A replica gets the parameter only just before its promotion.
        if self.role() == Role::Replica {
            self.postpone_checks();
        }
        let text = names.text(self.major());
        // A diverged standby would confirm commits that it does not have.
        let may_admit_diverged =
            !text.is_empty() && !self.0.server.with(|server| server.diverged_standbys_shut_out.initialized());
        if may_admit_diverged && !self.heartbeat_row("SELECT pg_catalog.pg_is_in_recovery()").await?.boolean(0) {
            self.try_shut_out_diverged_standbys().await?;
        }
        {
            let config_lock = self.lock_config().await?;
            self.record_aliases(&names.names);
            let before = self.0.conf.with(|conf| conf.sync_names.replace(names));
            if !manages_sync_names(&self.config()) {
                return Ok(());
            }
            if let Err(error) = self.apply_locked(&config_lock).await {
                // The file may have the dropped value, and the next write would then change it unannounced.
                self.0.conf.with(|conf| {
                    conf.sync_names = before;
                    conf.doubt();
                });
                return Err(error);
            }
        }
        let (deadline, walsender_deadline) = (Deadline::after(APPLY_TIMEOUT), Deadline::after(WALSENDER_TIMEOUT));
        loop {
            let row = self.heartbeat_row(SYNC_STATE).await?;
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
        match self.heartbeat_row(RELEASE_WAITERS).await {
            Err(error) if error.is_wraparound() => self.heartbeat_row(RELEASE_WITHOUT_ID).await.map(drop),
            result => result.map(drop),
        }
    }

    /// Before PostgreSQL 14.3, requests an immediate checkpoint if the checkpointer is busy.
    ///
    /// In those versions a checkpointer that sleeps between writes shows no wait event, so the agent cannot see whether
    /// it has reloaded. A promotion that waits for synchronous replication to take effect would stall for the minutes
    /// of a spread checkpoint.
    async fn hurry_checkpointer(&self) -> Result<(), PgError> {
        let is_idle =
            "SELECT wait_event = 'CheckpointerMain' FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
        if !self.heartbeat_row(is_idle).await?.boolean(0) {
            let mut session = self.0.connector.connect_locally("heartbeat", StatementTimeout::Unlimited).await?;
            // The task ends with the checkpoint; its result is not needed.
            tokio::spawn(async move { session.query("CHECKPOINT").await });
        }
        Ok(())
    }

    /// The value to write. Until the core decides otherwise, it is the one already in the file.
    ///
    /// Writing an empty value after a restart would turn synchronous replication off while `/sync` still names a
    /// standby, which could then be promoted without acknowledged commits.
    pub(crate) async fn sync_names(&self) -> Result<String, PgError> {
        let decided = self.0.conf.with(|conf| conf.sync_names.clone());
        if let Some(names) = decided {
            return Ok(names.text(self.major()));
        }
        // The file may have been edited or removed since.
        if let Some(written) = self.0.conf.with(|conf| conf.parameters.get(SYNC_NAMES).cloned()) {
            return Ok(written);
        }
        let written = self.files(|config| files::written_value(config, SYNC_NAMES)).await?;
        Ok(written.unwrap_or_default())
    }

    /// Whether the file may name other standbys than the server currently uses.
    pub(crate) fn pending_sync_names(&self, live: &Live) -> PendingNames {
        if !manages_sync_names(&self.config()) {
            return PendingNames::Nothing;
        }
        let mut written = self
            .0
            .conf
            .with(|conf| conf.parameters.get(SYNC_NAMES).map(|text| SyncNames::parse(text)).unwrap_or_default());
        self.resolve_aliases(&mut written);
        let is_pending = self.0.conf.with(|conf| conf.is_unknown) || written != live.synchronous.names;
        if is_pending { PendingNames::NotReloaded } else { PendingNames::Nothing }
    }

    /// Remembers which members the names of replication connections and in `synchronous_standby_names` stand for, and
    /// under which name this server leads.
    pub fn record_members(&self, cluster: &Cluster, ttl: Duration) {
        self.0.sender_names.with(|names| names.record(cluster, ttl, mono()));
        self.record_leader_name(cluster);
        if self.hba().record_member_hosts(cluster) {
            self.converge_soon();
        }
        self.record_published_slots(cluster);
        self.record_aliases(cluster.members.keys().chain(cluster.sync.iter().flat_map(|sync| &sync.value.standbys)));
    }

    fn record_aliases<'a>(&self, names: impl IntoIterator<Item = &'a MemberName>) {
        for name in names.into_iter().filter(|name| name.application_name() != name.as_str()) {
            if self.0.aliases.with(|aliases| aliases.0.insert(name.alias(), name.clone())).is_none() {
                // A slot in `synchronized_standby_slots` is named after the member, not after its alias.
                self.converge_within(Duration::ZERO);
            }
        }
    }

    /// The core compares these names with the members' own.
    pub(crate) fn resolve_aliases(&self, names: &mut SyncNames) {
        self.0.aliases.with(|Aliases(aliases)| {
            if !aliases.is_empty() {
                names.names =
                    names.names.iter().map(|name| aliases.get(name.as_str()).unwrap_or(name).clone()).collect();
            }
        });
    }

    pub(crate) fn watch_senders(&self, live: &Live) {
        let synchronous = live.replication.iter().filter(|sender| sender.sync_state != "async");
        let pids: Vec<i32> = synchronous.map(|sender| sender.pid).collect();
        self.0.senders.send_if_modified(|watched| {
            if watched.iter().map(|process| process.pid).eq(pids.iter().copied()) {
                return false;
            }
            *watched = pids.iter().filter_map(|pid| ProcessHandle::open(*pid)).map(Arc::new).collect();
            true
        });
    }

    /// Resolves when the walsender of a synchronous standby exits, after which commits may block.
    pub async fn sync_sender_exit(&self) {
        let mut changes = self.0.senders.subscribe();
        loop {
            let watched = changes.borrow_and_update().clone();
            tokio::select! {
                () = any_exit(&watched) => break,
                // The sender is part of `self`, so this cannot fail.
                _ = changes.changed() => {}
            }
        }
        self.0.senders.send_modify(|watched| watched.retain(|process| process.is_alive()));
    }
}

/// Writes a WAL record, so that blocked commits are released after the synchronous standby has changed.
///
/// A walsender releases waiting commits only when its standby reports progress, and one that already has everything
/// reports none. The record is a row lock, which logical decoding ignores, and its own commit does not wait.
///
/// The row is in a catalog that no login reads. Near wraparound, taking an ID logs a warning, which reads `pg_database`.
/// With a page of that locked, the backend would wait for itself, and every login for it.
const RELEASE_WAITERS: &str = "SET LOCAL synchronous_commit TO local; SELECT txid_current(); \
     SELECT FROM pg_language WHERE lanname = 'internal' FOR KEY SHARE SKIP LOCKED";
/// A record that needs no transaction ID. It is flushed a little later, and logged.
const RELEASE_WITHOUT_ID: &str = "SELECT pg_create_restore_point('tamada: synchronous standbys changed')";

/// Never resolves for an empty list.
async fn any_exit(watched: &[Arc<ProcessHandle>]) {
    let mut exits: Vec<Pin<Box<dyn Future<Output = ()> + Send + '_>>> = Vec::new();
    for process in watched {
        exits.push(Box::pin(process.exited()));
    }
    poll_fn(|context| match exits.iter_mut().any(|exit| exit.as_mut().poll(context).is_ready()) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    })
    .await;
}
