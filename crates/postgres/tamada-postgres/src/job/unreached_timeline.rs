//! Handles a standby that has a timeline's history file, but none of its WAL.
//!
//! PostgreSQL makes that timeline its recovery target, and only a restart changes the target to one that does not
//! descend from it.
//!
//! Example: a restarts onto timeline 2 at 900 and fails. b and c have its history file, and WAL up to 500 and 400. If b
//! were promoted now, it would record that timeline 1 ended at 900 and timeline 2 at 500, and no member could follow it
//! or be rewound from it. So b restarts with timeline 1 as its target, and is promoted from there to timeline 3. c
//! restarts when it has fetched that history file.

use std::time::Duration;

use tamada_model::{State, Timeline};
use tamada_os::clock::Deadline;

use super::JobHandle;
use super::start::Start;
use crate::divergence::missing_wal;
use crate::{PgError, Postgres};

const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// The command line has the target after the restart below, and in a point-in-time recovery.
const RECOVERY: &str = "SELECT setting = 'latest' AND source <> 'command line', current_setting('restore_command'), \
     (SELECT wait_event = 'RecoveryRetrieveRetryInterval' FROM pg_stat_get_activity(NULL) \
      WHERE backend_type = 'startup' ORDER BY backend_start DESC LIMIT 1) \
     FROM pg_catalog.pg_settings WHERE name = 'recovery_target_timeline'";

#[derive(Debug, thiserror::Error)]
enum Undecided {
    #[error("{0} cannot be read")]
    Unreadable(&'static str),
    #[error("only restore_command may still deliver it")]
    Archive,
    #[error("{}", .0.with_causes())]
    Failed(#[from] PgError),
}

/// The promotion continues, because an error that lasts would leave the cluster without a primary.
fn or_warn<T: Default>(checked: Result<T, Undecided>) -> T {
    checked.unwrap_or_else(|cause| {
        tracing::warn!(
            "cannot check that PostgreSQL has WAL of the timeline that it follows: {cause}; the promotion continues. \
             If the other members cannot follow afterwards, discard the commits that only they have: reinitialize them"
        );
        T::default()
    })
}

impl Postgres {
    /// Returns whether the server was restarted.
    pub(super) async fn leave_unreached_timeline(&self, handle: &JobHandle) -> Result<bool, PgError> {
        let Some(timeline) = or_warn(self.better_target().await) else { return Ok(false) };
        if !or_warn(self.may_change_target().await) || handle.cancel.is_cancelled() {
            return Ok(false);
        }
        tracing::info!(
            "restarting PostgreSQL before its promotion: it follows a timeline after {timeline} and has none of its WAL"
        );
        let set_target = async {
            // The WAL may have arrived during the shutdown. If that is unknown, `timeline` could lose confirmed commits.
            let target =
                or_warn(self.better_target().await).map_or("latest".to_owned(), |timeline| timeline.to_string());
            self.0.conf.with(|conf| conf.recovery_options = vec![format!("--recovery_target_timeline={target}")]);
        };
        let start = Start { role: self.role(), timeout: None, callback: None, state: State::Starting };
        let started = self.stop_work_and_start(start, set_target, handle).await;
        self.0.conf.with(|conf| conf.recovery_options.clear());
        started.map(|_| true)
    }

    /// A promotion also replays what the archive has, so an operator's `restore_command` must have found nothing.
    async fn may_change_target(&self) -> Result<bool, Undecided> {
        let row = self.0.connector.heartbeat_row(RECOVERY).await?;
        let (follows_latest, command, has_tried_archive) = (row.boolean(0), row.text(1), row.boolean(2));
        let archive_may_have_wal = !(command.is_empty() || missing_wal::is_implied(&command) || has_tried_archive);
        if follows_latest && archive_may_have_wal { Err(Undecided::Archive) } else { Ok(follows_latest) }
    }

    /// The last timeline with local WAL, if recovery targets a later one.
    async fn better_target(&self) -> Result<Option<Timeline>, Undecided> {
        let deadline = Deadline::after(CHECK_TIMEOUT);
        let find = async {
            let newest = self.0.wal.newest_history().await.ok_or(Undecided::Unreadable("the newest timeline"))?;
            // The usual promotion ends here, without a connection or a process.
            if newest == Timeline::FIRST || self.0.wal.timeline_fingerprint(newest).await?.is_some() {
                return Ok(None);
            }
            let replayed =
                self.0.histories.end_of_data(deadline).await.ok_or(Undecided::Unreadable("the replay position"))?;
            let (mut reached, mut target) = (replayed.timeline, replayed.timeline);
            for later in self.0.histories.timelines_after(replayed, newest).await {
                let (timeline, start) = (later.timeline(), later.last_fork().unwrap_or_default());
                target = timeline;
                if self.0.wal.timeline_fingerprint(timeline).await?.is_some()
                    || self.0.wal.has_wal_from(timeline, start).await?
                {
                    reached = timeline;
                }
            }
            Ok((reached < target).then_some(reached))
        };
        deadline.limit(find).await.unwrap_or(Err(Undecided::Failed(PgError::TimedOut(CHECK_TIMEOUT))))
    }
}
