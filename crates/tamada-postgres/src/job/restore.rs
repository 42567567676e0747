//! Restores a pgBackRest backup by delta, and replays the archived WAL to a target.
//!
//! The replay runs in a server of its own that shuts down at the target. That server is a child of the agent, so it
//! dies with the agent, and its messages can be read whatever the logging configuration is. It runs without
//! `hot_standby`, because a hot standby also pauses when it meets a higher `max_connections` in the WAL. The ordinary
//! start that follows replays only from the last restartpoint.
//!
//! The target and the `restore_command` are given on the command line, so nothing remains in the configuration files.
//! An interrupted job is run again from the restore, which then copies only the files that the replay has changed.

use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tamada_model::{
    CatalogDepth, CatalogError, JobEnd, PgBackRestConfig, RecoveryPoint, RecoveryTarget, RestorePlan, RestoreRequest,
    Role, State, Uncovered, Upstream, Wall,
};
use tamada_net::clock::Deadline;
use tokio::process::Command;

use super::fill::CopyMethod;
use super::remove::immediately;
use super::start::Start;
use super::stop::RunCallback;
use super::{JobHandle, Outcome};
use crate::callbacks::Callback;
use crate::client::Row;
use crate::configure::recovery::{Recovery, Signal};
use crate::configure::{controlled, files};
use crate::connect::StatementTimeout;
use crate::inspect::recovery_log::{self, RecoveryEnd, RecoveryLog};
use crate::process::{child, pasteable};
use crate::storage::staging::Destinations;
use crate::tools::Tool;
use crate::{PgError, Postgres, pgbackrest};

/// The time for replaying one checkpoint's worth of WAL.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// PostgreSQL needs some socket. One in the data directory keeps clients away.
const NO_CLIENTS: [&str; 3] = ["--hot_standby=off", "--listen_addresses=", "--unix_socket_directories=."];

impl Postgres {
    /// Leaves a read-only server that is paused at the target. After a failure the data stays as it is.
    pub async fn restore_to_target(&self, plan: &RestorePlan, handle: &JobHandle) -> Outcome {
        let is_done =
            self.discover().await?.is_some() && self.is_paused_at(plan).await.is_ok_and(|is| is == Some(true));
        if !is_done {
            let tool = self.pgbackrest()?;
            self.restore_and_replay(&tool, plan, handle).await?;
            self.start_paused(&tool, plan, handle).await?;
        }
        let RecoveryPoint { lsn, last_commit } = self.recovery_point().await?;
        let commit = last_commit.map_or(String::new(), |at| format!("; the last commit is from {}", at.utc()));
        tracing::info!("recovery is paused at {lsn}, which is the target {}{commit}", plan.target);
        Ok(JobEnd::Done)
    }

    /// Restores the plan's backup, replays until the upstream's timeline has begun, and streams from there.
    ///
    /// The first segment of that timeline must be archived. Without it PostgreSQL would read the abandoned timeline's
    /// copy of the segment, and replay past the fork.
    pub async fn restore_as_standby(&self, plan: &RestorePlan, upstream: &Upstream, handle: &JobHandle) -> Outcome {
        let tool = self.pgbackrest()?;
        let plan = match self.plan_for_standby(&plan.backup, upstream).await {
            Ok(plan) => plan,
            Err(why) => return Ok(JobEnd::Deferred(format!("not restored yet: {why}"))),
        };
        self.restore_and_replay(&tool, &plan, handle).await?;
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

    fn pgbackrest(&self) -> Result<PgBackRestConfig, PgError> {
        let configured = self.config().pgbackrest.clone();
        configured.ok_or_else(|| PgError::Misconfigured(CatalogError::NotConfigured.to_string()))
    }

    async fn plan_for_standby(&self, backup: &str, upstream: &Upstream) -> Result<RestorePlan, String> {
        let (history, timeline) =
            self.history_of(upstream).await.map_err(|why| format!("cannot query the primary: {why}"))?;
        let (_, fork) = history.last().ok_or("the primary is still on timeline 1")?;
        let target = RecoveryTarget::Lsn(*fork);
        let request = RestoreRequest { target, set: Some(backup.to_owned()), timeline: Some(timeline) };
        let catalog = self.backup_catalog(CatalogDepth::WithArchive).await.map_err(|error| error.to_string())?;
        // The current time matters only for a target time.
        match catalog.cover(&request, None, Wall::default()) {
            Ok(coverage) => Ok(coverage.plan),
            Err(Uncovered::UnknownTimeline { .. } | Uncovered::BeyondArchive { .. }) => Err(format!(
                "the first WAL segment of timeline {timeline} is not archived; check archive_command on the primary, \
                 and run SELECT pg_switch_wal() there"
            )),
            Err(error) => Err(error.to_string()),
        }
    }

    async fn restore_and_replay(
        &self,
        tool: &PgBackRestConfig,
        plan: &RestorePlan,
        handle: &JobHandle,
    ) -> Result<(), PgError> {
        if self.discover().await?.is_some() {
            self.stop(&immediately(Some(self.config().retry_timeout)), RunCallback::Yes, handle).await?;
        }
        let done = async {
            self.restore(tool, plan, handle).await?;
            self.replay(tool, plan, handle).await
        };
        let done = done.await;
        self.enter_state(State::Stopped, handle);
        done
    }

    async fn restore(&self, tool: &PgBackRestConfig, plan: &RestorePlan, handle: &JobHandle) -> Result<(), PgError> {
        self.enter_state(State::CreatingReplica, handle);
        self.forget_data();
        let wal_dir = self.files(|config| {
            let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&config.data_dir);
            created.map_err(PgError::file("creating", &config.data_dir))?;
            Ok(fs::read_link(config.data_dir.join("pg_wal")).ok())
        });
        let command = restore_command(tool, plan, &self.data_dir(), wal_dir.await?);
        let (filler, destinations) = (CopyMethod::ScriptKeepingData, Destinations::default());
        self.run_replica_method(filler, &destinations, |_| command, handle).await?.into_result()?;
        self.after_copy().await?;
        self.set_role(Role::Replica);
        Ok(())
    }

    async fn replay(&self, tool: &PgBackRestConfig, plan: &RestorePlan, handle: &JobHandle) -> Result<(), PgError> {
        self.enter_state(State::Starting, handle);
        let recovery = Recovery { parameters: Default::default(), signal: Signal::Recovery, passwords: Vec::new() };
        self.shared().recovery.clear();
        self.files(move |config| files::write_recovery(config, &recovery)).await?;
        let parameters = self.prepare(&self.config(), Role::Replica).await?;

        let mut command = child::command(&self.tools().path(Tool::Postgres));
        command.arg("-D").arg(self.data_dir()).arg(format!("--config-file={}", self.conf_path().display()));
        command.args(controlled::command_line(&parameters)).args(recovery_log::SERVER_OPTIONS).args(NO_CLIENTS);
        command.args(recovery_options(tool, plan, &self.data_dir(), "shutdown"));
        let exit = self.run_tool("replaying the archived WAL", command, &handle.cancel, |_| {}).await?;

        let mut log = RecoveryLog { target: Some(plan.target.to_string()), ..RecoveryLog::default() };
        exit.last_lines.iter().for_each(|line| log.read_line(line));
        let why = match self.explain_recovery(&log, handle).await {
            _ if exit.is_success() && log.end == Some(RecoveryEnd::AtTarget) => return Ok(()),
            Some(why) => why,
            None => format!("PostgreSQL exited with code {} before it reached the target {}", exit.code, plan.target),
        };
        Err(PgError::Misconfigured(format!("{why}; the restored data is kept")))
    }

    async fn start_paused(
        &self,
        tool: &PgBackRestConfig,
        plan: &RestorePlan,
        handle: &JobHandle,
    ) -> Result<(), PgError> {
        let deadline = Deadline::after(PAUSE_TIMEOUT);
        let (timeout, callback) = (Some(PAUSE_TIMEOUT), Some(Callback::OnStart));
        self.shared().recovery_options = recovery_options(tool, plan, &self.data_dir(), "pause");
        let started =
            self.start(Start { role: Role::Replica, timeout, callback, state: State::Starting }, handle).await;
        self.shared().recovery_options.clear();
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
                Ok(Some(false)) | Err(_) => {}
            }
            tokio::select! {
                () = handle.cancel.cancelled() => return Err(PgError::Cancelled),
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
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
        let timeout = self.config().retry_timeout;
        let row =
            async { self.connect_locally("heartbeat", StatementTimeout::Unlimited).await?.query_row(query).await };
        tokio::time::timeout(timeout, row).await.map_err(|_| PgError::TimedOut(timeout))?
    }
}

/// `--type=standby` makes sure that the restored files cannot become a primary by themselves. pgBackRest would replace
/// a linked `pg_wal` with a directory, so the link is named.
fn restore_command(tool: &PgBackRestConfig, plan: &RestorePlan, data_dir: &Path, wal_dir: Option<PathBuf>) -> Command {
    let mut command = child::command(&tool.program);
    command.args(pgbackrest::options(tool)).arg(format!("--pg1-path={}", data_dir.display()));
    command.args([format!("--set={}", plan.backup), format!("--target-timeline={}", plan.timeline)]);
    command.args(wal_dir.map(|path| format!("--link-map=pg_wal={}", path.display())));
    command.args(["--type=standby", "--delta", "restore"]);
    command
}

fn target_parameter(target: &RecoveryTarget) -> (&'static str, String) {
    match target {
        RecoveryTarget::Time(time) => ("recovery_target_time", time.utc()),
        RecoveryTarget::Lsn(lsn) => ("recovery_target_lsn", lsn.to_string()),
        RecoveryTarget::Name(name) => ("recovery_target_name", name.clone()),
    }
}

/// The postmaster's options for a recovery to the target.
fn recovery_options(tool: &PgBackRestConfig, plan: &RestorePlan, data_dir: &Path, action: &str) -> Vec<String> {
    let mut words = vec![tool.program.display().to_string()];
    words.extend(pgbackrest::options(tool));
    words.push(format!("--pg1-path={}", data_dir.display()));
    let words: Vec<String> = words.iter().map(|word| pasteable::quote(word).replace('%', "%%")).collect();
    let (parameter, target) = target_parameter(&plan.target);
    vec![
        format!("--restore_command={} --log-level-console=warn archive-get %f %p", words.join(" ")),
        format!("--{parameter}={target}"),
        format!("--recovery_target_timeline={}", plan.timeline),
        format!("--recovery_target_action={action}"),
    ]
}
