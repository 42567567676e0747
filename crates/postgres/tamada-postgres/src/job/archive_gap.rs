//! Finds the archived WAL that a standby lacks, and whether the standby can replay it. Nothing is changed here.

use std::time::Duration;

use tamada_model::{Lineage, LocalWal, Lsn, Timeline, Upstream, Wait, WalPoint};
use tamada_os::clock::{Deadline, Stopwatch};
use tamada_wire::backups::ReplayPlan;

use crate::divergence::missing_wal;
use crate::inspect::history;
use crate::inspect::monitor::is_conflict;
use crate::pgbackrest::WalRange;
use crate::timelines::cluster_history::ArchivedWal;
use crate::{PgError, Postgres, local_wal};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The wait event is read before the position, which is final if the event shows the end of the WAL.
const REPLAY: &str = "SELECT (SELECT wait_event FROM pg_stat_get_activity(NULL) WHERE backend_type = 'startup' \
     ORDER BY backend_start DESC LIMIT 1), pg_catalog.pg_last_wal_replay_lsn(), \
     pg_catalog.pg_is_wal_replay_paused() OR current_setting('recovery_min_apply_delay') <> '0'";

pub(super) struct Replay {
    pub position: Lsn,
    /// It is delayed or paused on purpose.
    pub is_held: bool,
}

pub(super) struct Gap {
    /// It starts at `after`.
    pub wal: WalRange,
    /// The end of the WAL that the standby shares with the archive.
    pub after: WalPoint,
    pub obstacle: Option<Obstacle>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("it has WAL of its own after that")]
    OwnWal,
    #[error("its replay is delayed or paused")]
    Held,
    #[error("its restore_command is set to be empty")]
    TurnedOff,
    #[error("no leader has recorded their timeline in the stanza, so they may be a restored copy's")]
    Unrecorded,
}

impl Postgres {
    /// What a manual failover to this standby would replay now.
    pub async fn plan_replay(&self) -> Result<Option<ReplayPlan>, PgError> {
        let ArchivedWal { own, unrecorded } = self.archived_wal().await?;
        let gap = match self.gap(own, Lsn::ZERO).await? {
            None => self.gap(unrecorded, Lsn::ZERO).await?.map(Gap::unrecorded),
            gap => gap,
        };
        let Some(gap) = gap else { return Ok(None) };
        let (timeline, from, to) = (gap.wal.lineage.timeline(), gap.wal.start, gap.wal.end);
        let Some(obstacle) = gap.obstacle else { return Ok(Some(ReplayPlan { timeline, from, to, obstacle: None })) };
        // Only a commit is worth a point-in-time recovery.
        let lacked = self.commits_in(gap, Some(obstacle.to_string()), true).await;
        Ok(lacked.map(|it| ReplayPlan { timeline, from, to: it.last.unwrap_or(to), obstacle: it.obstacle }))
    }

    /// An operator's own `restore_command` decides what a promotion replays, so only the timeline IDs count then.
    pub(super) async fn archived_wal(&self) -> Result<ArchivedWal, PgError> {
        let archived = self.ask_repository(self.0.timelines.read_archived_wal(self.replayed_history().await?)).await?;
        let command = self.wanted_recovery(&Upstream::None).parameters.remove("restore_command");
        let is_operators = command.is_some_and(|command| !missing_wal::is_implied(&command)) && !self.is_replay_off();
        Ok(if is_operators { ArchivedWal { own: None, unrecorded: None } } else { archived })
    }

    fn is_replay_off(&self) -> bool {
        self.config().recovery_conf.get("restore_command").is_some_and(|command| command.as_str() == Some(""))
    }

    /// First lets the replay of the local WAL go on up to `awaited`.
    pub(super) async fn gap(&self, wal: Option<WalRange>, awaited: Lsn) -> Result<Option<Gap>, PgError> {
        let Some(wal) = wal else { return Ok(None) };
        let Replay { position, is_held } = self.await_replay(awaited, Duration::ZERO).await?;
        let local = self.replayed_history().await?.ending_at(position);
        let unrelated = || PgError::Misconfigured("the archive has no timeline in common with this member".to_owned());
        let after = local.shared_with(&wal.lineage).ok_or_else(unrelated)?;
        let obstacle = match local.is_within(&wal.lineage) {
            _ if self.is_replay_off() => Some(Obstacle::TurnedOff),
            false => Some(Obstacle::OwnWal),
            true => is_held.then_some(Obstacle::Held),
        };
        Ok((after.lsn < wal.end).then_some(Gap { wal: WalRange { start: after.lsn, ..wal }, after, obstacle }))
    }

    pub(super) async fn ask_repository<T>(
        &self,
        request: impl Future<Output = Result<T, PgError>>,
    ) -> Result<T, PgError> {
        let (watch, limit) = (self.0.waits.watch(Wait::Repository), Wait::Repository.fixed_limit());
        watch.set_waits_for("the backup repository".to_owned());
        let late = || PgError::Stalled(format!("the backup repository did not answer within {} s", limit.as_secs()));
        Deadline::after(limit).limit(request).await.ok_or_else(late)?
    }

    async fn replayed_history(&self) -> Result<Lineage, PgError> {
        self.local_history(self.0.wal.replayed_timeline().await?).await
    }

    pub(super) async fn local_history(&self, timeline: Timeline) -> Result<Lineage, PgError> {
        let file = self.files(move |config| Ok(history::lineage(&config.data_dir, timeline))).await?;
        Ok(file.unwrap_or_else(|| Lineage::new([], timeline)))
    }

    /// Waits until the replay has reached `position`, is held, or has been waiting for more WAL for `settled`.
    pub(super) async fn await_replay(&self, position: Lsn, settled: Duration) -> Result<Replay, PgError> {
        let (watch, mut last) = (self.0.waits.watch(Wait::ArchiveReplay), (Lsn::ZERO, Stopwatch::start()));
        loop {
            let row = self.0.connector.heartbeat_row(REPLAY).await?;
            let (wait_event, replayed) = (row.get(0).unwrap_or_default(), row.lsn(1).unwrap_or_default());
            if replayed > last.0 {
                last = (replayed, Stopwatch::start());
                self.0.waits.record_progress_of(Wait::ArchiveReplay);
                watch.set_waits_for(format!("the replay, which is at {replayed}"));
            }
            let is_over = match local_wal::from_wait_event(wait_event) {
                LocalWal::Replayed => last.1.time() >= settled,
                LocalWal::Delayed => true,
                LocalWal::Replaying => watch.is_overdue(),
            };
            if is_over || replayed >= position {
                return Ok(Replay { position: replayed, is_held: row.boolean(2) });
            }
            if is_conflict(wait_event) {
                self.0.startup.terminate_conflicts().await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Gap {
    pub fn unrecorded(self) -> Self {
        Self { obstacle: Some(Obstacle::Unrecorded), ..self }
    }
}
