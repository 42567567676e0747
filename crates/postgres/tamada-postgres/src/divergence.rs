//! Collects the positions and timeline histories from which the core decides whether this member has diverged from the
//! leader.

pub(crate) mod catch_up;
mod crashed_primary;
pub(crate) mod discarded;
pub(crate) mod fork_segments;
pub(crate) mod missing_wal;
pub(crate) mod repository;
pub(crate) mod stale_histories;
mod wal_bytes;

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;

use tamada_model::{
    CommonTimeline, Comparison, ControlState, Divergence, HistoryFile, Lineage, LocalWal, Lsn, POSTGRES_PORT,
    PostgresConfig, ReadError, StaleHistoryFile, Timeline, Upstream, WalBytes, WalPoint,
};
use tamada_os::clock::Deadline;
use tamada_pg_client::Client;

use crate::PgError;
use crate::configure::Configurator;
use crate::connect::{Connector, HEARTBEAT, StatementTimeout};
use crate::disk::FileOps;
use crate::guarded::Guarded;
use crate::inspect::data_dir::has_backup_label;
use crate::inspect::{control, history, monitor, replication_commands, timeline_fingerprint};
use crate::lifecycle::Lifecycle;
use crate::local_wal::{WalReader, waldump};
use crate::markers::Markers;
use crate::process::ServerProcess;
use crate::state::{ConfState, DataState};
use crate::supervisor::{Common, SharedConfig};
use crate::watch::{StartupWatch, Waits};

/// Every checkpoint record is at least this long, and has its checksum within these bytes.
const CHECKPOINT_LENGTH: u64 = 112;

/// This member's position.
struct LocalPosition {
    timeline: Timeline,
    lsn: Lsn,
    in_recovery: bool,
    /// The WAL of this timeline is certainly in the local files up to here.
    written: Lsn,
    /// No unreplayed record starts at or after this position. `None` if only the WAL files can tell.
    end: Option<Lsn>,
}

impl LocalPosition {
    fn point(&self) -> WalPoint {
        WalPoint { timeline: self.timeline, lsn: self.lsn }
    }
}

/// The leader's position and timeline history.
pub(crate) struct LeaderPosition {
    pub timeline: Timeline,
    lsn: Lsn,
    pub history: Option<Lineage>,
    not_ready: Option<String>,
}

/// Compares this member's history with the leader's, and finds out whether it can still catch up.
#[derive(Clone)]
pub struct Histories {
    config: SharedConfig,
    markers: Markers,
    files: FileOps,
    connector: Connector,
    lifecycle: Lifecycle,
    data: Guarded<DataState>,
    conf: Guarded<ConfState>,
    process: ServerProcess,
    wal: WalReader,
    waits: Waits,
    configurator: Configurator,
    startup: StartupWatch,
    /// Held while the flag file of the implied `restore_command` is created or removed.
    changing_wal_flag: Arc<tokio::sync::Mutex<()>>,
    /// Set by a clone from the repository, and cleared when the standby streams. Meanwhile no second one is tried.
    pub(crate) has_unproven_clone: Guarded<bool>,
}

impl Histories {
    pub(crate) fn new(
        common: &Common,
        process: &ServerProcess,
        wal: &WalReader,
        waits: &Waits,
        configurator: &Configurator,
        startup: &StartupWatch,
    ) -> Self {
        Self {
            config: common.config.clone(),
            markers: common.markers.clone(),
            files: common.files.clone(),
            connector: common.connector.clone(),
            lifecycle: common.lifecycle.clone(),
            data: common.data.clone(),
            conf: common.conf.clone(),
            process: process.clone(),
            wal: wal.clone(),
            waits: waits.clone(),
            configurator: configurator.clone(),
            startup: startup.clone(),
            changing_wal_flag: Arc::default(),
            has_unproven_clone: Guarded::default(),
        }
    }

    pub async fn divergence(&self, leader: &Upstream, timeout: Duration) -> Divergence {
        match self.compare(leader, Deadline::after(timeout)).await {
            Ok(comparison) => Divergence::Compared(Box::new(comparison)),
            Err(unread) => Divergence::ReadError(unread),
        }
    }

    /// Reads the local side first. A timeout is attributed to the side that was being read.
    async fn compare(&self, upstream: &Upstream, deadline: Deadline) -> Result<Comparison, ReadError> {
        let (local, newest, local_history) = match read_local(deadline, self.local_timelines(deadline)).await {
            Ok(found) => found,
            Err(_) if deadline.limit(self.has_crashed_at_fork(upstream)).await == Some(Some(true)) => {
                return Err(ReadError::CrashedAtFork);
            }
            Err(unread) => return Err(unread),
        };
        let local_fingerprint = read_local(deadline, self.wal.timeline_fingerprint(newest)).await?;
        let (leader, session) = read_leader(deadline, self.leader_position(upstream, local.timeline)).await?;
        if read_local(deadline, self.has_unreplayed_wal_past_fork(&local, &leader)).await? {
            return Err(ReadError::Local("local WAL past the leader's fork point is not replayed yet".to_owned()));
        }
        let may_fork_from_ours = leader.not_ready.is_some() && leader.timeline <= newest;
        let ahead_of_leader = may_fork_from_ours && read_local(deadline, self.is_ahead(&local, &leader)).await?;
        let end = if local.in_recovery || local.timeline >= leader.timeline {
            None
        } else {
            let end = waldump::checkpoint_end(&self.wal, local.timeline, local.lsn);
            read_local(deadline, async { Ok(end.await) }).await?
        };
        let last_wal = match &local_history {
            None => CommonTimeline::Unknown,
            Some(history) => {
                let common = wal_bytes::common_timelines(&local, history, &leader);
                self.compare_wal(upstream, session, common, deadline).await?
            }
        };
        let last_wal = match last_wal {
            CommonTimeline::Unknown => self.differs_from_repository().map_or(last_wal, CommonTimeline::Other),
            CommonTimeline::Same | CommonTimeline::Other(_) => last_wal,
        };
        let stale_history = self.stale_history(&local, &leader).await;
        let fingerprints_match = match self.is_stuck() {
            true => {
                read_leader(deadline, unless_denied(self.fingerprints_match(upstream, local.timeline, newest))).await?
            }
            false => None,
        };
        Ok(Comparison {
            fingerprints_match: fingerprints_match.unwrap_or(false),
            has_unverified_wal: last_wal == CommonTimeline::Unknown && self.ends_with_own_wal(),
            stale_history_file: stale_history,
            local_timeline: local.timeline,
            local_lsn: local.lsn,
            in_recovery: local.in_recovery,
            newest_timeline: newest,
            common_timeline: last_wal,
            local_fingerprint,
            local_history,
            leader_timeline: leader.timeline,
            ahead_of_leader,
            leader_history: leader.history,
            leader_unready: leader.not_ready,
            shutdown_checkpoint_end: end,
        })
    }

    /// Whether the leader has saved the fingerprint of the replayed timeline, and those of later ones that this member
    /// has WAL of.
    async fn fingerprints_match(
        &self,
        leader: &Upstream,
        replayed: Timeline,
        newest: Timeline,
    ) -> Result<bool, PgError> {
        let mut ours = Vec::new();
        for timeline in (replayed.number().max(2)..=newest.number()).filter_map(Timeline::new) {
            match self.wal.timeline_fingerprint(timeline).await? {
                None if timeline == replayed => return Ok(false),
                found => ours.extend(found),
            }
        }
        if ours.is_empty() {
            return Ok(true);
        }
        let Some((host, port)) = self.resolve_host(leader).await else { return Ok(false) };
        let sql = format!("SELECT encode(pg_read_binary_file('{}'), 'escape')", timeline_fingerprint::FILE);
        let saved = self.connector.connect_to(&host, port).await?.query_row(&sql).await?.text(0);
        let theirs = timeline_fingerprint::parse_saved(&saved);
        Ok(ours.iter().all(|fingerprint| theirs.contains(fingerprint)))
    }

    /// A standby with unreplayed WAL past a fork must replay it without an upstream before it is compared. A standby
    /// that only lags is not held up.
    ///
    /// Example, seen with PostgreSQL 15: b has received WAL up to 900 and crashes with 300 in `pg_control`; c is
    /// promoted at 500. By `pg_control`, b has not diverged. PostgreSQL finds c's history file in the archive but none
    /// of its WAL, replays its own WAL past 500, and then streams from c without an error.
    async fn has_unreplayed_wal_past_fork(
        &self,
        local: &LocalPosition,
        leader: &LeaderPosition,
    ) -> Result<bool, PgError> {
        let forks = leader.history.iter().flat_map(Lineage::switch_points);
        let forks = forks.filter(|fork| local.end.is_none_or(|end| end > fork.lsn));
        let passed = self.wal.first_fork_with_wal_past_it(local.point(), forks.copied().collect()).await;
        Ok(passed?.is_some())
    }

    async fn is_ahead(&self, local: &LocalPosition, leader: &LeaderPosition) -> Result<bool, PgError> {
        match local.end {
            Some(end) => Ok(end > leader.lsn),
            None if local.lsn > leader.lsn => Ok(true),
            None => self.wal.has_wal_from(leader.timeline, leader.lsn).await,
        }
    }

    /// The local position, and the timeline that recovery would switch to with its history.
    async fn local_timelines(&self, deadline: Deadline) -> Result<(LocalPosition, Timeline, Option<Lineage>), PgError> {
        let local = self.local_position(deadline).await?;
        let end = local.point();
        let target = move |config: &PostgresConfig| match history::newest_after(&config.data_dir, end) {
            Some((newest, None)) => Ok(Some(newest)),
            Some((_, Some(_))) | None => Ok(history::lineage(&config.data_dir, end.timeline)),
        };
        let history = self.files.run_quick(target).await?;
        Ok((local, history.as_ref().map_or(end.timeline, Lineage::timeline), history))
    }

    async fn local_position(&self, deadline: Deadline) -> Result<LocalPosition, PgError> {
        if self.process.discover().await?.is_none() {
            return self.position_in_control(deadline).await;
        }
        match self.position_of_standby().await {
            Ok(local) => Ok(local),
            Err(_) if self.lifecycle.state().is_starting() => {
                tracing::info!("PostgreSQL is still starting, will use pg_controldata as a fallback");
                self.position_in_control(deadline).await
            }
            Err(error) => Err(error),
        }
    }

    /// Reads the position before the timeline. In the other order, a standby that switches to the leader's timeline
    /// between the two queries would seem to have passed the fork on the old timeline.
    async fn position_of_standby(&self) -> Result<LocalPosition, PgError> {
        let mut turn = self.connector.heartbeat(self.connector.running_postmaster()?.pid).await?;
        let live = monitor::query(turn.client()).await?;
        drop(turn);
        let replayed = live.standby().and_then(|standby| standby.replayed);
        let lsn = replayed.ok_or_else(|| impossible("PostgreSQL runs as a primary"))?;
        let timeline = self.wal.replayed_timeline().await?;
        let has_read_all_wal = live.standby().is_some_and(|standby| standby.local_wal == LocalWal::Replayed);
        Ok(LocalPosition {
            timeline,
            lsn,
            in_recovery: true,
            written: lsn,
            end: has_read_all_wal.then(|| live.wal_position()),
        })
    }

    async fn position_in_control(&self, deadline: Deadline) -> Result<LocalPosition, PgError> {
        self.wal.refresh_control(deadline).await;
        let control =
            self.data.with(|data| data.control.clone()).ok_or_else(|| impossible("pg_control could not be read"))?;
        let recovered = control.min_recovery_end_timeline.filter(|_| !control.min_recovery_end.is_zero());
        let standby = matches!(control.state, ControlState::ShutDownInRecovery | ControlState::InArchiveRecovery);
        match (control.state, recovered) {
            (_, Some(timeline)) if standby => {
                // Until rewound data is consistent, the minimum recovery point may lie in WAL that has not arrived, and
                // the local file holds other data there. So only the checkpoint counts as written. While `backup_label`
                // exists, not even that does: pg_rewind copies `pg_control` after the WAL.
                let rewound = self.files.run_quick(|config| Ok(has_backup_label(&config.data_dir))).await?;
                let lsn = control.min_recovery_end;
                let written = match control::value(&control, "Backup start location") {
                    _ if rewound => Lsn::ZERO,
                    Some("0/0") => lsn,
                    _ if control.checkpoint_timeline == Some(timeline) => control.checkpoint,
                    _ => Lsn::ZERO,
                };
                Ok(LocalPosition { timeline, lsn, in_recovery: true, written, end: rewound.then_some(lsn) })
            }
            (ControlState::ShutDown | ControlState::ShutDownInRecovery | ControlState::InArchiveRecovery, _) => {
                let timeline =
                    control.checkpoint_timeline.ok_or_else(|| impossible("pg_control has no checkpoint timeline"))?;
                let lsn = control.checkpoint;
                Ok(LocalPosition {
                    timeline,
                    lsn,
                    in_recovery: false,
                    written: lsn + WalBytes::new(CHECKPOINT_LENGTH),
                    end: Some(lsn),
                })
            }
            (
                ControlState::StartingUp
                | ControlState::ShuttingDown
                | ControlState::InCrashRecovery
                | ControlState::InProduction
                | ControlState::Unknown,
                _,
            ) => Err(impossible("PostgreSQL was not shut down cleanly")),
        }
    }

    /// The replay position of a running standby, or the end of WAL of a stopped server.
    pub(crate) async fn end_of_data(&self, deadline: Deadline) -> Option<WalPoint> {
        let local = self.local_position(deadline).await.ok()?;
        Some(local.point())
    }

    /// Detects a stale history file that hides the leader's. PostgreSQL reads only its newest history file, so a stale
    /// one hides all older ones, and the leader's file of the same name.
    async fn stale_history(&self, local: &LocalPosition, leader: &LeaderPosition) -> Option<StaleHistoryFile> {
        let theirs = leader.history.as_ref().filter(|_| leader.timeline > local.timeline)?;
        let end = local.point();
        if self.may_target_skipped_timeline(end, theirs).await {
            return Some(StaleHistoryFile::Followed);
        }
        let found = self.files.run_quick(move |config| Ok(history::newest_after(&config.data_dir, end))).await;
        let (file, Some(how)) = found.ok()?? else { return None };
        let hides = match file.timeline().cmp(&leader.timeline) {
            Ordering::Greater => true,
            Ordering::Equal => file != *theirs,
            Ordering::Less => false,
        };
        if !hides {
            return None;
        }
        match how {
            StaleHistoryFile::Blocks => Some(how),
            StaleHistoryFile::Followed => {
                let can_be_set_aside = move |config: &PostgresConfig| {
                    let can_be_set_aside = stale_histories::can_be_set_aside(&config.data_dir, file.timeline());
                    can_be_set_aside.map_err(PgError::file("looking for WAL in", &config.data_dir))
                };
                self.files.run_quick(can_be_set_aside).await.ok()?.then_some(how)
            }
        }
    }

    pub(crate) async fn local_history(&self, timeline: Timeline) -> Option<Lineage> {
        self.files.run_quick(move |config| Ok(history::lineage(&config.data_dir, timeline))).await.ok()?
    }

    /// Checks `pg_is_in_recovery()` first, so that a server that is promoted between the two queries shows its new
    /// timeline.
    ///
    /// That check needs a SQL login, which a member without pg_rewind may not have. The timeline and its history are
    /// read over a replication connection, which every standby has. The SQL session is returned for further queries.
    pub(crate) async fn leader_position(
        &self,
        leader: &Upstream,
        local: Timeline,
    ) -> Result<(LeaderPosition, Option<Client>), PgError> {
        let (host, port) =
            self.resolve_host(leader).await.ok_or_else(|| impossible("the leader has no connection address"))?;
        let (recovery, replication) =
            tokio::join!(self.is_in_recovery(&host, port), self.connector.connect_replication_to(&host, port));
        let not_ready = match &recovery {
            Ok((false, _)) => None,
            Ok((true, _)) => {
                tracing::info!("Leader is still in_recovery and therefore can't be used for rewind");
                Some("the leader is still in recovery".to_owned())
            }
            Err(error) => Some(format!("cannot query the leader: {}", error.with_causes())),
        };
        let mut replication = replication?;
        let identity = replication_commands::identify(&mut replication).await?;
        if let Some((ours, theirs)) =
            self.data.with(|data| data.system_id).zip(identity.system_id).filter(|(ours, theirs)| ours != theirs)
        {
            return Err(impossible(&format!("system ID mismatch: the leader has {theirs}, this member has {ours}")));
        }
        let timeline = identity.timeline;
        let history = self.leader_history(&mut replication, timeline, local).await?;
        let session = recovery.ok().map(|(_, session)| session);
        Ok((LeaderPosition { timeline, lsn: identity.position, history, not_ready }, session))
    }

    /// The host and port of an upstream. A standby cluster may list several hosts: the primary is chosen, as libpq
    /// would for a rewind, or else the first that responds.
    pub(crate) async fn resolve_host(&self, upstream: &Upstream) -> Option<(String, u16)> {
        let (hosts, port) = address(upstream)?;
        let named: Vec<String> = hosts.split(',').map(|host| host.trim().to_owned()).collect();
        if named.len() == 1 {
            return Some((hosts, port));
        }
        let mut checks = tokio::task::JoinSet::new();
        for host in named {
            let histories = self.clone();
            checks.spawn(async move { (histories.is_in_recovery(&host, port).await, host) });
        }
        let mut standby = None;
        while let Some(answer) = checks.join_next().await {
            match answer {
                Ok((Ok((false, _)), host)) => return Some((host, port)),
                Ok((Ok((true, _)), host)) => standby = standby.or(Some(host)),
                Ok((Err(_), _)) | Err(_) => {}
            }
        }
        Some((standby.unwrap_or(hosts), port))
    }

    async fn is_in_recovery(&self, host: &str, port: u16) -> Result<(bool, Client), PgError> {
        let mut session = self.connector.connect_to_compare(host, port).await?;
        Ok((session.query_row("SELECT pg_is_in_recovery()").await?.boolean(0), session))
    }

    pub(crate) async fn leader_history(
        &self,
        replication: &mut Client,
        timeline: Timeline,
        local: Timeline,
    ) -> Result<Option<Lineage>, PgError> {
        if timeline == Timeline::FIRST {
            return Ok(Some(Lineage::new([], timeline)));
        }
        match replication_commands::history(replication, timeline).await {
            Ok(text) => {
                tracing::info!("primary: history={}", history::excerpt(&text, local));
                Ok(Some(history::parse(&text, timeline)))
            }
            Err(error @ PgError::Refused { .. }) => {
                tracing::error!(
                    "cannot read the leader's history file for timeline {timeline}: {}",
                    error.with_causes()
                );
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// The local history file of `timeline`, with what the last recovery from the archive brought back.
    pub async fn history_file(&self, timeline: Timeline) -> Option<HistoryFile> {
        let read = self.files.run_quick(move |config| {
            let file = history::read(&config.data_dir, timeline);
            Ok(file.map(|file| crate::recovered::annotate(&config.data_dir, file)))
        });
        read.await.ok().flatten()
    }

    /// Returns whether `pg_control` shows the current timeline, after running a CHECKPOINT if it does not. Until then
    /// no member can be rewound from this one.
    pub async fn checkpoint_after_promote(&self) -> Result<bool, PgError> {
        let mut client = self.connector.connect_locally(HEARTBEAT, StatementTimeout::Unlimited).await?;
        let sql = "SELECT ('x' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8))::bit(32)::int = timeline_id \
                   FROM pg_control_checkpoint() WHERE NOT pg_is_in_recovery()";
        if client.query_row(sql).await?.boolean(0) {
            return Ok(true);
        }
        self.waits.await_checkpoint(client.query("CHECKPOINT")).await?;
        Ok(client.query_row(sql).await?.boolean(0))
    }

    /// Resumes a standby whose replay was paused because a parameter was lower than on the primary.
    pub async fn resume_replay(&self) {
        tracing::info!("Resuming paused WAL replay for PostgreSQL 14+");
        let resumed = async {
            let mut client = self.connector.connect_locally(HEARTBEAT, StatementTimeout::Short).await?;
            client.query("SELECT pg_wal_replay_resume()").await.map_err(PgError::from)
        };
        if let Err(error) = resumed.await {
            tracing::warn!("WAL replay could not be resumed: {}", error.with_causes());
        }
    }
}

async fn read_local<T>(deadline: Deadline, read: impl Future<Output = Result<T, PgError>>) -> Result<T, ReadError> {
    described(deadline.limit(read).await).map_err(ReadError::Local)
}

async fn read_leader<T>(deadline: Deadline, read: impl Future<Output = Result<T, PgError>>) -> Result<T, ReadError> {
    described(deadline.limit(read).await).map_err(ReadError::Leader)
}

fn described<T>(result: Option<Result<T, PgError>>) -> Result<T, String> {
    result.ok_or("timed out")?.map_err(|error| error.with_causes())
}

fn impossible(why: &str) -> PgError {
    PgError::Misconfigured(why.to_owned())
}

/// `None` if the leader is reachable but denies the login or the query.
async fn unless_denied<T>(result: impl Future<Output = Result<T, PgError>>) -> Result<Option<T>, PgError> {
    match result.await {
        Ok(answer) => Ok(Some(answer)),
        Err(error @ (PgError::Refused { .. } | PgError::ConnectionFailed { .. })) => {
            tracing::debug!("cannot compare the end of the local WAL with the leader's: {}", error.with_causes());
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

pub(crate) fn address(upstream: &Upstream) -> Option<(String, u16)> {
    match upstream {
        Upstream::None => None,
        Upstream::Member(member) => Some((member.host.clone(), member.port)),
        Upstream::Remote(remote) => Some((remote.host.clone()?, remote.port.unwrap_or(POSTGRES_PORT))),
    }
}
