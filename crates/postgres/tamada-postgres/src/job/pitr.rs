//! The jobs of a point-in-time recovery of the cluster.
//!
//! A marker file lies next to the data directory from before a restore until its result may be used. The agent never
//! starts marked data: it is incomplete, or an ordinary start would replay past the target.

use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use tamada_backup::CatalogDepth;
use tamada_model::{JobEnd, PitrJob, RestorePlan, RestoreRequest, Timeline, Wall};
use tamada_os::clock::Deadline;
use tamada_pg_client::Row;

use super::{JobHandle, Outcome};
use crate::connect::{HEARTBEAT, StatementTimeout};
use crate::inspect::history;
use crate::markers::Marker;
use crate::{PgError, Postgres, wal};

/// How long the archiver may go without archiving a segment or reporting a failure.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(120);
/// The archiver tries a segment three times before it rests.
const ARCHIVE_ATTEMPTS: u64 = 3;
const HOLD_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Replay stops at the first commit after a target time, so one is written: an idle primary may have none.
const COMMIT: &str = "SELECT pg_catalog.txid_current()";
const SWITCH_WAL: &str = "SELECT pg_catalog.pg_walfile_name(pg_catalog.pg_switch_wal()), \
     pg_catalog.current_setting('archive_mode')";
const ARCHIVER: &str = "SELECT archived_count, failed_count, last_failed_wal FROM pg_catalog.pg_stat_archiver";

impl Postgres {
    pub(super) async fn run_pitr_job(&self, job: &PitrJob, handle: &JobHandle) -> Outcome {
        match job {
            PitrJob::ArchiveWal { plan } => handle.cancel.unless_cancelled(self.archive_and_check(plan)).await,
            PitrJob::Restore { plan, last_timeline } => {
                let control = self.control_file().await?;
                let was_unmarked = self.begin_restore().await?;
                if was_unmarked {
                    // A crashed primary has complete segments that the restore would delete.
                    self.archive_ready(handle).await;
                }
                let end = self.restore_to_target(plan, handle).await;
                // pgBackRest removes pg_control before it changes any other file, and writes the backup's last.
                if end.is_err() && was_unmarked && control.is_some() && self.control_file().await? == control {
                    self.end_restore().await?;
                }
                let end = end?;
                let last = *last_timeline;
                self.files(move |config| {
                    reserve_timelines(&config.data_dir, last)
                        .map_err(PgError::file("writing a history file in", &config.data_dir))
                })
                .await?;
                Ok(end)
            }
            PitrJob::Finish => {
                handle.cancel.unless_cancelled(self.await_published_hold()).await?;
                self.fit_restored_roles().await?;
                // The replicas are restored through the archive, and need the start of the new timeline.
                if let JobEnd::Failed(why) = handle.cancel.unless_cancelled(self.archive_current_wal()).await? {
                    tracing::warn!("the new timeline is not archived, so the replicas will use pg_basebackup: {why}");
                }
                self.end_restore().await?;
                Ok(JobEnd::Done)
            }
            PitrJob::RestoreStandby { plan, upstream } => {
                self.mark_replaced(tamada_model::Replaced::ByBackup).await?;
                self.begin_restore().await?;
                let end = self.restore_as_standby(plan, upstream, handle).await?;
                if matches!(end, JobEnd::Done | JobEnd::StillStarting) {
                    self.end_restore().await?;
                }
                Ok(end)
            }
        }
    }

    /// The other members start as soon as the recovery is complete, and learn of the hold only from the DCS.
    async fn await_published_hold(&self) -> Result<(), PgError> {
        let deadline = Deadline::after(HOLD_TIMEOUT);
        while self.0.configurator.restored_hold().await?.is_some_and(|hold| !hold.is_empty()) {
            if deadline.has_passed() {
                return Err(PgError::Misconfigured("the hold of subscriptions and jobs is not in the DCS yet".into()));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    pub(super) async fn control_file(&self) -> Result<Option<Vec<u8>>, PgError> {
        self.files(|config| Ok(fs::read(config.data_dir.join("global/pg_control")).ok())).await
    }

    /// Writes the marker. Returns whether the data was unmarked until now.
    pub(super) async fn begin_restore(&self) -> Result<bool, PgError> {
        self.with_markers(move |config, markers| {
            if markers.find(Marker::UnfinishedRestore).is_some() {
                return Ok(false);
            }
            let written = markers.write(Marker::UnfinishedRestore);
            written.map(|()| true).map_err(PgError::file("writing a marker file next to", &config.data_dir))
        })
        .await
    }

    /// Removes the marker: the data is complete, or has been replaced.
    pub(super) async fn end_restore(&self) -> Result<(), PgError> {
        self.erase_markers(&[Marker::UnfinishedRestore]).await
    }

    /// The repository is read again, because `archive_command` may succeed without writing to it.
    async fn archive_and_check(&self, plan: &RestorePlan) -> Outcome {
        let end = self.archive_current_wal().await?;
        if end != JobEnd::Done {
            return Ok(end);
        }
        let RestorePlan { target, backup, timeline } = plan.clone();
        let request = RestoreRequest { target, set: Some(backup), timeline: Some(timeline) };
        let problem = match self.pgbackrest().catalog(CatalogDepth::WithArchive).await {
            // The request has been compared with the time and the system identifier already.
            Ok(catalog) => catalog.cover(&request, None, Wall::from_micros(i64::MAX)).err().map(|why| why.to_string()),
            Err(error) => Some(error.to_string()),
        };
        Ok(problem.map_or(JobEnd::Done, JobEnd::Failed))
    }

    /// Ends the current segment, and waits until the archiver has archived it.
    pub async fn archive_current_wal(&self) -> Outcome {
        // A restored cluster begins to archive after a while.
        let deadline = Deadline::after(ARCHIVE_TIMEOUT);
        while self.pgbackrest().withhold_stanza(None).await? {
            if deadline.has_passed() {
                return Ok(JobEnd::Failed("this cluster does not own its stanza; see tamadactl doctor".into()));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let mut client = self.0.connector.connect_locally(HEARTBEAT, StatementTimeout::Unlimited).await?;
        client.timeout = Some(super::STATEMENT_TIMEOUT);
        let failures = |row: &Row| row.number::<u64>(1).unwrap_or_default();
        let mut before = client.query_row(ARCHIVER).await?;
        if let Err(error) = client.query(COMMIT).await.map_err(PgError::from)
            && !error.is_wraparound()
        {
            return Err(error);
        }
        let switched = client.query_row(SWITCH_WAL).await?;
        if switched.get(1) == Some("off") {
            return Ok(JobEnd::Failed("archive_mode is off".into()));
        }
        let segment = switched.text(0);
        let mut deadline = Deadline::after(ARCHIVE_TIMEOUT);
        loop {
            let last = segment.clone();
            let is_waiting = move |name: &String| *name <= last;
            if !self.files(move |config| Ok(wal::unarchived(&config.data_dir)?.iter().any(is_waiting))).await? {
                return Ok(JobEnd::Done);
            }
            let now = client.query_row(ARCHIVER).await?;
            if now.get(0) != before.get(0) {
                (before, deadline) = (now, Deadline::after(ARCHIVE_TIMEOUT));
            } else if failures(&now) >= failures(&before) + ARCHIVE_ATTEMPTS {
                let failed = now.get(2).unwrap_or(&segment);
                return Ok(JobEnd::Failed(format!("archive_command fails for {failed}; see the PostgreSQL log")));
            } else if deadline.has_passed() {
                let seconds = ARCHIVE_TIMEOUT.as_secs();
                return Ok(JobEnd::Failed(format!("the archiver has archived nothing for {seconds} s")));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Makes sure that `pg_wal` has a history file for every timeline up to `last`.
///
/// A promotion takes the first ID that has no history file in the archive or in `pg_wal`, and an abandoned timeline's
/// file may never have been archived. A streaming standby also asks the primary for the file of every ID below the
/// primary's own, and cannot follow if one is missing.
pub(super) fn reserve_timelines(data_dir: &Path, last: Timeline) -> io::Result<()> {
    let reserve = |timeline| history::reserve(data_dir, timeline, "was abandoned by a point-in-time recovery");
    Timeline::FIRST.successors(last).try_for_each(reserve)
}
