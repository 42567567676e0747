//! Probes the data directory, the postmaster and the running server within a timeout.
//!
//! A timeout is a result too: a hung server is reported as not responding, and a hung volume as an overdue read.

use std::time::Duration;

use tamada_model::{
    BootstrapMethod, DataDir, DataDirInfo, Lineage, Live, MethodStatus, PendingNames, PostgresFacts, Probe, Process,
    RecoveryStatus, State, Timeline, TimelineFingerprint, UpgradeStage,
};
use tamada_os::clock::{Deadline, mono};
use tamada_pg_client::ClientError;

use crate::configure::converge;
use crate::inspect::data_dir::{self, Contents, Files};
use crate::inspect::{control, history, monitor, timeline_fingerprint};
use crate::process::pid_file::Status;
use crate::process::postmaster::Postmaster;
use crate::state::LifecycleState;
use crate::{PgError, Postgres, bootstrap_record, wal};

const TIMED_OUT: &str = "timed out";

/// What a scan finds in a data directory that is not empty.
pub(crate) type Scan = (Contents, Option<BootstrapMethod>);

/// What one probe leaves for the next.
#[derive(Default)]
pub(crate) struct LastProbe {
    /// The error of the monitoring query; it is logged when it changes.
    query_error: Option<String>,
    /// Whether a failure of that query was logged as an error, so that its end is logged too.
    query_failure_logged: bool,
}

/// The input of a probe.
#[derive(Clone, Copy, Debug)]
pub struct ProbeOptions {
    /// The leader's timeline. A standby's timeline is queried again if the cached one differs, or if there is no
    /// leader.
    pub leader_timeline: Option<Timeline>,
    pub timeout: Duration,
}

impl Postgres {
    /// The current facts, as far as they can be collected in time.
    pub async fn probe(&self, options: ProbeOptions) -> PostgresFacts {
        let timeout = self.probe_timeout(options.timeout);
        let deadline = Deadline::after(timeout);
        // The disk gets at most half of the time, so that a hung volume leaves some for the server.
        let (scan, fingerprint) = self.scan(timeout / 2).await;
        let upgrade = self.upgrade().seen.get();
        // After a scan that did not end, no other read is waited for.
        let disk_deadline = if fingerprint.is_some() { deadline } else { Deadline::after(Duration::ZERO) };
        let needs_post_bootstrap = matches!(&scan, Ok(Some((contents, _))) if contents.needs_post_bootstrap);
        let (data, process, status) = match scan {
            Ok(Some((contents, method))) => self.probe_existing_data(contents, method, disk_deadline).await,
            Ok(None) => {
                self.forget_data();
                (DataDir::Empty, self.known_process(), Status::Unknown)
            }
            Err(why) => (DataDir::Unreadable(why), self.known_process(), Status::Unknown),
        };
        let queried_at = mono();
        let answers = self.query_server(status, options.leader_timeline, deadline).await;
        self.update_start_state(&answers).await;
        if let (Some(fingerprint), DataDir::DataDirInfo(_)) = (fingerprint, &data) {
            self.0.configurator.converge_if_needed(fingerprint);
        }
        let data = self.with_fingerprint(data, &answers, disk_deadline).await;
        let can_rewind = self.0.wal.can_rewind(deadline).await;
        let standstill = self.0.histories.standstill(&answers);
        self.0.histories.follow_missing_wal(&answers);
        self.end_abandoned_receiver(&answers);
        self.end_outdated_receiver(&answers, options.leader_timeline);
        let former_name = self.0.standbys.former_name();
        let primary = answers.live().filter(|live| live.is_primary());
        let mut overdue = self.0.stalls.overdue(primary.map(Live::wal_position));
        self.0.stalls.start_stall_checks(primary);
        let logged_in_at = self.0.stalls.check_service(&answers, !process.is_running(), &mut overdue).await;
        if primary.is_some() && deadline.limit(self.0.standbys.shut_out_diverged_standbys()).await.is_none() {
            tracing::warn!("disconnecting diverged standbys after a promotion timed out, will retry");
        }
        if needs_post_bootstrap && primary.is_some() {
            self.resume_post_bootstrap();
        }
        if let (Some(live), DataDir::DataDirInfo(present)) = (answers.live(), &data)
            && !present.unfinished_restore
        {
            self.converge_restored_roles(live, options.leader_timeline);
        }
        self.0.startup.watch_startup_process(&answers);
        self.0.archiver.archive_kept_wal_in_background(&answers);
        self.0.archiver.search_padding_in_background(&answers);
        let waits = self.0.waits.update(&answers);
        let outdated_binary = self.0.process.outdated_binary();
        let LifecycleState { role, state, callback_called, .. } = self.0.lifecycle.get();
        let (pending_restart, pending) = self.0.configurator.pending();
        let (refused_slots, copied_slots) = self
            .0
            .server
            .with(|server| (server.slot_copies.refused.clone(), server.slot_copies.proofs.found().cloned()));
        PostgresFacts {
            observed_at: mono(),
            queried_at,
            data,
            process,
            probe: answers,
            overdue,
            logged_in_at,
            logins_fail: self.0.stalls.logins_fail(),
            databases: self.0.stalls.database_logins(),
            state,
            role,
            pending_restart: pending_restart.into_iter().chain(outdated_binary).collect(),
            pending_configuration: pending.into_iter().chain(refused_slots).collect(),
            waits,
            callback_called,
            can_rewind,
            standstill,
            discarded: self.0.data.with(|data| data.discarded),
            copied_slots,
            former_name,
            upgrade,
            equivalence: self.0.surveyor.equivalence(),
            stopped_recovery: self.0.lifecycle.bootstrap.with(|bootstrap| bootstrap.stopped_recovery.clone()),
        }
    }

    /// A server that has made no progress for a while gets a quarter of the time. Otherwise each HA cycle would take
    /// the whole timeout, and leave too little of a short lease to renew it and to ask the other members.
    fn probe_timeout(&self, timeout: Duration) -> Duration {
        let is_stalled = self.0.stalls.overdue(None).iter().any(|check| check.waited >= timeout * 2);
        if is_stalled && self.postmaster().is_some() { timeout / 4 } else { timeout }
    }

    /// The data directory (`None` if it is empty), and the fingerprint of the configuration files if the disk answered
    /// in time.
    ///
    /// While a server runs, a scan that is only slow is replaced by the last one. An unreadable data directory stops a
    /// primary at once, which a busy disk must not cause.
    async fn scan(&self, timeout: Duration) -> (Result<Option<Scan>, String>, Option<u64>) {
        let (config, markers) = (self.config(), self.0.markers.clone());
        let watched = self.0.conf.with(|conf| conf.schedule.watched());
        let upgrade = self.upgrade().seen.clone();
        let read = self.0.stalls.timed_scan(&self.data_dir(), move || {
            upgrade.refresh(&config.data_dir);
            let files = data_dir::scan(&config.data_dir, &markers);
            let tablespaces = crate::storage::locations::linked(&config.data_dir);
            (files, bootstrap_record::method(&config), tablespaces, converge::fingerprint(&watched))
        });
        match self.0.files.disk.probes.run(timeout, read).await {
            Ok((Files::Present(contents), method, tablespaces, fingerprint)) => {
                self.record_tablespaces(tablespaces);
                let scan = (*contents, method);
                self.0.data.with(|data| data.scan = Some(scan.clone()));
                (Ok(Some(scan)), Some(fingerprint))
            }
            Ok((Files::Empty, .., fingerprint)) => (Ok(None), Some(fingerprint)),
            Ok((Files::Unreadable(why), .., fingerprint)) => (Err(why), Some(fingerprint)),
            Err(error) => {
                let last = self.0.data.with(|data| data.scan.clone()).zip(self.postmaster());
                let last = last.filter(|((contents, _), postmaster)| contents.may_describe(postmaster.pid));
                (last.map(|(scan, _)| Some(scan)).ok_or(error.to_string()), None)
            }
        }
    }

    async fn probe_existing_data(
        &self,
        contents: Contents,
        bootstrap_method: Option<BootstrapMethod>,
        deadline: Deadline,
    ) -> (DataDir, Process, Status) {
        self.set_data_major(contents.major);
        let postmaster = self.0.process.track_postmaster(contents.pid_file.as_ref());
        let fresh = postmaster.is_none();
        // These stages rename `pg_control`.
        let is_in_flux =
            self.upgrade().seen.is_at(UpgradeStage::Building) || self.upgrade().seen.is_at(UpgradeStage::Exchanging);
        if !is_in_flux && (fresh || self.0.data.with(|data| data.control.is_none())) {
            self.0.wal.refresh_control(deadline).await;
        } else if !is_in_flux {
            self.0.wal.try_changed_program(deadline).await;
        }
        // After a crash, the file describes the previous postmaster until the new one replaces it.
        let pid_file = contents.pid_file.as_ref().filter(|file| postmaster.is_some_and(|known| known.pid == file.pid));
        let status = pid_file.map_or(Status::Unknown, |file| file.status);
        let (newest_timeline, is_newest_archived) = self.newest_in_files(deadline).await;
        let restores = self.config().bootstrap.method.as_ref().is_some_and(|(_, it)| crate::job::is_built_in(it));
        let (system_id, control) = self.0.data.with(|data| (data.system_id, data.control.clone()));
        // If another member has restored the cluster meanwhile, this data is replaced: the repository has all of it.
        let was_interrupted = restores
            && self.0.lifecycle.with(|lifecycle| lifecycle.adopted_unfinished_bootstrap)
            && bootstrap_method.as_ref().is_some_and(|method| method.status == MethodStatus::Unfinished);
        let present = DataDirInfo {
            major: contents.major,
            system_id,
            control,
            control_error: self.0.data.with(|data| data.control_error.clone()),
            backup_label: contents.backup_label,
            recovery_configured: contents.recovery_configured,
            unfinished_rewind: contents.unfinished_rewind,
            rewind_shows_no_write: contents.unfinished_rewind && contents.rewind_shows_no_write,
            unfinished_restore: contents.unfinished_restore || was_interrupted,
            replaced: contents.replaced,
            bootstrap_method,
            newest_timeline,
            is_newest_archived,
            history: Vec::new(),
            fingerprint: None,
            received_fingerprint: None,
        };
        (DataDir::DataDirInfo(Box::new(present)), self.known_process(), status)
    }

    /// The newest timeline with a history file, and whether that file is in an archive of the operator's own.
    async fn newest_in_files(&self, deadline: Deadline) -> (Option<Timeline>, bool) {
        let (Some(from), config) = (self.0.data.with(|data| data.timeline()), self.config()) else {
            return (None, false);
        };
        let read = move || {
            let newest = history::newest(&config.data_dir, from);
            (Some(newest), config.pgbackrest.is_none() && wal::is_done(&config.data_dir, &history::file_name(newest)))
        };
        self.0.files.disk.probes.run(deadline.left() / 2, read).await.unwrap_or_default()
    }

    /// Adds the timeline's history and fingerprint. The fingerprint is cached once it has been found.
    async fn with_fingerprint(&self, mut data: DataDir, answers: &Probe, deadline: Deadline) -> DataDir {
        let timeline = answers.live().and_then(|live| match &live.recovery {
            RecoveryStatus::Primary { timeline, .. } => Some(*timeline),
            RecoveryStatus::Standby(standby) => standby.timeline,
        });
        let (DataDir::DataDirInfo(present), Some(timeline)) = (&mut data, timeline) else { return data };
        // Peers conclude from this that the position is not on a later timeline, so it must be read after the position.
        if present.newest_timeline.is_some() && answers.live().is_some_and(Live::has_unreplayed_wal) {
            (present.newest_timeline, present.is_newest_archived) = self.newest_in_files(deadline).await;
        }
        let known = self.0.server.with(|server| server.fingerprint).filter(|origin| origin.timeline == timeline);
        present.fingerprint = match (known, present.control.as_ref().and_then(control::segment_size)) {
            (None, Some(segment_size)) if timeline != Timeline::FIRST => {
                let config = self.config();
                let find = move || timeline_fingerprint::find_and_save(&config, timeline, segment_size);
                self.0.files.disk.probes.run(deadline.left() / 2, find).await.ok().flatten()
            }
            (known, _) => known,
        };
        self.0.server.with(|server| server.fingerprint = present.fingerprint);
        present.history =
            self.history(timeline, deadline).await.map(|own| own.switch_points().to_vec()).unwrap_or_default();
        if let Some(newest) = present.newest_timeline.filter(|newest| *newest > timeline) {
            present.received_fingerprint = self.received_fingerprint(timeline, newest, deadline).await;
        }
        data
    }

    /// The history of `timeline`, cached after the first read.
    async fn history(&self, timeline: Timeline, deadline: Deadline) -> Option<Lineage> {
        let known = self.0.server.with(|server| server.history.clone()).filter(|known| known.timeline() == timeline);
        if timeline == Timeline::FIRST || known.is_some() {
            return known;
        }
        let data_dir = self.data_dir();
        let read = move || history::lineage(&data_dir, timeline);
        let found = self.0.files.disk.probes.run(deadline.left() / 2, read).await.ok().flatten();
        self.0.server.with(|server| server.history = found.clone());
        found
    }

    /// The fingerprint of the newest received timeline that has one. The very newest may exist only as a history file.
    async fn received_fingerprint(
        &self,
        replayed: Timeline,
        newest: Timeline,
        deadline: Deadline,
    ) -> Option<TimelineFingerprint> {
        let segment_size = self.0.wal.segment_size()?;
        let data_dir = self.data_dir();
        let later = replayed.successors(newest).rev();
        let known =
            move || later.into_iter().find_map(|later| timeline_fingerprint::find(&data_dir, later, segment_size));
        self.0.files.disk.probes.run(deadline.left() / 2, known).await.ok().flatten()
    }

    fn known_process(&self) -> Process {
        match self.postmaster() {
            Some(postmaster) => Process::Running { pid: postmaster.pid as u32, started: postmaster.started },
            None => Process::Absent,
        }
    }

    async fn query_server(&self, status: Status, leader: Option<Timeline>, deadline: Deadline) -> Probe {
        let Some(postmaster) = self.postmaster() else { return Probe::Skipped };
        match self.state() {
            State::Stopping => return Probe::Skipped,
            // The pid file shows that the server is starting; a connection would only add an error to its log.
            State::Starting | State::BootstrapStarting | State::Restarting
                if matches!(status, Status::Starting | Status::Standby | Status::Unknown) =>
            {
                return Probe::Rejecting;
            }
            State::InitDb
            | State::InitDbFailed
            | State::CustomBootstrap
            | State::CustomBootstrapFailed
            | State::CreatingReplica
            | State::Running
            | State::Starting
            | State::BootstrapStarting
            | State::StartFailed
            | State::Restarting
            | State::RestartFailed
            | State::Stopped
            | State::StopFailed
            | State::Crashed => {}
        }
        let result = deadline.limit(self.query_with_retry(&postmaster)).await;
        let (mut answers, error) = match result {
            Some(Ok(live)) => (Probe::Live(Box::new(live)), None),
            Some(Err(error @ PgError::Rejecting { .. })) => (Probe::Rejecting, Some(error.with_causes())),
            Some(Err(error)) => (Probe::Failed { error: error.with_causes() }, Some(error.with_causes())),
            None => (Probe::Failed { error: TIMED_OUT.to_owned() }, Some(TIMED_OUT.to_owned())),
        };
        self.log_query_error(error, &answers);
        if let Probe::Live(live) = &mut answers
            && let RecoveryStatus::Standby(standby) = &mut live.recovery
        {
            if standby.replay_conflict.is_some() {
                deadline.limit(self.0.startup.terminate_waiting_logins()).await;
            }
            // A hung postmaster accepts no new connections, while the kept one still responds.
            let result = deadline.limit(self.standby_timeline(leader)).await;
            standby.timeline = result.unwrap_or_else(|| self.0.server.with(|server| server.timeline));
            standby.torn_record_end = deadline.limit(self.0.wal.torn_record_end(standby)).await.flatten();
            standby.stuck = self.0.histories.check_catch_up(standby, mono());
            self.0.server.with(|server| server.slot_copies.proofs.observe(live, mono()));
        }
        answers
    }

    /// Tries the monitoring query twice, because the kept connection may have been closed since the last probe.
    async fn query_with_retry(&self, postmaster: &Postmaster) -> Result<Live, PgError> {
        match self.query_once(postmaster).await {
            Err(PgError::Unreachable { .. } | PgError::TimedOut(_)) => self.query_once(postmaster).await,
            other => other,
        }
    }

    /// Logs why the monitoring query fails, whatever the HA cycle decides: once for each new error, and when it ends.
    fn log_query_error(&self, error: Option<String>, answers: &Probe) {
        let previous = self.0.last_probe.with(|last| std::mem::replace(&mut last.query_error, error.clone()));
        match error {
            _ if error == previous => {}
            None if self.0.last_probe.with(|last| std::mem::take(&mut last.query_failure_logged)) => {
                tracing::info!("the agent can now query PostgreSQL");
            }
            None => {}
            // A server that is starting or stopping is not an error.
            Some(error) if *answers == Probe::Rejecting => tracing::info!("{error}"),
            Some(error) => {
                self.0.last_probe.with(|last| last.query_failure_logged = true);
                tracing::error!("the agent cannot query PostgreSQL: {error}");
            }
        }
    }

    pub(crate) async fn query_once(&self, postmaster: &Postmaster) -> Result<Live, PgError> {
        let mut turn = self.0.connector.heartbeat(postmaster.pid).await?;
        let client = turn.client();
        // Read this before the query: a writer that finishes during the query may have changed what it returned.
        let is_changing = self.0.configurator.is_changing_sync_names();
        let mut live = monitor::query(client).await?;
        self.0.configurator.resolve_aliases(&mut live.synchronous.names);
        live.synchronous.pending = match is_changing {
            true => PendingNames::BeingWritten,
            false => self.0.standbys.pending_sync_names(&live),
        };
        self.0.inspector.find_slots_without_wal(client, postmaster.pid, &live).await?;
        self.0.slots.observe_slots(&mut live).await;
        self.adopt_promotion(client, &live).await?;
        for (pid, name) in self.0.standbys.senders_left_behind(&live) {
            tracing::info!("terminating walsender {pid}, which holds the slot of {name} for its former address");
            match client.query(&format!("SELECT pg_catalog.pg_terminate_backend({pid})")).await {
                Ok(_) | Err(ClientError::Refused { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        drop(turn);
        if let RecoveryStatus::Standby(standby) = &mut live.recovery {
            self.0.wal.check_local_wal(standby, mono()).await;
        }
        self.0.standbys.mark_senders(&mut live);
        self.0.server.with(|server| {
            server.version = Some(live.server_version);
            server.slots = Some(live.slots.clone());
            server.receiver = live.standby().and_then(|standby| standby.receiver.clone());
        });
        self.0.standbys.watch_replication(&live);
        Ok(live)
    }

    /// The standby's timeline. The cached one is used only while it equals the leader's and the one being streamed (a
    /// standby leader may return to the timeline of its source). Otherwise it is checked again.
    ///
    /// Patroni keeps the cached one while there is no leader, which can lose commits: a is promoted, writes and fails,
    /// and b receives it all while its agent cannot read the DCS. b then reports the old timeline, so c ignores b's
    /// position and is promoted without a's commits.
    pub(crate) async fn standby_timeline(&self, leader: Option<Timeline>) -> Option<Timeline> {
        let (cached, streams) = self.0.server.with(|server| {
            (server.timeline, server.receiver.as_ref().is_some_and(|receiver| receiver.timeline == leader))
        });
        if cached.is_some() && cached == leader && streams {
            return cached;
        }
        if let Err(error) = self.0.wal.replayed_timeline().await {
            tracing::warn!("cannot query the timeline of the local standby: {}", error.with_causes());
        }
        self.0.server.with(|server| server.timeline)
    }

    /// Updates the state when a start that outlasted its job, or an operator's, has succeeded or failed.
    async fn update_start_state(&self, answers: &Probe) {
        if self.is_busy() {
            // The running job sets the state itself.
            return;
        }
        let starting = self.state().is_starting();
        let was_down = matches!(self.state(), State::Stopped | State::StartFailed | State::RestartFailed);
        match answers {
            Probe::Live(_) if starting => self.on_started().await,
            // Without a postmaster, the answer is older than the stop.
            Probe::Live(_) if was_down && self.postmaster().is_some() => self.set_state(State::Running),
            Probe::Skipped if starting => self.set_state(State::StartFailed),
            Probe::Rejecting if self.state() == State::Running => self.set_state(State::Starting),
            Probe::Live(_) | Probe::Skipped | Probe::Rejecting | Probe::Failed { .. } => {}
        }
    }
}
