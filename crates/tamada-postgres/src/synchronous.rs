//! Whom commits wait for on the running server (postgres.md 16), and hearing at once when one of these is gone.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tamada_model::{Cluster, Live, MemberName, PendingNames, SyncNames};

use crate::client::Client;
use crate::clock::Deadline;
use crate::configure::files;
use crate::configure::parameters::{SYNC_NAMES, manages_sync_names};
use crate::connect::StatementTimeout;
use crate::process::watched::ProcessHandle;
use crate::supervisor::InProgress;
use crate::{PgError, Postgres};

/// A server reads its configuration within milliseconds; one that has not by then has other worries.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The value; whether it matters; and whether somebody is synchronous, whose sender has heard of it then.
const SYNC_STATE: &str = "\
SELECT current_setting('synchronous_standby_names'), pg_is_in_recovery(),
       EXISTS (SELECT FROM pg_stat_replication WHERE sync_state IN ('sync', 'quorum'))";
/// There may be none.
const WALSENDER_TIMEOUT: Duration = Duration::from_millis(100);

impl Postgres {
    /// Commits are to wait for these from now on. Ends when the server says that they do.
    ///
    /// # Errors
    /// The server does not run or cannot be asked, its file cannot be written, or something stronger than our file
    /// (`ALTER SYSTEM`) says otherwise.
    ///
    /// 1. b is lost. Commits are to wait for c, and the file cannot be written. b is back, and may lead next.
    /// 2. Later the file is written for another reason, and c with it. b leads without what c alone confirmed.
    ///
    /// Therefore what could not be written is not wanted any more.
    pub async fn set_sync_names(&self, names: SyncNames) -> Result<(), PgError> {
        let _in_progress = InProgress::begin(&self.0.sync_names_writers);
        let text = names.text(self.major());
        {
            let config_lock = self.lock_config().await?;
            self.record_aliases(&names.names);
            let before = self.shared().sync_names.replace(names);
            if !manages_sync_names(&self.config()) {
                return Ok(());
            }
            if let Err(error) = self.apply_locked(&config_lock).await {
                self.shared().sync_names = before;
                return Err(error);
            }
        }
        let (deadline, walsender_deadline) = (Deadline::after(APPLY_TIMEOUT), Deadline::after(WALSENDER_TIMEOUT));
        let mut client = self.connect_locally("heartbeat", StatementTimeout::Short).await?;
        loop {
            let row = client.query_row(SYNC_STATE).await?;
            let active = row.text(0);
            let is_async = text.is_empty() || row.boolean(1);
            if active == text && (is_async || row.boolean(2) || walsender_deadline.has_passed()) {
                if !is_async {
                    release_waiters(&mut client).await?;
                }
                return if text.is_empty() { Ok(()) } else { self.hurry_checkpointer(&mut client).await };
            }
            if deadline.has_passed() {
                let why = format!(
                    "{SYNC_NAMES} is '{active}' although our configuration says '{text}': is it set elsewhere, by ALTER \
                     SYSTEM perhaps?"
                );
                return Err(PgError::Misconfigured(why));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// 1. The primary is lost while b writes a checkpoint, which takes its time. b is to lead once its commits wait.
    /// 2. Before release 14.3 a checkpointer that rests between two writes does not say so: nobody can tell whether it has heard
    ///    for whom they wait, and nobody leads for minutes.
    ///
    /// Therefore it is asked for a checkpoint at once, and does not rest.
    async fn hurry_checkpointer(&self, client: &mut Client) -> Result<(), PgError> {
        if client.version.number() >= 140_003 {
            return Ok(());
        }
        let is_idle =
            "SELECT wait_event = 'CheckpointerMain' FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
        if !client.query_row(is_idle).await?.boolean(0) {
            let mut session = self.connect_locally("heartbeat", StatementTimeout::Unlimited).await?;
            // It ends with the checkpoint, for which nobody waits.
            tokio::spawn(async move { session.query("CHECKPOINT").await });
        }
        Ok(())
    }

    /// 1. The agent is restarted, or the server; the `sync` key says that b has every commit.
    /// 2. Whom commits wait for has not been decided anew. The file is written without anybody.
    /// 3. Commits are acknowledged at once. The server is lost, and b leads without them.
    ///
    /// Therefore what stood in the file goes on until something else is decided.
    pub(crate) async fn sync_names(&self) -> Result<String, PgError> {
        let decided = self.shared().sync_names.clone();
        if let Some(names) = decided {
            return Ok(names.text(self.major()));
        }
        // The file may have been edited or removed since.
        if let Some(written) = self.shared().parameters.get(SYNC_NAMES) {
            return Ok(written.clone());
        }
        let written = self.files(|config| files::written_value(config, SYNC_NAMES)).await?;
        Ok(written.unwrap_or_default())
    }

    /// Whether our file may name others than a primary goes by.
    pub(crate) fn pending_sync_names(&self, live: &Live) -> PendingNames {
        if !live.is_primary() || !manages_sync_names(&self.config()) {
            return PendingNames::Nothing;
        }
        let mut written =
            self.shared().parameters.get(SYNC_NAMES).map(|text| SyncNames::parse(text)).unwrap_or_default();
        self.resolve_aliases(&mut written);
        let is_pending = self.shared().conf_is_unknown || written != live.synchronous.names;
        if is_pending { PendingNames::NotReloaded } else { PendingNames::Nothing }
    }

    /// Remembers which members the aliases in `synchronous_standby_names` stand for.
    pub fn record_members(&self, cluster: &Cluster) {
        self.record_aliases(cluster.members.keys().chain(cluster.sync.iter().flat_map(|sync| &sync.value.standbys)));
    }

    fn record_aliases<'a>(&self, names: impl IntoIterator<Item = &'a MemberName>) {
        for name in names.into_iter().filter(|name| name.application_name() != name.as_str()) {
            self.shared().aliases.insert(name.alias(), name.clone());
        }
    }

    /// The core compares these names with the members' own.
    pub(crate) fn resolve_aliases(&self, names: &mut SyncNames) {
        let aliases = &self.shared().aliases;
        if !aliases.is_empty() {
            names.names = names.names.iter().map(|name| aliases.get(name.as_str()).unwrap_or(name).clone()).collect();
        }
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

    /// Resolves when the connection of a synchronous standby ends: commits may wait for it in vain.
    pub async fn sync_sender_exit(&self) {
        let mut changes = self.0.senders.subscribe();
        loop {
            let watched = changes.borrow_and_update().clone();
            tokio::select! {
                () = any_exit(&watched) => break,
                // The sender lives in ourselves, so this cannot fail.
                _ = changes.changed() => {}
            }
        }
        self.0.senders.send_modify(|watched| watched.retain(|process| process.is_alive()));
    }
}

/// 1. Commits wait for b, which is gone. From now on they are to wait for c, which has them all.
/// 2. c's sender looks after those who wait when c confirms something. There is nothing new to confirm: everybody waits.
///
/// Therefore something new is written, without waiting for anybody: the lock on a row, which whoever decodes the WAL
/// passes over.
async fn release_waiters(client: &mut Client) -> Result<(), PgError> {
    let write_something = "BEGIN READ WRITE; SET LOCAL synchronous_commit TO local; \
                           SELECT FROM pg_database WHERE datname = current_database() FOR KEY SHARE; COMMIT";
    client.query(write_something).await.map(drop)
}

/// Pends for ever if there are none.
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
