//! Makes a running standby stop confirming commits, for `fast_failover`.
//!
//! A reload alone does not: the startup process ends the WAL receiver, and it does not get to that while replay is
//! paused, delayed or blocked by a query. So the receiver is signalled.
//!
//! The startup process handles a pending SIGHUP just before it asks the postmaster for a new receiver, and does not sleep
//! in between. Once it has been signalled and has then slept, it therefore makes no more requests with the old
//! `primary_conninfo`. Once the postmaster has slept after that, an earlier request has become a process.

use std::fs::File;
use std::time::Duration;

use rustix::process::Signal;
use tamada_model::{JobEnd, LocalWal, Probe, SynchronousMode, Timeline, Upstream};
use tamada_process::table;
use tamada_process::watched::{ProcessHandle, settled};
use tokio::time::{sleep, timeout};

use super::{JobHandle, Outcome};
use crate::inspect::monitor::is_conflict;
use crate::supervisor::conf_path;
use crate::{PgError, Postgres, local_wal};

const TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(1);
const UNBLOCK_TIMEOUT: Duration = Duration::from_secs(30);
const UNBLOCK_INTERVAL: Duration = Duration::from_millis(25);

/// No row after a promotion, or once the standby streams again.
const REPLAY_WAIT: &str = "SELECT COALESCE(wait_event, '') FROM pg_stat_get_activity(NULL) \
     WHERE backend_type = 'startup' AND NOT EXISTS (TABLE pg_catalog.pg_stat_wal_receiver)";

impl Postgres {
    pub(super) async fn detach(&self, handle: &JobHandle) -> Outcome {
        let postmaster = self.postmaster().filter(|_| !self.role().is_primary()).ok_or_else(not_a_standby)?.pid;
        self.reload_with_upstream(&Upstream::None, self.role()).await?;
        let steps =
            async { tokio::try_join!(self.end_wal_receivers(postmaster), self.await_no_conninfo(), self.sync_conf()) };
        tokio::select! {
            ended = timeout(TIMEOUT, steps) => ended.map_err(|_| PgError::Stalled(format!(
                "PostgreSQL has not cleared primary_conninfo and ended its WAL receiver within {TIMEOUT:?}"
            )))??,
            () = handle.cancel.cancelled() => return Ok(JobEnd::Cancelled),
        };
        // Ends after `UNBLOCK_TIMEOUT` at the latest.
        tokio::spawn(timeout(UNBLOCK_TIMEOUT, self.clone().unblock_replay()));
        Ok(JobEnd::Done)
    }

    /// Called by each probe. A receiver that has reached the end of a timeline waits for the startup process, which may
    /// have turned to the archive. PostgreSQL then never ends it when `primary_conninfo` is removed, and the standby would
    /// not get its next upstream.
    pub(crate) fn end_abandoned_receiver(&self, probe: &Probe) {
        let receiver = probe.live().and_then(|live| live.standby()?.receiver.as_ref());
        let is_abandoned =
            receiver.is_some_and(|receiver| receiver.status == "waiting") && !self.0.startup.has_upstream();
        let Some(postmaster) = self.postmaster().filter(|_| is_abandoned) else { return };
        let postgres = self.clone();
        // Ends after one search for the WAL receivers, which has a deadline.
        tokio::spawn(async move {
            let receivers = postgres.children_named(postmaster.pid, "walreceiver").await.unwrap_or_default();
            for receiver in receivers.iter().filter(|_| !postgres.0.startup.has_upstream()) {
                // The next probe tries again.
                let _ = receiver.signal(Signal::TERM);
            }
        });
    }

    /// Called by each probe. Ends, once, a receiver that the leader's new timeline has left behind. If the primary was
    /// stopped during an outage of the network, that receiver would notice only at TCP's next retransmission, or after
    /// `wal_receiver_timeout`, while the primary's commits wait for it.
    pub(crate) fn end_outdated_receiver(&self, probe: &Probe, leader: Option<Timeline>) {
        let config = self.config();
        let may_be_awaited = config.synchronous_mode != SynchronousMode::Off && !config.is_standby_cluster;
        // PostgreSQL would start the next receiver only when the replay has caught up.
        let standby =
            probe.live().and_then(|live| live.standby()).filter(|it| !it.replay_paused && !it.waits_for_delay);
        let receiver = standby.and_then(|standby| standby.receiver.as_ref()).filter(|_| may_be_awaited);
        let Some(((pid, own), leader)) = receiver.and_then(|it| Some((it.pid, it.timeline?))).zip(leader) else {
            return;
        };
        let outdated = self.0.server.with(|server| {
            server.current_receiver = if own == leader { Some(pid) } else { server.current_receiver };
            server.current_receiver.take_if(|known| *known == pid && own < leader)
        });
        if let Some(receiver) = outdated.and_then(ProcessHandle::open) {
            tracing::info!("ending the WAL receiver on timeline {own}, because the leader is on timeline {leader}");
            // It may have exited meanwhile.
            let _ = receiver.signal(Signal::TERM);
        }
    }

    /// Terminates the sessions that block replay now, and those that do before the standby streams again.
    pub async fn terminate_conflicts_until_streaming(&self) {
        self.0.startup.terminate_conflicts().await;
        // Ends after `UNBLOCK_TIMEOUT` at the latest.
        tokio::spawn(timeout(UNBLOCK_TIMEOUT, self.clone().unblock_replay()));
    }

    /// The next WAL receiver starts only when all received WAL is replayed, and the primary's commits wait for it.
    async fn unblock_replay(self) {
        while let Ok(row) = self.0.connector.heartbeat_row(REPLAY_WAIT).await
            && let Some(wait_event) = row.get(0)
            && local_wal::from_wait_event(wait_event) == LocalWal::Replaying
        {
            if is_conflict(wait_event) {
                self.0.startup.terminate_conflicts().await;
            }
            sleep(UNBLOCK_INTERVAL).await;
        }
    }

    /// A power failure must not bring the former upstream back.
    async fn sync_conf(&self) -> Result<(), PgError> {
        let synced = self.files_quick(|config| {
            let path = conf_path(config);
            let synced = path.canonicalize().and_then(|file| {
                File::open(&file)?.sync_all()?;
                tamada_os::file::sync_parent(&file)
            });
            synced.map_err(PgError::file("syncing", &path))
        });
        synced.await
    }

    /// The reload has no effect if a file has a syntax error, or the command line sets the parameter.
    async fn await_no_conninfo(&self) -> Result<(), PgError> {
        let mut pause = POLL_INTERVAL;
        while self.0.connector.heartbeat_row("SHOW primary_conninfo").await?.get(0) != Some("") {
            sleep(pause).await;
            pause += POLL_INTERVAL;
        }
        Ok(())
    }

    /// Two passes in a row must find no receiver, because the postmaster defers a request until the last one has exited.
    async fn end_wal_receivers(&self, postmaster: i32) -> Result<(), PgError> {
        let signal = |process: &ProcessHandle, signal| {
            process.signal(signal).map_err(PgError::file("signalling a process of the server in", &self.data_dir()))
        };
        let startup = self.children_named(postmaster, "startup").await?.pop().ok_or_else(not_a_standby)?;
        signal(&startup, Signal::HUP)?;
        settled(startup.pid).await;
        let mut empty_passes = 0;
        while empty_passes < 2 {
            settled(postmaster).await;
            let receivers = self.children_named(postmaster, "walreceiver").await?;
            empty_passes = if receivers.is_empty() { empty_passes + 1 } else { 0 };
            for receiver in receivers {
                signal(&receiver, Signal::TERM)?;
                receiver.exited().await;
            }
        }
        // After a crash, the next startup process may have inherited the old value.
        if startup.is_alive() { Ok(()) } else { Err(not_a_standby()) }
    }

    /// A new child has the postmaster's title at first. An auxiliary process sets its own before it first sleeps.
    async fn children_named(&self, postmaster: i32, name: &str) -> Result<Vec<ProcessHandle>, PgError> {
        let titles = self.files_quick(move |_| {
            Ok(table::children(postmaster).into_iter().map(|pid| (pid, table::title(pid))).collect::<Vec<_>>())
        });
        let mut found = Vec::new();
        for (pid, mut title) in titles.await? {
            if table::process_type(&title).is_none() {
                settled(pid).await;
                title = self.files_quick(move |_| Ok(table::title(pid))).await?;
            }
            if table::is_auxiliary(&title, name) {
                found.extend(ProcessHandle::open(pid));
            }
        }
        Ok(found)
    }
}

fn not_a_standby() -> PgError {
    PgError::Misconfigured("PostgreSQL is not running as a standby".to_owned())
}
