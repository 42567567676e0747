//! Restores a pgBackRest backup by delta, and replays the archived WAL to a target.
//!
//! The replay runs in a server of its own that shuts down at the target. That server is a child of the agent, so it
//! dies with the agent, and its messages can be read whatever the logging configuration is. It runs without
//! `hot_standby`, because a hot standby also pauses when it meets a higher `max_connections` in the WAL. The ordinary
//! start that follows replays only from the last restartpoint.
//!
//! The target and the `restore_command` are given on the command line, so nothing remains in the configuration files.
//! An interrupted job is run again from the restore, which then copies only the files that the replay has changed.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::time::Duration;

use tamada_backup::{CatalogDepth, Uncovered};
use tamada_model::{
    JobEnd, Lsn, PgBackRestConfig, PostgresConfig, RecoveryKind, RecoveryPoint, RecoveryTarget, RestorePlan,
    RestoreRequest, Role, State, Upstream, Wall,
};
use tamada_os::clock::Deadline;
use tamada_pg_client::Row;
use tamada_process::child;

use super::fill::CopyMethod;
use super::remove::immediately;
use super::restore_plan::PreparedRestore;
use super::start::Start;
use super::stop::RunCallback;
use super::{JobHandle, Outcome};
use crate::callbacks::Callback;
use crate::configure::recovery::{Recovery, Signal};
use crate::configure::{controlled, files};
use crate::connect::{HEARTBEAT, StatementTimeout};
use crate::inspect::history;
use crate::inspect::recovery_log::{self, RecoveryEnd, RecoveryLog};
use crate::markers::{Marker, Markers};
use crate::storage::placement::Placement;
use crate::storage::staging::Destinations;
use crate::storage::{leftovers, locations};
use crate::tools::Tool;
use crate::{PgError, Postgres, pgbackrest, roles};

/// The time for replaying one checkpoint's worth of WAL.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// PostgreSQL needs some socket. One in the data directory keeps clients away.
const NO_CLIENTS: [&str; 3] = ["--hot_standby=off", "--listen_addresses=", "--unix_socket_directories=."];

impl Postgres {
    /// Leaves a read-only server that is paused at the target. After a failure the data stays as it is.
    pub async fn restore_to_target(&self, plan: &RestorePlan, handle: &JobHandle) -> Outcome {
        let is_done = self.0.process.discover().await?.is_some()
            && self.is_paused_at(plan).await.is_ok_and(|is| is == Some(true));
        if !is_done {
            self.restore_and_pause(plan, handle).await?;
        }
        let exact = self.plan_without_overshoot(plan, self.pgbackrest(), handle).await?;
        if let Some(exact) = &exact {
            self.restore_and_pause(exact, handle).await?;
            if let Some(damage) = self.find_damage().await? {
                tracing::warn!(
                    "the replay has still {damage}: that command began before the target; to undo it, choose an \
                     earlier time"
                );
            }
        }
        if self.0.configurator.hold_at_target().await? {
            tracing::info!("restarting at the target, so that the promotion starts no subscription or job");
            self.stop(&immediately(Some(self.config().retry_timeout)), RunCallback::Yes, handle).await?;
            self.start_paused(&self.pgbackrest().tool()?, exact.as_ref().unwrap_or(plan), handle).await?;
        }
        let RecoveryPoint { lsn, last_commit } = self.recovery_point().await?;
        tracing::info!("recovery is paused at {lsn}, which is the target {}", plan.target);
        let last_commit = match last_commit {
            None => self.last_commit_in_archive(plan, lsn, handle).await?,
            known => known,
        };
        self.record_recovery(RecoveryKind::PointInTime, lsn, last_commit).await?;
        Ok(JobEnd::Done)
    }

    /// The paused server has replayed only from the last restartpoint, which may be later than the last commit.
    async fn last_commit_in_archive(
        &self,
        plan: &RestorePlan,
        end: Lsn,
        handle: &JobHandle,
    ) -> Result<Option<Wall>, PgError> {
        let found = tokio::select! {
            found = self.pgbackrest().last_transaction(self, plan, Wall::from_micros(i64::MAX), end) => found,
            () = handle.cancel.cancelled() => return Err(PgError::Cancelled),
        };
        let found = found.inspect_err(|error| tracing::warn!("cannot find the last commit: {}", error.with_causes()));
        Ok(found.ok().and_then(|(_, at)| at))
    }

    /// Restores the plan's backup, replays until the upstream's timeline has begun, and streams from there.
    ///
    /// The first segment of that timeline must be archived. Without it PostgreSQL would read the abandoned timeline's
    /// copy of the segment, and replay past the fork.
    pub async fn restore_as_standby(&self, plan: &RestorePlan, upstream: &Upstream, handle: &JobHandle) -> Outcome {
        let tool = self.pgbackrest().tool()?;
        let plan = match self.plan_for_standby(&plan.backup, upstream).await {
            Ok(plan) => plan,
            Err(why) => return Ok(JobEnd::Deferred(format!("not restored yet: {why}"))),
        };
        let prepared = self
            .prepare_restore(&plan, self.tablespaces_at(self.0.histories.resolve_host(upstream).await).await)
            .await?;
        if let Some(location) = &prepared.placement.abandoned {
            return Ok(JobEnd::Deferred(format!(
                "not restored: the tablespace in {location:?} is newer than the backup, and the replay would create it \
                 in the primary's location"
            )));
        }
        self.restore_and_replay(&tool, &plan, prepared, handle).await?;
        self.follow(upstream, Role::Replica, None, handle).await
    }

    /// How far the running standby has replayed.
    pub async fn recovery_point(&self) -> Result<RecoveryPoint, PgError> {
        let query = "SELECT pg_catalog.pg_last_wal_replay_lsn(), \
                     (extract(epoch FROM pg_catalog.pg_last_xact_replay_timestamp()) * 1000000)::bigint";
        let row = self.query_recovery(query).await?;
        let lsn = row.lsn(0).ok_or_else(|| PgError::Misconfigured("PostgreSQL has replayed no WAL".to_owned()))?;
        Ok(RecoveryPoint { lsn, last_commit: row.timestamp(1) })
    }

    async fn restore_and_pause(&self, plan: &RestorePlan, handle: &JobHandle) -> Result<(), PgError> {
        let tool = self.pgbackrest().tool()?;
        self.restore_and_replay(&tool, plan, self.prepare_restore(plan, Vec::new()).await?, handle).await?;
        self.mark_restored_roles().await?;
        self.start_paused(&tool, plan, handle).await
    }

    async fn plan_for_standby(&self, backup: &str, upstream: &Upstream) -> Result<RestorePlan, String> {
        let history = self.history_of(upstream).await.map_err(|why| format!("cannot query the primary: {why}"))?;
        let (timeline, fork) = (history.timeline(), history.last_fork().ok_or("the primary is still on timeline 1")?);
        let target = RecoveryTarget::Lsn(fork);
        let request = RestoreRequest { target, set: Some(backup.to_owned()), timeline: Some(timeline) };
        let catalog = self.pgbackrest().catalog(CatalogDepth::WithArchive).await.map_err(|error| error.to_string())?;
        // The current time matters only for a target time.
        match catalog.led_by(&history).cover(&request, None, Wall::default()) {
            Ok(coverage) => Ok(coverage.plan),
            Err(Uncovered::UnknownTimeline { .. } | Uncovered::BeyondArchive { .. }) => Err(format!(
                "the first WAL segment of timeline {timeline} is not archived; check archive_command on the primary, \
                 and run SELECT pg_switch_wal() there"
            )),
            Err(error) => Err(error.to_string()),
        }
    }

    pub(super) async fn restore_and_replay(
        &self,
        tool: &PgBackRestConfig,
        plan: &RestorePlan,
        prepared: PreparedRestore,
        handle: &JobHandle,
    ) -> Result<(), PgError> {
        if self.0.process.discover().await?.is_some() {
            self.stop(&immediately(Some(self.config().retry_timeout)), RunCallback::Yes, handle).await?;
        }
        let done = self.restore_until_clean(tool, plan, prepared, handle).await;
        self.enter_state(State::Stopped, handle);
        done
    }

    /// Only the replay shows every tablespace that the WAL creates. Old files that it has adopted in an unknown location
    /// are set aside, and a location that has been removed is created. Each happens once for a location.
    ///
    /// The restore is then repeated. A replay that merely continued would go back to its last restartpoint, and could
    /// not drop a tablespace again whose location a later one has filled.
    async fn restore_until_clean(
        &self,
        tool: &PgBackRestConfig,
        plan: &RestorePlan,
        PreparedRestore { placement, missing_history }: PreparedRestore,
        handle: &JobHandle,
    ) -> Result<(), PgError> {
        let (mut clean, major) = (placement.clean.clone(), self.tools().major());
        let mut created = BTreeSet::new();
        loop {
            self.restore(plan, &placement, handle).await?;
            let (history, name) = (missing_history.clone(), history::file_name(plan.timeline));
            self.0.conf.with(|conf| conf.recovery.clear());
            let began = self.files(move |config| {
                if let Some(text) = history {
                    tracing::info!("the archive lacks {name}, so it is written to pg_wal");
                    files::write(config, &config.data_dir.join("pg_wal").join(name), &text)?;
                }
                let recovery = Recovery { parameters: Default::default(), signal: Signal::Recovery, passwords: vec![] };
                files::write_recovery(config, &recovery)?;
                // File times come from a coarser clock than the agent's, so a file tells the time.
                let signal = config.data_dir.join("recovery.signal");
                let began = fs::metadata(&signal).and_then(|signal| signal.modified());
                Ok((began.map_err(PgError::file("reading", &signal))?, locations::linked(&config.data_dir)))
            });
            let (began, restored) = began.await?;
            clean.extend(restored);
            let replayed = self.replay(tool, plan, handle).await;
            let checked = self.files(move |config| {
                Ok((leftovers::set_aside_adopted(&config.data_dir, &mut clean, began, major)?, clean))
            });
            let has_adopted;
            (has_adopted, clean) = checked.await?;
            let (log, code) = replayed?;
            if let Some(location) = log.missing_directory().filter(|location| created.insert(location.clone())) {
                tracing::warn!(
                    "creating {}, which the replay needs for a tablespace; restoring again",
                    location.display()
                );
                self.files(move |_| create_directory(&location)).await?;
            } else if has_adopted {
                tracing::warn!("the replay has found files of other data in a tablespace location; restoring again");
            } else if code == 0 && log.end == Some(RecoveryEnd::AtTarget) {
                return Ok(());
            } else {
                let exited =
                    || format!("PostgreSQL exited with code {code} before it reached the target {}", plan.target);
                let why = self.explain_recovery(&log, handle).await.unwrap_or_else(exited);
                return Err(PgError::Misconfigured(format!("{why}; the restored data is kept")));
            }
        }
    }

    async fn restore(&self, plan: &RestorePlan, placement: &Placement, handle: &JobHandle) -> Result<(), PgError> {
        let options = restore_options(&self.data_dir(), placement);
        let command = handle.cancel.unless_cancelled(self.pgbackrest().restore(plan, options)).await?;
        self.enter_state(State::CreatingReplica, handle);
        self.forget_data();
        self.with_markers(|config, markers| create_directory(&config.data_dir).and(save_base_conf(config, markers)))
            .await?;
        let destinations = Destinations { source_tablespaces: placement.tablespaces.clone(), ..Default::default() };
        self.run_replica_method(CopyMethod::Delta, &destinations, |_| command, handle).await?.into_result()?;
        // A standby that receives the CREATE TABLESPACE only after this job would fail at each start without them.
        let later = placement.later.clone();
        self.files(move |_| later.iter().try_for_each(|location| create_directory(location))).await?;
        self.after_copy().await?;
        self.with_markers(supply_base_conf).await?;
        self.unmark_restored_roles().await?;
        self.set_role(Role::Replica);
        Ok(())
    }

    /// Returns the server's log and its exit code.
    async fn replay(
        &self,
        tool: &PgBackRestConfig,
        plan: &RestorePlan,
        handle: &JobHandle,
    ) -> Result<(RecoveryLog, i32), PgError> {
        self.enter_state(State::Starting, handle);
        let parameters = self.prepare(&self.config(), Role::Replica).await?;
        let mut command = child::command(&self.tools().path(Tool::Postgres));
        command.arg("-D").arg(self.data_dir()).arg(format!("--config-file={}", self.conf_path().display()));
        command.args(controlled::command_line(&parameters)).args(recovery_log::SERVER_OPTIONS).args(NO_CLIENTS);
        command.args(recovery_options(tool, plan, &self.data_dir(), "shutdown"));
        let exit = self.0.waits.run_tool("replaying the archived WAL", command, &handle.cancel, |_| {}).await?;
        let mut log = RecoveryLog { target: Some(plan.target.to_string()), ..RecoveryLog::default() };
        exit.last_lines.iter().for_each(|line| log.read_line(line));
        Ok((log, exit.code))
    }

    async fn start_paused(
        &self,
        tool: &PgBackRestConfig,
        plan: &RestorePlan,
        handle: &JobHandle,
    ) -> Result<(), PgError> {
        let deadline = Deadline::after(PAUSE_TIMEOUT);
        let (timeout, callback) = (Some(PAUSE_TIMEOUT), Some(Callback::OnStart));
        let options = recovery_options(tool, plan, &self.data_dir(), "pause");
        self.0.conf.with(|conf| conf.recovery_options = options);
        let started =
            self.start(Start { role: Role::Replica, timeout, callback, state: State::Starting }, handle).await;
        self.0.conf.with(|conf| conf.recovery_options.clear());
        started?;
        while !deadline.has_passed() {
            match self.is_paused_at(plan).await {
                Ok(Some(true)) => return Ok(()),
                // PostgreSQL skips the pause if it cannot serve queries at the target yet.
                Ok(None) => {
                    self.stop(&immediately(Some(self.config().retry_timeout)), RunCallback::Yes, handle).await?;
                    let why = "PostgreSQL ended the recovery instead of pausing at the target, and was stopped";
                    return Err(PgError::Misconfigured(why.to_owned()));
                }
                Err(error) if self.postmaster().is_none() => return Err(error),
                Err(error) if roles::is_login_failure(&error) => {
                    self.stop(&immediately(Some(self.config().retry_timeout)), RunCallback::Yes, handle).await?;
                    return Err(roles::refused_by_restored_data(&error));
                }
                Ok(Some(false)) | Err(_) => {}
            }
            handle.cancel.sleep(POLL_INTERVAL).await?;
        }
        Err(PgError::TimedOut(PAUSE_TIMEOUT))
    }

    /// `None` if the server is not in recovery.
    async fn is_paused_at(&self, plan: &RestorePlan) -> Result<Option<bool>, PgError> {
        let (parameter, target) = target_parameter(&plan.target);
        let query = format!(
            "SELECT CASE WHEN pg_catalog.pg_is_in_recovery() THEN pg_catalog.pg_is_wal_replay_paused() END, \
             pg_catalog.current_setting('{parameter}'), pg_catalog.current_setting('recovery_target_timeline')"
        );
        let row = self.query_recovery(&query).await?;
        Ok(row.get(0).map(|_| row.boolean(0) && row.text(1) == target && row.timeline(2) == Some(plan.timeline)))
    }

    async fn query_recovery(&self, query: &str) -> Result<Row, PgError> {
        let results = self.query_within(self.config().retry_timeout, query).await?;
        Ok(results.into_iter().flatten().next().unwrap_or_default())
    }

    /// A query in a session of its own. `timeout` includes the login.
    pub(super) async fn query_within(&self, timeout: Duration, query: &str) -> Result<Vec<Vec<Row>>, PgError> {
        let results = async {
            let mut client = self.0.connector.connect_locally(HEARTBEAT, StatementTimeout::Unlimited).await?;
            Ok(client.query(query).await?)
        };
        tokio::time::timeout(timeout, results).await.map_err(|_| PgError::TimedOut(timeout))?
    }
}

fn create_directory(path: &Path) -> Result<(), PgError> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(PgError::file("creating", path))
}

/// The restore deletes the base file if the backup lacks it.
fn save_base_conf(config: &PostgresConfig, markers: &Markers) -> Result<(), PgError> {
    let Some(text) = files::base_path(config).and_then(|path| fs::read_to_string(path).ok()) else { return Ok(()) };
    let written = markers.write_text(Marker::BaseConf, &text);
    written.map_err(PgError::file("writing a marker file next to", &config.data_dir))
}

/// A backup from before an adoption has the former service's configuration, or none. The data is then configured as
/// the adoption did it: with this member's base file, and without the old `ALTER SYSTEM` values.
fn supply_base_conf(config: &PostgresConfig, markers: &Markers) -> Result<(), PgError> {
    let Some(base) = files::base_path(config).filter(|base| !base.exists()) else { return Ok(()) };
    let Some(text) = markers.read(Marker::BaseConf) else { return files::supply_empty_base(config) };
    files::write(config, &config.data_dir.join("postgresql.auto.conf"), "")?;
    files::write(config, &base, &text)
}

fn restore_options(data_dir: &Path, placement: &Placement) -> Vec<String> {
    let mut options = vec![format!("--pg1-path={}", data_dir.display()), "--delta".to_owned()];
    options.extend(placement.has_links.then(|| "--no-link-all".to_owned()));
    for (option, map) in [("link-map", &placement.link_map), ("tablespace-map", &placement.tablespace_map)] {
        options.extend(map.iter().map(|(name, path)| format!("--{option}={name}={}", path.display())));
    }
    options
}

pub(crate) fn target_parameter(target: &RecoveryTarget) -> (&'static str, String) {
    match target {
        RecoveryTarget::Time(time) => ("recovery_target_time", time.utc()),
        RecoveryTarget::Lsn(lsn) => ("recovery_target_lsn", lsn.to_string()),
        RecoveryTarget::Name(name) => ("recovery_target_name", name.clone()),
    }
}

/// The postmaster's options for a recovery to the target.
fn recovery_options(tool: &PgBackRestConfig, plan: &RestorePlan, data_dir: &Path, action: &str) -> Vec<String> {
    let (parameter, target) = target_parameter(&plan.target);
    vec![
        format!("--restore_command={}", pgbackrest::restore_command(tool, data_dir)),
        format!("--{parameter}={target}"),
        format!("--recovery_target_timeline={}", plan.timeline),
        format!("--recovery_target_action={action}"),
    ]
}
