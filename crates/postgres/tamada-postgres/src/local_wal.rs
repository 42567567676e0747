//! Reads this member's WAL and `pg_control`, and checks whether a standby has replayed all WAL that it had at its start.
//!
//! A restarted standby accepts connections as soon as it is consistent, and reports only its replay position. It may
//! have received and acknowledged much more than that.

mod control_file;
mod stopped_primary;
mod torn_record;
pub mod waldump;

use std::collections::BTreeMap;
use std::time::Duration;

use tamada_model::{LocalWal, Lsn, Mono, Standby, Timeline, TimelineFingerprint, WalPoint};

use crate::connect::Connector;
use crate::disk::FileOps;
use crate::guarded::Guarded;
use crate::inspect::wal_sample::SegmentPosition;
use crate::inspect::{control, history, replication_commands, timeline_fingerprint};
use crate::lifecycle::Lifecycle;
use crate::state::{DataState, ServerState};
use crate::supervisor::{Common, SharedConfig};
use crate::tools::Tools;
use crate::{PgError, wal};

/// The startup process waits for new WAL only after it has read all local WAL. `RecoveryWalAll` is the name that
/// PostgreSQL used for that wait before version 13.
pub(crate) fn from_wait_event(wait_event: &str) -> LocalWal {
    match wait_event {
        "RecoveryWalStream" | "RecoveryRetrieveRetryInterval" | "RecoveryWalAll" => LocalWal::Replayed,
        "RecoveryApplyDelay" | "RecoveryPause" => LocalWal::Delayed,
        _ => LocalWal::Replaying,
    }
}

/// A standby's last replay position, and when it was first seen.
#[derive(Default)]
pub(crate) struct ReplayProgress(Option<(Lsn, Mono)>);

/// A `restore_command` that takes longer than `wal_retrieve_retry_interval` (5 s) is called again at once, so the
/// startup process is never seen waiting.
const STALL_TIME: Duration = Duration::from_secs(10);

/// For reading `pg_control`, and running pg_controldata if it has changed.
pub(crate) const CONTROL_TIMEOUT: Duration = Duration::from_secs(10);
/// The fingerprint is read from two small files.
const FINGERPRINT_TIMEOUT: Duration = Duration::from_secs(1);
/// For a read that only saves a connection or a process.
const SHORTCUT_TIMEOUT: Duration = Duration::from_millis(50);

impl ReplayProgress {
    /// Whether a standby that appears to be reading WAL makes no progress.
    pub fn is_stalled(&mut self, standby: &Standby, now: Mono) -> bool {
        let replayed = standby.replayed.unwrap_or_default();
        let since = self.0.filter(|(before, _)| *before == replayed).map_or(now, |(_, since)| since);
        self.0 = Some((replayed, since));
        standby.local_wal == LocalWal::Replaying && now.since(since) >= STALL_TIME
    }
}

/// Reads this member's WAL and `pg_control`.
#[derive(Clone)]
pub struct WalReader {
    config: SharedConfig,
    tools: Tools,
    files: FileOps,
    connector: Connector,
    lifecycle: Lifecycle,
    server: Guarded<ServerState>,
    data: Guarded<DataState>,
}

impl WalReader {
    pub(crate) fn new(common: &Common) -> Self {
        Self {
            config: common.config.clone(),
            tools: common.tools.clone(),
            files: common.files.clone(),
            connector: common.connector.clone(),
            lifecycle: common.lifecycle.clone(),
            server: common.server.clone(),
            data: common.data.clone(),
        }
    }

    /// If replay has stalled, checks the WAL files for more records. If that check fails, more WAL is assumed to exist.
    ///
    /// Otherwise a standby that has replayed everything and hangs on an unreachable archive (after a site-wide power
    /// failure, say) would seem to be replaying forever, and its position would never count in the leader race.
    pub(crate) async fn check_local_wal(&self, standby: &mut Standby, now: Mono) {
        let is_stalled = self.server.with(|server| server.replay.is_stalled(standby, now));
        if is_stalled && self.is_end_of_wal(standby.replayed.unwrap_or_default()).await.unwrap_or(false) {
            standby.local_wal = LocalWal::Replayed;
        }
    }

    /// See [`Standby::torn_record_end`]. The next probe repeats a read that fails.
    pub(crate) async fn torn_record_end(&self, standby: &Standby) -> Option<Lsn> {
        let is_at_own_end = standby.received.is_none() && standby.local_wal == LocalWal::Replayed;
        let end = WalPoint { timeline: standby.timeline.filter(|_| is_at_own_end)?, lsn: standby.replayed? };
        let page = self.data.with(|data| data.control.as_ref().and_then(control::page_size))?;
        let (segment, data_dir) = (self.segment_size()?, self.files.data_dir());
        let read = move || torn_record::end(&data_dir, end, page, segment);
        self.files.disk.probes.run(FINGERPRINT_TIMEOUT, read).await.ok()?
    }

    /// Whether no timeline has a record after `end`.
    async fn is_end_of_wal(&self, end: Lsn) -> Result<bool, PgError> {
        for (timeline, until) in self.files_from(end).await? {
            if waldump::has_record_in(self, timeline, end..until).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The first of `forks` at or after `replayed` that the local WAL extends past.
    pub(crate) async fn first_fork_with_wal_past_it(
        &self,
        replayed: WalPoint,
        forks: Vec<WalPoint>,
    ) -> Result<Option<WalPoint>, PgError> {
        for fork in forks {
            if fork.timeline >= replayed.timeline
                && fork.lsn >= replayed.lsn
                && self.has_wal_from(fork.timeline, fork.lsn).await?
            {
                return Ok(Some(fork));
            }
        }
        Ok(None)
    }

    /// Whether the local files hold a complete record of that timeline from this position on.
    pub(crate) async fn has_wal_from(&self, timeline: Timeline, from: Lsn) -> Result<bool, PgError> {
        match self.files_from(from).await?.get(&timeline) {
            Some(until) => waldump::has_record_in(self, timeline, from..*until).await,
            None => Ok(false),
        }
    }

    pub(crate) async fn files_from(&self, from: Lsn) -> Result<BTreeMap<Timeline, Lsn>, PgError> {
        let place = self.segment_size().and_then(|size| SegmentPosition::at(from, size));
        let place = place.ok_or_else(|| {
            PgError::Misconfigured("the WAL segment size is unknown: pg_control was not read".to_owned())
        })?;
        self.files
            .run_quick(move |config| {
                wal::files_from(&config.data_dir, place).map_err(PgError::file("looking for WAL in", &config.data_dir))
            })
            .await
    }

    pub(crate) async fn newest_history(&self) -> Option<Timeline> {
        let recorded = self.data.with(|data| data.timeline())?;
        self.files.run_quick(move |config| Ok(history::newest(&config.data_dir, recorded))).await.ok()
    }

    /// The fingerprint of a timeline in the local history; `None` if its first record was removed before the agent read
    /// it.
    ///
    /// # Errors
    ///
    /// The disk does not respond in time.
    pub async fn timeline_fingerprint(&self, timeline: Timeline) -> Result<Option<TimelineFingerprint>, PgError> {
        let Some(segment_size) = self.segment_size() else {
            return Ok(None);
        };
        let data_dir = self.files.data_dir();
        let find = move || timeline_fingerprint::find(&data_dir, timeline, segment_size);
        Ok(self.files.disk.probes.run(FINGERPRINT_TIMEOUT, find).await?)
    }

    /// The timeline of the last replayed record. `IDENTIFY_SYSTEM` needs a new connection, so its last answer stands
    /// while `pg_wal` has no segment of a later timeline. PostgreSQL replays only from there, also what it has restored.
    pub(crate) async fn replayed_timeline(&self) -> Result<Timeline, PgError> {
        let data_dir = self.files.data_dir();
        let newest = self.files.disk.probes.run(SHORTCUT_TIMEOUT, move || wal::newest_timeline(&data_dir)).await;
        if let Some(known) =
            newest.ok().flatten().filter(|newest| self.server.with(|server| server.timeline) == Some(*newest))
        {
            return Ok(known);
        }
        let timeline =
            replication_commands::identify(&mut self.connector.connect_replication_locally().await?).await?.timeline;
        self.server.with(|server| server.timeline = Some(timeline));
        Ok(timeline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replay_without_progress_is_stalled() {
        let at = |seconds| Mono::default() + Duration::from_secs(seconds);
        let observe = |replay: &mut ReplayProgress, position, wait_event, seconds| {
            let replayed = Some(Lsn::new(position));
            let standby = Standby { replayed, local_wal: from_wait_event(wait_event), ..Standby::default() };
            replay.is_stalled(&standby, at(seconds))
        };
        let mut replay = ReplayProgress::default();
        assert!(!observe(&mut replay, 5, "", 0));
        assert!(!observe(&mut replay, 6, "RestoreCommand", 20));
        assert!(!observe(&mut replay, 6, "RecoveryApplyDelay", 40));
        assert!(observe(&mut replay, 6, "RestoreCommand", 40));
        assert!(!observe(&mut replay, 6, "RecoveryWalStream", 41));
    }
}
