//! Runs pg_rewind, which undoes changes that this member has and the cluster does not.
//!
//! pg_rewind overwrites files in place. After an interruption the directory mixes two histories and must not be
//! started. A marker file next to it records that until pg_rewind has succeeded, or has ended without a write.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tamada_model::UpstreamMember;
use tamada_model::{
    ControlState, Credentials, JobEnd, KeptCommits, Lineage, POSTGRES_PORT, PgMajor, State, StopMode, Timeline,
    Upstream,
};
use tamada_os::clock::Deadline;
use tamada_pg_client::{Client, ClientError, dsn};
use tamada_process::child::{ChildError, Output};
use tamada_process::{child, pasteable};

use super::remove::plain_stop;
use super::stop::RunCallback;
use super::{JobHandle, Outcome, superseded_wal};
use crate::configure::files;
use crate::connect::rewind_credentials;
use crate::divergence::missing_wal;
use crate::inspect::data_dir::has_backup_label;
use crate::inspect::trials::REWIND_CALLS;
use crate::local_wal::CONTROL_TIMEOUT;
use crate::markers::Marker;
use crate::options::{Program, options};
use crate::process::pid_file;
use crate::storage::{self, preserve, writeback};
use crate::supervisor::conf_path;
use crate::tools::Tool;
use crate::{PgError, Postgres, pgpass, wal};

/// pg_rewind copies the source's WAL since the fork, which is at least a few segments.
const MIN_FREE_MB: u64 = 64;

const INSUFFICIENT_PRIVILEGE: &str = "42501";

/// How the server last stopped.
enum LastShutdown {
    Clean,
    /// It crashed on its own timeline. pg_rewind may recover it in single-user mode, which writes a checkpoint.
    CrashedPrimary,
    /// It crashed on another server's timeline, to which nothing may be written.
    CrashedStandby,
}

impl Postgres {
    pub(super) async fn rewind(
        &self,
        upstream: &Upstream,
        compared: Option<Timeline>,
        source_has_checkpointed: bool,
        kept: KeptCommits,
        handle: &JobHandle,
    ) -> Outcome {
        let Some(from) = source(upstream) else {
            return Ok(JobEnd::Deferred("cannot rewind: the upstream has no connection address".to_owned()));
        };
        let cannot = |why: String| format!("cannot rewind from {}: {why}", from.name);
        if let Some(why) = self.files(|config| Ok(lack_of_space(&config.data_dir))).await? {
            // Partly rewound data is of no use, so it need not wait for space: removing it makes some.
            let is_partial = self.has_marker(Marker::Rewind).await?;
            return Ok(if is_partial { JobEnd::Failed(cannot(why)) } else { JobEnd::Deferred(cannot(why)) });
        }
        if let Err(error) = self.0.archiver.has_unarchived_wal().await {
            return Ok(JobEnd::Deferred(cannot(error.with_causes())));
        }
        match handle.cancel.unless_cancelled(async { Ok(self.0.histories.differs_before_fork(upstream).await) }).await?
        {
            Ok(false) => {}
            Ok(true) => return Ok(JobEnd::Deferred(format!("{} has other WAL before the fork", from.name))),
            Err(error) => return Ok(self.classify_failure(&from, upstream, &error.with_causes()).await),
        }
        if self.0.process.discover().await?.is_some() {
            // Keep the server running for read-only clients until the source is usable.
            if let Err(why) = self.check_source(&from, upstream, source_has_checkpointed).await {
                return Ok(JobEnd::Deferred(cannot(why)));
            }
            if let Some(why) = self.missing_privilege(&from, upstream).await {
                return Ok(JobEnd::Failed(why));
            }
            self.stop_for_rewind(handle).await?;
        }
        self.archive_ready(handle).await;
        if let Err(error) = self.move_unsaved_wal(handle).await {
            return Ok(JobEnd::Deferred(cannot(error.with_causes())));
        }
        if let Err(why) = self.check_source(&from, upstream, source_has_checkpointed).await {
            tracing::warn!("Can not use {} for rewind: {why}", from.name);
            return Ok(JobEnd::Deferred(why));
        }
        self.enter_state(State::Stopped, handle);
        if let Some(why) = self.missing_privilege(&from, upstream).await {
            return Ok(JobEnd::Failed(why));
        }
        let history = match self.history_of(upstream).await {
            Ok(found) => found,
            Err(why) => return Ok(JobEnd::Deferred(format!("cannot query {}: {why}", from.name))),
        };
        let timeline = history.timeline();
        if let Some(before) = compared.filter(|compared| *compared != timeline) {
            let why =
                format!("{} is on timeline {timeline} now, and was on {before} at the divergence check", from.name);
            return Ok(JobEnd::Deferred(why));
        }
        match self.last_shutdown().await {
            LastShutdown::Clean => {}
            LastShutdown::CrashedPrimary => self.files(files::remove_recovery).await?,
            LastShutdown::CrashedStandby => {
                let why = "PostgreSQL crashed as a standby: it must be started and stopped before a rewind";
                return Ok(JobEnd::Failed(why.to_owned()));
            }
        }
        let holds = Box::pin(self.0.histories.holds(kept, &history, self.pgbackrest()));
        if handle.cancel.unless_cancelled(async { Ok(holds.await) }).await? {
            return Ok(JobEnd::HoldsKeptCommits);
        }
        self.rewind_stopped(&from, upstream, history, handle).await
    }

    /// The steps that change the data. `history` is the source's.
    async fn rewind_stopped(
        &self,
        from: &UpstreamMember,
        upstream: &Upstream,
        history: Lineage,
        handle: &JobHandle,
    ) -> Outcome {
        let measure = async { Ok(self.0.histories.measure_discarded_wal(&history).await) };
        let discarded = handle.cancel.unless_cancelled(measure).await?;
        if self.has_diverged_since_checkpoint(&history).await? {
            self.crash_recovery(handle).await?;
        }
        let major = self.major();
        let preserved =
            self.with_markers(move |config, markers| preserve::before_rewind(&config.data_dir, major, markers)).await;
        if let Err(error) = preserved {
            self.restore_host_files().await?;
            return Ok(JobEnd::Deferred(format!("pg_rewind was not run: {}", error.with_causes())));
        }
        let done = self.run_rewind(from, &marker_lines(&history), handle).await;
        if !matches!(done, Ok(Ok(()))) {
            self.forget_harmless_rewind().await?;
        }
        // The marker stays if pg_rewind has written, and the next attempt cannot measure anything.
        if self.has_marker(Marker::Rewind).await? {
            self.0.histories.report_discarded_wal(discarded);
        }
        self.restore_host_files().await?;
        let done = done?;
        let segment_size = self.0.wal.segment_size();
        self.0.data.with(|data| data.control = None);
        if let Err(error) = done {
            return Ok(self.classify_failure(from, upstream, &error.with_causes()).await);
        }
        if let Some(size) = segment_size {
            self.files(move |config| superseded_wal::remove(&config.data_dir, &history, size)).await?;
        }
        self.0.histories.forget_standstill();
        self.erase_markers(&Marker::OF_REWIND).await?;
        if let Err(error) = self.write_wal_record(from, upstream).await {
            tracing::warn!(
                "could not write a WAL record on {}; this member may refuse connections until the next write there: {}",
                from.name,
                error.with_causes()
            );
        }
        Ok(JobEnd::Done)
    }

    async fn stop_for_rewind(&self, handle: &JobHandle) -> Result<(), PgError> {
        let fast = plain_stop(StopMode::Fast, None, "rewind");
        if let Err(error) = self.stop(&fast, RunCallback::Yes, handle).await {
            tracing::warn!("Can not run pg_rewind because postgres is still running");
            return Err(error);
        }
        Ok(())
    }

    async fn connect_to_source(&self, from: &UpstreamMember, upstream: &Upstream) -> Result<Client, PgError> {
        let (host, port) = self.0.histories.resolve_host(upstream).await.unwrap_or((from.host.clone(), from.port));
        self.0.connector.connect_to(&host, port).await
    }

    /// Calls the functions that pg_rewind needs on the source. pg_rewind itself first calls the last one when it has
    /// already emptied files, so that a refusal would ruin the data.
    async fn missing_privilege(&self, from: &UpstreamMember, upstream: &Upstream) -> Option<String> {
        let error = self.connect_to_source(from, upstream).await.ok()?.query(REWIND_CALLS).await.err()?;
        matches!(&error, ClientError::Refused { sqlstate, .. } if sqlstate == INSUFFICIENT_PRIVILEGE)
            .then(|| format!("{} refuses the rewind user: {error}", from.name))
    }

    /// Puts back the files that were moved out of pg_rewind's way, except a trigger file that would promote the server.
    async fn restore_host_files(&self) -> Result<(), PgError> {
        self.with_markers(move |config, markers| {
            preserve::restore(markers).and_then(|()| files::remove_trigger(config))
        })
        .await
    }

    /// Makes the source write a WAL record, so that the rewound server can reach a consistent state.
    ///
    /// pg_rewind sets the minimum recovery point to the source's insert position. At the start of a WAL page or segment,
    /// that position lies behind the page header, beyond the last record of an idle primary.
    async fn write_wal_record(&self, from: &UpstreamMember, upstream: &Upstream) -> Result<(), PgError> {
        let mut client = self.connect_to_source(from, upstream).await?;
        // Any role may take a transaction ID, and a transaction that has one writes a commit record.
        client.query("SET synchronous_commit TO local; SELECT pg_catalog.txid_current()").await?;
        Ok(())
    }

    pub(super) async fn history_of(&self, source: &Upstream) -> Result<Lineage, String> {
        let (leader, _) =
            self.0.histories.leader_position(source, Timeline::FIRST).await.map_err(|error| error.with_causes())?;
        leader.history.ok_or_else(|| "its timeline history could not be read".to_owned())
    }

    /// Whether the data has diverged on a timeline on which it has no checkpoint yet. Before PostgreSQL 16, pg_rewind
    /// then looks for that WAL on the checkpoint's timeline, and fails. A checkpoint does no harm past the fork.
    async fn has_diverged_since_checkpoint(&self, source: &Lineage) -> Result<bool, PgError> {
        let control = self.0.data.with(|data| data.control.clone()).filter(|_| self.major() < PgMajor::of(16));
        let control = control.filter(|control| control.checkpoint_timeline < control.min_recovery_end_timeline);
        let end = control.and_then(|control| Some(Lineage::up_to(control.timeline()?, control.min_recovery_end)));
        let is_intact = self.with_markers(move |config, markers| {
            Ok(markers.find(Marker::Rewind).is_none() && !has_backup_label(&config.data_dir))
        });
        Ok(end.is_some_and(|end| !end.is_within(source)) && is_intact.await?)
    }

    /// A crashed standby must not be recovered in single-user mode. PostgreSQL refuses that while `standby.signal`
    /// exists, but not in a directory that was cloned or rewound and not started since. The recovery would append a
    /// checkpoint to a timeline that this member does not own, perhaps before the fork, where no rewind removes it.
    async fn last_shutdown(&self) -> LastShutdown {
        self.0.wal.refresh_control(Deadline::after(CONTROL_TIMEOUT)).await;
        let state = self.0.data.with(|data| data.control.as_ref().map(|control| control.state));
        let copied = self.files(|config| Ok(has_backup_label(&config.data_dir))).await;
        match state {
            Some(ControlState::ShutDown | ControlState::ShutDownInRecovery) => LastShutdown::Clean,
            Some(state) if state.is_dirty_primary() && copied.is_ok_and(|copied| !copied) => {
                LastShutdown::CrashedPrimary
            }
            Some(_) | None => LastShutdown::CrashedStandby,
        }
    }

    /// Writes the markers of a rewind in progress. Returns whether they existed already, left by an interrupted rewind.
    ///
    /// An interrupted rewind is resumed only from a source with the same history. It has left some blocks of the first
    /// source, and pg_rewind would not examine those if the second source forks later.
    async fn write_rewind_markers(&self, lineage: &[String]) -> Result<bool, PgError> {
        let lineage = lineage.to_vec();
        self.with_markers(move |config, markers| {
            let failed = || PgError::file("writing the rewind marker next to", &config.data_dir);
            let before = markers.find(Marker::Rewind).is_some();
            let from = markers.read(Marker::RewindSource);
            if before && !from.is_some_and(|from| lineage.contains(&from)) {
                let why = "an interrupted pg_rewind used a source with another history: reinitialize this member";
                return Err(PgError::Misconfigured(why.to_owned()));
            }
            if let Some(last) = lineage.first().filter(|_| !before) {
                markers.write_text(Marker::RewindSource, last).map_err(failed())?;
            }
            if !before {
                let baseline = storage::rewind_baseline(&config.data_dir);
                markers.write_text(Marker::RewindBaseline, &baseline).map_err(failed())?;
            }
            markers.write(Marker::Rewind).map_err(failed())?;
            Ok(before)
        })
        .await
    }

    async fn forget_harmless_rewind(&self) -> Result<(), PgError> {
        self.with_markers(move |config, markers| {
            storage::forget_harmless_rewind(&config.data_dir, markers);
            Ok(())
        })
        .await
    }

    /// A failure counts against the local data only if the source is still healthy.
    async fn classify_failure(&self, from: &UpstreamMember, upstream: &Upstream, error: &str) -> JobEnd {
        if self.check_source(from, upstream, true).await.is_err() {
            tracing::warn!("Failed to rewind because primary {} become unreachable", from.name);
            return JobEnd::Deferred(format!("primary {} became unreachable during pg_rewind: {error}", from.name));
        }
        tracing::error!("Failed to rewind from healthy primary: {}", from.name);
        JobEnd::Failed(error.to_owned())
    }

    /// The source must be a primary that has run a checkpoint since its promotion.
    async fn check_source(
        &self,
        from: &UpstreamMember,
        upstream: &Upstream,
        source_has_checkpointed: bool,
    ) -> Result<(), String> {
        let inaccessible = |error: PgError| format!("not accessible or not healthy: {}", error.with_causes());
        let result = async {
            let mut client = self.connect_to_source(from, upstream).await?;
            if client.query_row("SELECT pg_is_in_recovery()").await?.boolean(0) {
                return Ok(Err("is_in_recovery=true".to_owned()));
            }
            if source_has_checkpointed {
                return Ok(Ok(()));
            }
            self.ensure_checkpoint(&mut client).await
        };
        tokio::time::timeout(SOURCE_CHECK_TIMEOUT, result)
            .await
            .unwrap_or(Err(PgError::TimedOut(SOURCE_CHECK_TIMEOUT)))
            .map_err(inaccessible)?
    }

    /// `pg_control` of a newly promoted primary shows the new timeline only after a checkpoint. Before that, pg_rewind
    /// would see the old timeline and do nothing.
    async fn ensure_checkpoint(&self, client: &mut Client) -> Result<Result<(), String>, PgError> {
        let config = self.config();
        if rewind_credentials(&config).username == config.superuser.username {
            client.timeout = None;
            client.query("SET statement_timeout = 0").await?;
            client.query("CHECKPOINT").await?;
            return Ok(Ok(()));
        }
        let sql = "SELECT ('x' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8))::bit(32)::int = timeline_id \
                   FROM pg_control_checkpoint()";
        let checkpointed = client.query_row(sql).await?.boolean(0);
        Ok(if checkpointed { Ok(()) } else { Err("leader has not run a checkpoint yet".to_owned()) })
    }

    /// Runs pg_rewind, again after each missing WAL segment that can be restored. The inner error is pg_rewind's own.
    async fn run_rewind(
        &self,
        from: &UpstreamMember,
        lineage: &[String],
        handle: &JobHandle,
    ) -> Result<Result<(), PgError>, PgError> {
        // A rewind that never starts must leave no marker.
        handle.cancel.check()?;
        let was_interrupted = self.write_rewind_markers(lineage).await?;
        let in_files = self.0.configurator.setting_after_restart("restore_command").await;
        // The implied command serves only a running standby.
        let in_files = in_files.filter(|command| !command.is_empty() && !missing_wal::is_implied(command));
        let restores_itself = in_files.is_some() && self.can_restore_target_wal();
        // A former primary's files have no recovery parameters.
        let restore_command = in_files.or_else(|| self.restore_command());
        let config = self.config();
        let mut credentials = rewind_credentials(&config).clone();
        loop {
            let output = self.run_once(from, &credentials, restores_itself, handle).await?;
            tracing::info!("pg_rewind exit code={}", output.code);
            tracing::info!(" stdout={}", output.stdout.trim());
            tracing::info!(" stderr={}", output.stderr.trim());
            if output.ok() {
                return Ok(Ok(()));
            }
            if credentials.username != config.superuser.username
                && self.0.connector.is_full(&from.host, from.port).await
            {
                tracing::info!("{} has no slot for the rewind user; trying the superuser", from.host);
                credentials = crate::connect::reserved_credentials(&config);
                continue;
            }
            if self.0.archiver.return_kept_segment(&output.stderr, MIN_FREE_MB << 20).await {
                continue;
            }
            let missing = wal::missing_segment(&output.stderr).or_else(|| wal::missing_segment(&output.stdout));
            let fetched = match (&restore_command, missing) {
                (Some(command), Some(segment)) if !restores_itself => self.fetch(command, &segment, handle).await?,
                (_, _) => false,
            };
            if !fetched {
                if !was_interrupted && left_untouched(&output) {
                    self.erase_markers(&Marker::OF_REWIND).await?;
                }
                return Ok(Err(failure(&output)));
            }
        }
    }

    async fn run_once(
        &self,
        from: &UpstreamMember,
        credentials: &Credentials,
        restores_itself: bool,
        handle: &JobHandle,
    ) -> Result<Output, PgError> {
        let config = self.config();
        let mut dsn = dsn::to_server(&from.host, from.port, credentials);
        dsn.set("dbname", &config.database);
        dsn.set("target_session_attrs", "read-write");
        let major = self.tools().major();
        tracing::info!("running pg_rewind from {}", dsn.redacted().text(major));
        let dsn = dsn.text(major);
        let mut command = child::command(&self.tools().path(Tool::PgRewind));
        command.env("PGOPTIONS", crate::session_settings::options(major, 0));
        let lines = pgpass::lines(&pgpass::Server { host: &from.host, port: from.port }, credentials);
        let program = self.tools().file_name(Tool::Postgres).to_owned();
        let prepared = self.files(move |config| {
            Ok((pgpass::write(&config.pgpass, &lines)?, pid_file::stale_pid(&config.data_dir, &program)))
        });
        let (has_password, stale_pid) = prepared.await?;
        pgpass::pass_to(&mut command, has_password.then_some(config.pgpass.as_path()));
        // pg_rewind may run a single-user server for crash recovery.
        command.envs(stale_pid.map(|pid| ("PG_GRANDPARENT_PID", pid.to_string())));
        command.arg("-D").arg(&config.data_dir).args(["--source-server", &dsn, "--progress"]);
        if restores_itself {
            command.arg("--restore-target-wal");
            command.args(self.config_file_option().map(|path| format!("--config-file={}", path.display())));
        }
        let user = options(&config.rewind_options, Program::Rewind);
        user.errors.iter().for_each(|error| tracing::error!("{error}"));
        command.args(user.args);
        let started = |group| self.0.markers.record_process_group(Marker::Rewind, group);
        let flushing = writeback::beside(&command, &self.0.files.disk.writeback, self.data_dir(), Vec::new());
        tokio::select! {
            output = self.0.waits.run_tool_collecting(command, &handle.cancel, started) => output,
            never = flushing => match never {},
        }
    }

    /// Whether `--restore-target-wal` works: always from PostgreSQL 15, and before that only with the configuration
    /// inside the data directory.
    fn can_restore_target_wal(&self) -> bool {
        let config = self.config();
        let major = self.major();
        major >= PgMajor::of(15) || (major >= PgMajor::of(13) && config.config_dir.starts_with(&config.data_dir))
    }

    fn config_file_option(&self) -> Option<PathBuf> {
        let config = self.config();
        let outside = !config.config_dir.starts_with(&config.data_dir);
        (outside && self.major() >= PgMajor::of(15)).then(|| conf_path(&config))
    }

    /// Restores a segment that pg_rewind needs from the archive. Returns whether that succeeded.
    async fn fetch(&self, restore_command: &str, segment: &str, handle: &JobHandle) -> Result<bool, PgError> {
        let path = Path::new("pg_wal").join(segment);
        let line = wal::expand(restore_command, &path.to_string_lossy(), segment);
        tracing::info!("Trying to fetch the missing wal: {}", pasteable::mask(&line));
        let command = child::shell_in(&self.data_dir(), &line);
        match child::run(command, &handle.cancel).await {
            Ok(0) => self.files(move |config| Ok(config.data_dir.join(path).exists())).await,
            Err(ChildError::Cancelled) => Err(PgError::Cancelled),
            Ok(_) | Err(_) => {
                tracing::info!("Failed to fetch WAL segment {segment} required for pg_rewind");
                Ok(false)
            }
        }
    }
}

/// The source's timelines, each with its start position, newest first.
fn marker_lines(history: &Lineage) -> Vec<String> {
    let later = history.spans().rev().filter_map(|span| Some(format!("{} {}", span.timeline, span.fork?.lsn)));
    later.chain([Timeline::FIRST.to_string()]).collect()
}

/// Covers the connection, the queries, and a checkpoint that may have much to write.
const SOURCE_CHECK_TIMEOUT: Duration = Duration::from_secs(300);

/// Quotes pg_rewind's first error, which is the cause. Before PostgreSQL 15 its level may be `fatal`.
fn failure(output: &Output) -> PgError {
    let lines = || output.stderr.lines().chain(output.stdout.lines());
    let error = lines().find(|line| line.contains(": error: ") || line.contains(": fatal: "));
    let detail = pasteable::mask(error.or_else(|| lines().next()).unwrap_or("it printed nothing").trim());
    PgError::Exited { tool: "pg_rewind".to_owned(), code: output.code.to_string(), detail }
}

/// Whether pg_rewind failed while connecting, while comparing the histories, or because it could not read all of the
/// WAL. Then the directory is intact, even if pg_rewind's crash recovery has changed files.
fn left_untouched(output: &Output) -> bool {
    let printed = |text: &str| output.stderr.contains(text) || output.stdout.contains(text);
    let wal_missing = wal::missing_segment(&output.stderr).or_else(|| wal::missing_segment(&output.stdout)).is_some();
    !printed("rewinding from last common checkpoint") || wal_missing
}

/// A rewind that fills the disk leaves the data directory unusable, so none is begun on a full one.
fn lack_of_space(data_dir: &Path) -> Option<String> {
    [data_dir.to_owned(), data_dir.join("pg_wal")].iter().find_map(|directory| {
        let free = storage::free_bytes(directory).map(|bytes| bytes >> 20).filter(|free| *free < MIN_FREE_MB)?;
        Some(format!(
            "{} has {free} MB free; free at least {MIN_FREE_MB} MB; or, to discard the commits that only it has, reinitialize this member",
            directory.display()
        ))
    })
}

fn source(upstream: &Upstream) -> Option<UpstreamMember> {
    match upstream {
        Upstream::None => None,
        Upstream::Member(member) => Some(member.clone()),
        Upstream::Remote(remote) => Some(UpstreamMember {
            name: remote.name(),
            host: remote.host.clone()?,
            port: remote.port.unwrap_or(POSTGRES_PORT),
        }),
    }
}
