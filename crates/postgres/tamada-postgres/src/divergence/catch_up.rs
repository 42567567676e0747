//! Finds out why a standby's recovery does not advance, and whether it can still get its next WAL.
//!
//! PostgreSQL retries forever, and only its log says why. The agent sends the upstream the request that the WAL
//! receiver sends, and reads the error.

use std::time::Duration;

use tamada_model::{
    Lineage, LocalWal, Lsn, Mono, POSTGRES_PORT, Probe, Standby, Standstill, Stuck, Timeline, WalSource,
};
use tamada_os::clock::{Deadline, mono};
use tamada_pg_client::{ClientError, ConnInfo};

use super::Histories;
use crate::inspect::startup_process::{self, Activity};
use crate::inspect::wal_sample::{self, SegmentPosition};
use crate::inspect::{history, replication_commands};
use crate::{PgError, local_wal};

/// The time without progress before the first check: twice the default `wal_retrieve_retry_interval`.
const FIRST_CHECK: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A refusal is checked again rarely, because each check logs an error on the upstream.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);
/// A `restore_command` that takes long to fail is called again at once, so PostgreSQL is never seen waiting.
const MAX_RESTORE_TIME: Duration = Duration::from_secs(300);

/// The SQLSTATE of "requested WAL segment has already been removed".
const UNDEFINED_FILE: &str = "58P01";
/// This error has no SQLSTATE of its own.
const NOT_IN_HISTORY: &str = "is not in this server's history";

/// The errors with which PostgreSQL refuses to recover from the WAL and the `pg_control` that it finds.
const UNRECOVERABLE: [&str; 5] = [
    "could not locate a valid checkpoint record",
    "could not locate required checkpoint record",
    "could not find redo location",
    "is not a child of this server's history",
    "does not contain minimum recovery point",
];

#[derive(Default)]
pub(crate) struct StandstillWatch {
    /// Replaced as soon as the recovery advances.
    wait: Option<Wait>,
    /// Why the last start failed, if the data is to blame.
    start_error: Option<String>,
}

/// A recovery that has stayed at one position.
struct Wait {
    postmaster: i32,
    position: Option<Lsn>,
    since: Mono,
    next_check: Mono,
    finding: Option<Standstill>,
}

impl Wait {
    fn is_stuck(&self) -> bool {
        matches!(self.finding, Some(Standstill::Stuck(_)))
    }
}

/// What a recovery that does not advance is doing.
struct Recovering {
    position: Lsn,
    /// `None`: the timeline that has this position in the upstream's history.
    timeline: Option<Timeline>,
    segment: String,
    activity: Activity,
    runs_slow_command: bool,
    primary_conninfo: String,
    has_archive: bool,
}

impl Histories {
    /// The last finding. Checks run in the background, so that a silent upstream delays no probe.
    pub(crate) fn standstill(&self, answers: &Probe) -> Option<Standstill> {
        match answers {
            Probe::Rejecting if !self.lifecycle.role().is_primary() => self.check_start(),
            Probe::Live(live) if live.is_primary() => return None,
            Probe::Rejecting | Probe::Live(_) | Probe::Skipped | Probe::Failed { .. } => {}
        }
        self.finding()
    }

    pub(crate) fn is_stuck(&self) -> bool {
        matches!(self.finding(), Some(Standstill::Stuck(_)))
    }

    /// Neither the upstream nor the archive has delivered any WAL for some seconds.
    pub(crate) fn is_out_of_wal(&self) -> bool {
        !matches!(self.finding(), None | Some(Standstill::Waiting { source: WalSource::Restoring, .. }))
    }

    pub(crate) fn forget_standstill(&self) {
        self.data.with(|data| data.standstill = StandstillWatch::default());
    }

    /// Call this after each start of a standby.
    pub(crate) fn record_start_error(&self, error: Option<&PgError>) {
        let quote = error.and_then(|error| match error {
            PgError::StartFailed { quote, .. } => quote.clone(),
            _ => None,
        });
        let error = quote.filter(|quote| UNRECOVERABLE.iter().any(|text| quote.contains(text)));
        self.data.with(|data| data.standstill.start_error = error);
    }

    fn finding(&self) -> Option<Standstill> {
        let pid = self.connector.postmaster().map(|postmaster| postmaster.pid);
        self.data.with(|data| match pid {
            Some(pid) => data.standstill.wait.as_ref().filter(|wait| wait.postmaster == pid)?.finding.clone(),
            None => data.standstill.start_error.clone().map(|error| Standstill::Stuck(Stuck::CannotRecover { error })),
        })
    }

    /// Watches a standby that accepts connections.
    pub(crate) fn check_catch_up(&self, standby: &Standby, now: Mono) -> Option<Stuck> {
        // A receiver shows `streaming` also for the moment before its request is refused.
        let receives = standby.receiver.as_ref().is_some_and(|receiver| receiver.timeline.is_some());
        self.data.with(|data| data.standstill.wait.take_if(|wait| receives && !wait.is_stuck()));
        let streams = standby.receiver.as_ref().is_some_and(|receiver| receiver.status == "streaming");
        let next = standby.received.max(standby.replayed).zip(standby.timeline).filter(|_| !streams || self.is_stuck());
        if let Some((since, (position, timeline))) = self.due_check(standby.replayed, now).zip(next) {
            let histories = self.clone();
            // Ends after one check.
            tokio::spawn(async move {
                match histories.query_startup_process(position, timeline).await {
                    Ok(recovering) => histories.check(recovering, since).await,
                    Err(error) => tracing::debug!("cannot check the recovery: {}", error.with_causes()),
                }
            });
        }
        match self.finding()? {
            Standstill::Stuck(stuck) => Some(stuck),
            Standstill::Waiting { .. } => None,
        }
    }

    /// Watches a standby that is not consistent yet. Only the segment that it has reached can be seen.
    fn check_start(&self) {
        let histories = self.clone();
        // Ends after one check.
        tokio::spawn(async move {
            let pid = histories.connector.postmaster()?.pid;
            let startup =
                histories.files.disk.cycle_work.run(CHECK_INTERVAL, move || startup_process::of(pid)).await.ok()??;
            let position = wal_sample::start_of(&startup.segment, histories.wal.segment_size()?)?;
            let since = histories.due_check(Some(position), mono())?;
            // It shows whether the recovery has become consistent since the start.
            histories.wal.refresh_control(Deadline::after(CHECK_INTERVAL)).await;
            let mut written = histories.configurator.recovery_to_write().await.ok()?;
            let recovering = Recovering {
                position,
                timeline: None,
                segment: startup.segment,
                activity: startup.activity,
                runs_slow_command: startup_process::runs_slow_command(startup.pid),
                primary_conninfo: written.remove("primary_conninfo").unwrap_or_default(),
                has_archive: written.get("restore_command").is_some_and(|command| !command.is_empty()),
            };
            histories.check(recovering, since).await;
            Some(())
        });
    }

    /// Notes the position. If a check is due, returns since when the recovery has been there.
    fn due_check(&self, position: Option<Lsn>, now: Mono) -> Option<Mono> {
        let postmaster = self.connector.postmaster()?.pid;
        self.data.with(|data| {
            let wait = &mut data.standstill.wait;
            wait.take_if(|wait| (wait.postmaster, wait.position) != (postmaster, position));
            let wait = wait.get_or_insert(Wait {
                postmaster,
                position,
                since: now,
                next_check: now + FIRST_CHECK,
                finding: None,
            });
            (now >= wait.next_check).then(|| {
                wait.next_check = now + if wait.is_stuck() { RECHECK_INTERVAL } else { CHECK_INTERVAL };
                wait.since
            })
        })
    }

    async fn query_startup_process(&self, position: Lsn, timeline: Timeline) -> Result<Recovering, PgError> {
        let sql = "SELECT current_setting('primary_conninfo'), current_setting('restore_command'), wait_event, pid \
                   FROM pg_stat_get_activity(NULL) WHERE backend_type = 'startup'";
        let row = self.connector.heartbeat_row(sql).await?;
        let place = self.wal.segment_size().and_then(|size| SegmentPosition::at(position, size));
        Ok(Recovering {
            position,
            timeline: Some(timeline),
            segment: place.map_or(position.to_string(), |place| place.file_name(timeline)),
            activity: match row.get(2) {
                Some(event) if local_wal::from_wait_event(event) == LocalWal::Replayed => Activity::OutOfWal,
                // The wait event is new in PostgreSQL 15.
                Some("RestoreCommand") | None => Activity::Restoring,
                Some(_) => Activity::Replaying,
            },
            runs_slow_command: row.text(3).parse().is_ok_and(startup_process::runs_slow_command),
            primary_conninfo: row.text(0),
            has_archive: !row.text(1).is_empty(),
        })
    }

    /// Records what the recovery waits for. A refusal stands until the upstream answers differently.
    async fn check(&self, recovering: Recovering, since: Mono) {
        let waiting = |source| Standstill::Waiting { segment: recovering.segment.clone(), source };
        let (finding, is_conclusive) = match recovering.activity {
            Activity::Replaying => return,
            Activity::Restoring if mono().since(since) < MAX_RESTORE_TIME => {
                // A command that has just started may still deliver the WAL, so the upstream is not blamed either.
                if !recovering.has_archive || !recovering.runs_slow_command {
                    return;
                }
                (Some(waiting(WalSource::Restoring)), false)
            }
            Activity::Restoring | Activity::OutOfWal if recovering.primary_conninfo.is_empty() => {
                (Some(waiting(WalSource::NoUpstream)), true)
            }
            Activity::Restoring | Activity::OutOfWal => match self.request_next_wal(&recovering).await {
                Ok(is_known) => (is_known.then(|| waiting(WalSource::Available)), true),
                Err(PgError::Refused { sqlstate, message }) if sqlstate == UNDEFINED_FILE => {
                    // The repository has until the next check to deliver the WAL.
                    if self.record_missing_wal(&recovering.primary_conninfo, recovering.position).await {
                        return;
                    }
                    let has_archive = recovering.has_archive || self.startup.has_configured_archive();
                    self.startup.retry_archive_for(&recovering.segment);
                    let stuck = Stuck::WalRemoved { error: message, has_archive };
                    (Some(Standstill::Stuck(stuck)), true)
                }
                Err(PgError::Refused { message, .. }) if message.contains(NOT_IN_HISTORY) => {
                    // The core rewinds the data if it can, and reports a rewind that fails.
                    match self.wal.can_rewind(Deadline::after(CHECK_INTERVAL)).await {
                        true => (Some(waiting(WalSource::Fails { error: message, is_wrong_password: false })), true),
                        false => (Some(Standstill::Stuck(Stuck::Diverged { error: message })), true),
                    }
                }
                Err(error) => {
                    let (error, is_wrong_password) = (error.with_causes(), error.is_wrong_password());
                    (Some(waiting(WalSource::Fails { error, is_wrong_password })), false)
                }
            },
        };
        self.data.with(|data| {
            let wait = data.standstill.wait.as_mut().filter(|wait| wait.since == since);
            if let Some(wait) = wait.filter(|wait| is_conclusive || !wait.is_stuck()) {
                wait.finding = finding;
            }
        });
    }

    /// Returns `false` if no request was sent, because the upstream is not a single server.
    async fn request_next_wal(&self, recovering: &Recovering) -> Result<bool, PgError> {
        let Some((host, port)) = upstream_address(&recovering.primary_conninfo) else { return Ok(false) };
        let (mut client, position) = (self.connector.connect_replication_to(&host, port).await?, recovering.position);
        let newest = replication_commands::identify(&mut client).await?.timeline;
        let upstream = match newest <= recovering.timeline.unwrap_or(Timeline::FIRST) {
            true => Lineage::new([], newest),
            false => history::parse(&replication_commands::history(&mut client, newest).await?, newest),
        };
        // A request at the very end of a timeline succeeds without any WAL, so the next timeline is requested instead.
        let own = recovering.timeline.filter(|own| upstream.switch_point(*own) != Some(position));
        let timeline = own.unwrap_or_else(|| upstream.timeline_at(position));
        match client.await_first_wal(&format!("START_REPLICATION PHYSICAL {position} TIMELINE {timeline}")).await {
            // An idle upstream accepts the request, and has nothing to send.
            Ok(()) | Err(ClientError::TimedOut(_)) => Ok(true),
            Err(error) => Err(error.into()),
        }
    }
}

/// `None` with several hosts, of which any may have the WAL.
fn upstream_address(primary_conninfo: &str) -> Option<(String, u16)> {
    let info = ConnInfo::parse(primary_conninfo).ok()?;
    let host = info.get("host").filter(|host| !host.contains(','))?;
    Some((host.to_owned(), info.get("port").map_or(Some(POSTGRES_PORT), |port| port.parse().ok())?))
}
