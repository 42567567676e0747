//! The life cycle of a server: start, promotion, crash and shutdown, in PostgreSQL's order.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tamada_model::{ControlState, Lsn, ShutdownPosition};

use super::job::ServerEvent;
use super::node::{Control, Files, Phase, Receiving, Recovery, Server, Signal};
use super::{Net, PgEvent, PgModel, StepKind, SyncNames};
use crate::Host;
use crate::wal::{BranchId, CHECKPOINT, RecordKind};

/// Why `pg_ctl promote` was refused.
pub(super) type Refused = &'static str;

impl PgModel {
    /// Launches a postmaster. The data directory determines whether it is a primary or a standby.
    pub(super) fn launch(&mut self, host: Host) {
        let wrong_timeline = self.drop_wal_of_other_timelines(host);
        let fails = self.start_will_fail(host);
        self.next_pid += 1;
        let (pid, launched) = (self.next_pid, self.now);
        let own_end = self.node(host).point().map(|(branch, end)| (self.wal.timeline(branch), end));
        let node = self.node_mut(host);
        node.incarnation += 1;
        node.supervisor.timeline.set(None);
        node.supervisor.copies = Default::default();
        let Some(files) = node.files_mut() else { return };
        let dirty = !files.control.is_clean();
        let signal = files.standby_signal;
        files.backup_label = false;
        files.control.state = match (signal, dirty) {
            (true, _) => ControlState::InArchiveRecovery,
            (false, true) => ControlState::InCrashRecovery,
            (false, false) => ControlState::StartingUp,
        };
        if signal {
            // A primary's data is consistent only at the end of its WAL. From now on the data is a standby's.
            files.control.min_recovery = files.control.min_recovery.or(own_end);
        }
        files.slots.values_mut().for_each(|slot| slot.active = false);
        let recovery = signal.then(|| Recovery { wrong_timeline, ..Recovery::new(files) });
        // All processes start with the value in the file. On a standby the agent has cleared it.
        if signal {
            node.supervisor.sync_names = Some(SyncNames::Nobody);
        }
        let written = node.sync_unread.take().unwrap_or_else(|| node.sync.clone());
        node.sync = node.supervisor.wanted_sync_names().unwrap_or(written);
        node.commits_wait = node.sync != SyncNames::Nobody;
        node.sync_reloads_done = node.sync_reloads;
        node.server = Some(Server {
            pid,
            launched,
            phase: Phase::Starting,
            recovery,
            pending: VecDeque::new(),
            stale_walsenders: BTreeMap::new(),
            kill_pending: false,
            pending_signal: None,
        });
        let incarnation = node.incarnation;
        let delay = self.startup_time(host, dirty);
        self.schedule_in(
            host,
            delay,
            if fails { StepKind::StartFails(incarnation) } else { StepKind::Ready(incarnation) },
        );
    }

    /// A standby reads the WAL of the timelines that lead to its newest history file. Its WAL on other branches is
    /// dropped if the archive has the right WAL. Otherwise PostgreSQL takes that WAL for the target timeline's, and
    /// this function returns that timeline.
    fn drop_wal_of_other_timelines(&mut self, host: Host) -> Option<BranchId> {
        let files = self.node(host).files().filter(|files| files.standby_signal)?;
        let control = &files.control;
        let replayed = control.min_recovery.unwrap_or((control.checkpoint_timeline, control.checkpoint));
        let recovery_target = self.recovery_target(files, replayed.0, replayed.1);
        let end = self.wal.fork(files.end, (recovery_target, self.wal.branch(recovery_target).end));
        let has_other_timeline_wal =
            self.wal.limit(recovery_target, files.end).is_none() && end.1 >= replayed.1 && end != files.end;
        if has_other_timeline_wal && self.restores(host) {
            self.flushed(host, end);
            return None;
        }
        has_other_timeline_wal.then_some(recovery_target)
    }

    fn start_will_fail(&mut self, host: Host) -> bool {
        let faults = &mut self.node_mut(host).faults;
        let fails = faults.disk_full || faults.starts_fail > 0;
        faults.starts_fail = faults.starts_fail.saturating_sub(1);
        fails
    }

    /// A start takes longer after a crash.
    pub(super) fn startup_time(&mut self, host: Host, dirty: bool) -> Duration {
        let clean = self.duration_of(host, 200, 2000);
        let again = if dirty { self.duration_of(host, 50, 1500) } else { Duration::ZERO };
        clean + again
    }

    /// The server has finished its startup recovery and accepts connections.
    pub(super) fn ready(&mut self, host: Host, net: &mut dyn Net) {
        let Some(server) = &mut self.node_mut(host).server else { return };
        if server.phase != Phase::Starting {
            return;
        }
        server.phase = Phase::Running;
        let recovery = server.recovery.as_ref().map(|recovery| recovery.promote);
        self.recycle_later(host);
        match recovery {
            Some(promote) => self.standby_is_ready(host, promote),
            None => self.primary_is_ready(host, net),
        }
        self.on_server_event(host, ServerEvent::Ready);
        self.settle(host);
    }

    fn standby_is_ready(&mut self, host: Host, promote: bool) {
        if promote {
            return self.begin_promotion(host);
        }
        let delay = self.duration_of(host, 10, 3000);
        let node = self.node_mut(host);
        let incarnation = node.incarnation;
        match node.recovery_mut().filter(|recovery| recovery.replaying_local_wal) {
            Some(recovery) => {
                recovery.replaying = true;
                self.schedule_in(host, delay, StepKind::Replay(incarnation));
            }
            None => self.schedule_connect(host, Duration::ZERO),
        }
    }

    fn primary_is_ready(&mut self, host: Host, net: &mut dyn Net) {
        let Some(files) = self.node(host).files() else { return };
        if files.control.state == ControlState::InCrashRecovery {
            self.write_checkpoint(host, RecordKind::ShutdownCheckpoint, ControlState::InProduction);
        } else if let Some(files) = self.node_mut(host).files_mut() {
            files.control.state = ControlState::InProduction;
        }
        self.emit(PgEvent::Writable { host });
        self.vacuum_later(host);
        self.send_to_standbys(host, net);
    }

    /// Appends a checkpoint record and updates pg_control.
    fn write_checkpoint(&mut self, host: Host, kind: RecordKind, state: ControlState) {
        let Some(at) = self.node(host).point() else { return };
        let end = self.wal.append(at, kind, self.now);
        let timeline = self.wal.timeline(end.0);
        if let Some(files) = self.node_mut(host).files_mut() {
            files.end = end;
            files.control = Control {
                state,
                checkpoint: Lsn::new(end.1.bytes() - CHECKPOINT),
                checkpoint_timeline: timeline,
                checkpoint_end: (state == ControlState::ShutDown).then_some(end.1),
                min_recovery: None,
            };
        }
    }

    pub(super) fn checkpoint_online(&mut self, host: Host, net: &mut dyn Net) {
        if !self.node(host).is_writable() {
            return;
        }
        if self.node(host).faults.disk_full {
            return self.die(host);
        }
        self.write_checkpoint(host, RecordKind::OnlineCheckpoint, ControlState::InProduction);
        self.send_to_standbys(host, net);
    }

    /// Whether pg_control shows the current timeline. Until it does, pg_rewind cannot use this server as its source.
    pub(super) fn has_checkpoint(&self, host: Host) -> bool {
        self.node(host).files().is_some_and(|files| {
            files.control.checkpoint_timeline == self.wal.timeline(files.end.0) && self.node(host).is_writable()
        })
    }

    pub(super) fn ask_for_checkpoint(&mut self, host: Host) {
        self.schedule_for_server(host, 20, 400, StepKind::CheckpointAsked);
    }

    pub(super) fn checkpoint_asked(&mut self, host: Host, incarnation: super::Incarnation, net: &mut dyn Net) {
        if self.is_alive(host, incarnation) && !self.has_checkpoint(host) {
            self.checkpoint_online(host, net);
        }
        let done = self.is_alive(host, incarnation) && self.has_checkpoint(host);
        self.emit(PgEvent::Checkpointed { host, done });
    }

    // Promotion.

    /// `pg_ctl promote`, which any server in recovery accepts.
    pub(super) fn pg_ctl_promote(&mut self, host: Host) -> Result<(), Refused> {
        let Some(server) = &mut self.node_mut(host).server else { return Err("pg_ctl: PID file does not exist") };
        let Some(recovery) = &mut server.recovery else {
            return Err("pg_ctl: cannot promote server; server is not in standby mode");
        };
        recovery.promote = true;
        if server.phase == Phase::Running && !self.node(host).faults.is_stalled() {
            self.begin_promotion(host);
        }
        Ok(())
    }

    /// Stops the WAL receiver. The received WAL is replayed before the promotion completes.
    pub(super) fn begin_promotion(&mut self, host: Host) {
        self.disconnect(host);
        let now = self.now;
        let node = self.node_mut(host);
        let (incarnation, lag) = (node.incarnation, node.faults.replay_lag);
        let Some(server) = &mut node.server else { return };
        server.phase = Phase::Promoting;
        if std::mem::take(&mut node.faults.promotion_hangs) {
            node.hung_promotion = Some((incarnation, now));
            return;
        }
        let end = node.point().map(|(_, end)| end);
        let behind = node.recovery().is_some_and(|recovery| Some(recovery.replayed) != end);
        let delay =
            self.duration_of(host, 20, 500) + if behind { lag.min(MAX_PROMOTION_REPLAY) } else { Duration::ZERO };
        self.schedule_in(host, delay, StepKind::Promoted(incarnation));
    }

    pub(super) fn promoted(&mut self, host: Host, net: &mut dyn Net) {
        let node = self.node(host);
        let (Some(server), Some(files)) = (&node.server, node.files()) else { return };
        if server.phase != Phase::Promoting {
            return;
        }
        let from = files.end;
        let timeline = self.wal.timeline(files.newest).max(files.highest_timeline_used).next();
        let at = self.wal.promote(from, timeline, self.now);
        let end = self.wal.append(at, RecordKind::EndOfRecovery, self.now);
        let node = self.node_mut(host);
        if let Some(server) = &mut node.server {
            server.phase = Phase::Running;
            server.recovery = None;
        }
        if let Some(files) = node.files_mut() {
            files.end = end;
            files.newest = end.0;
            files.standby_signal = false;
            files.control.state = ControlState::InProduction;
            files.control.min_recovery = Some((timeline, end.1));
        }
        self.emit(PgEvent::Promoted { host, branch: end.0 });
        self.emit(PgEvent::Writable { host });
        self.schedule_for_server(host, 1000, 30_000, StepKind::Checkpoint);
        self.vacuum_later(host);
        // Cascading standbys are disconnected at the end of the timeline, and reconnect for the next one.
        for standby in self.standbys(host).filter(|_| self.config.follows_promotion_at_once).collect::<Vec<_>>() {
            if let Some(recovery) = self.node_mut(standby).recovery_mut() {
                recovery.tried = None;
            }
        }
        self.close_standbys(host);
        self.send_to_standbys(host, net);
        self.on_server_event(host, ServerEvent::Writable);
    }

    // Shutdown.

    /// SIGINT: disconnects clients, writes the shutdown checkpoint, sends the remaining WAL, and archives it, in this
    /// order.
    pub(super) fn stop_fast(&mut self, host: Host) {
        let stalled = self.node(host).faults.is_stalled();
        let incarnation = self.node(host).incarnation;
        let Some(server) = &mut self.node_mut(host).server else { return };
        if stalled {
            server.pending_signal.get_or_insert(Signal::Int);
            return;
        }
        match server.phase {
            Phase::Starting => self.quit(host),
            Phase::Running | Phase::Promoting => {
                server.phase = Phase::ShuttingDown;
                let standby = server.recovery.is_some();
                if let Some(files) = self.node_mut(host).files_mut().filter(|_| !standby) {
                    files.control.state = ControlState::ShuttingDown;
                }
                self.fail_pending(host);
                self.disconnect(host);
                let delay = self.duration_of(host, 100, 1000);
                let delay = self.node(host).faults.stop_takes.unwrap_or(delay);
                self.schedule_in(host, delay, StepKind::ShutDown(incarnation));
            }
            Phase::ShuttingDown | Phase::Sending | Phase::Archiving | Phase::Quitting => {}
        }
    }

    /// SIGQUIT: all processes exit without a checkpoint.
    pub(super) fn quit(&mut self, host: Host) {
        let stalled = self.node(host).faults.is_stalled();
        let Some(server) = &mut self.node_mut(host).server else { return };
        if stalled {
            server.pending_signal = Some(Signal::Quit);
            return;
        }
        if server.phase == Phase::Quitting {
            return;
        }
        server.phase = Phase::Quitting;
        self.fail_pending(host);
        self.disconnect(host);
        self.schedule_for_server(host, 2, 20, StepKind::Exited);
    }

    /// SIGKILL to all processes. It takes effect at once, unless they wait for a hung disk.
    pub(super) fn kill(&mut self, host: Host) {
        if self.node(host).faults.hung {
            if let Some(server) = &mut self.node_mut(host).server {
                server.kill_pending = true;
            }
            return;
        }
        self.die(host);
    }

    /// Writes the shutdown checkpoint. From now on pg_control says "shut down", and no more WAL is written.
    pub(super) fn shut_down(&mut self, host: Host, net: &mut dyn Net) {
        let node = self.node(host);
        if node.server.as_ref().is_none_or(|server| server.phase != Phase::ShuttingDown) {
            return;
        }
        if node.faults.disk_full {
            return self.die(host);
        }
        let incarnation = node.incarnation;
        match node.recovery().map(|recovery| recovery.replayed) {
            Some(replayed) => self.restartpoint(host, replayed, ControlState::ShutDownInRecovery),
            None => {
                self.write_checkpoint(host, RecordKind::ShutdownCheckpoint, ControlState::ShutDown);
                self.send_to_standbys(host, net);
            }
        }
        if let Some(server) = &mut self.node_mut(host).server {
            server.phase = Phase::Sending;
        }
        if let Some(position) = self.shutdown_position(host) {
            self.on_server_event(host, ServerEvent::ShutDown(position));
        }
        self.schedule_in(host, self.config.replication_timeout, StepKind::WalSenderTimeout(incarnation));
        self.check_sent(host);
    }

    /// A standby cannot write a checkpoint. It records its replay position in pg_control instead.
    pub(super) fn restartpoint(&mut self, host: Host, replayed: Lsn, state: ControlState) {
        let Some((branch, _)) = self.node(host).point() else { return };
        let at = self.wal.canonical((branch, replayed));
        let timeline = self.wal.timeline(at.0);
        let restart_point = self.wal.last_checkpoint(at);
        if let Some(files) = self.node_mut(host).files_mut() {
            files.control.state = state;
            if let Some((begins, timeline)) = restart_point.filter(|(begins, _)| *begins > files.control.checkpoint) {
                (files.control.checkpoint, files.control.checkpoint_timeline) = (begins, timeline);
            }
            files.control.min_recovery = Some((timeline, replayed));
        }
    }

    /// The end of a cleanly stopped primary's WAL.
    pub(super) fn shutdown_position(&self, host: Host) -> Option<ShutdownPosition> {
        let control = &self.node(host).files()?.control;
        let (timeline, checkpoint) = (control.checkpoint_timeline, control.checkpoint);
        let position = ShutdownPosition { timeline, checkpoint, publish: checkpoint };
        (control.state == ControlState::ShutDown).then_some(position)
    }

    /// The walsenders exit once their standbys have confirmed all WAL.
    pub(super) fn check_sent(&mut self, host: Host) {
        let node = self.node(host);
        let Some(server) = &node.server else { return };
        let end = node.point().map(|(_, end)| end);
        let waits = self.standbys(host).any(|standby| {
            let standby = self.node(standby);
            standby.connection().and_then(|link| link.confirmed) < end
        });
        let has_stale_walsender = server.stale_walsenders.values().any(|until| *until > self.now);
        if server.phase == Phase::Sending && !waits && !has_stale_walsender {
            self.begin_archiving(host);
        }
    }

    pub(super) fn walsender_timeout(&mut self, host: Host) {
        if self.node(host).server.as_ref().is_some_and(|server| server.phase == Phase::Sending) {
            self.begin_archiving(host);
        }
    }

    fn begin_archiving(&mut self, host: Host) {
        let node = self.node_mut(host);
        let hangs = node.faults.archiver_hangs;
        if let Some(server) = &mut node.server {
            server.phase = Phase::Archiving;
        }
        if !hangs {
            self.schedule_for_server(host, 2, 30, StepKind::Archived);
        }
    }

    pub(super) fn archived(&mut self, host: Host) {
        let node = self.node(host);
        let archiving = node.server.as_ref().is_some_and(|server| server.phase == Phase::Archiving);
        if archiving && !node.faults.archiver_hangs {
            self.die(host);
        }
    }

    /// The postmaster exits, and all state in memory is lost.
    pub(super) fn die(&mut self, host: Host) {
        self.clean_up_after_exit(host);
        if !self.node(host).faults.off {
            self.emit(PgEvent::PostmasterGone { host });
        }
        self.on_server_event(host, ServerEvent::Gone);
        self.settle(host);
    }

    /// Closes the connections of clients, standbys and jobs.
    fn clean_up_after_exit(&mut self, host: Host) {
        self.fail_pending(host);
        self.disconnect(host);
        self.close_standbys(host);
        self.disconnect_readers(host);
        self.maybe_update_min_recovery(host);
        let node = self.node_mut(host);
        node.server = None;
        node.incarnation += 1;
        node.supervisor.timeline.set(None);
    }

    /// PostgreSQL updates the minimum recovery point lazily, so after a crash it may be behind the replay position.
    fn maybe_update_min_recovery(&mut self, host: Host) {
        let Some(replayed) = self.node(host).recovery().map(|recovery| recovery.replayed) else { return };
        let dirty = self.node(host).files().is_some_and(|files| !files.control.is_clean());
        if dirty && self.rng.ratio(1, 2) {
            self.restartpoint(host, replayed, ControlState::InArchiveRecovery);
        }
    }

    /// A backend was killed by a signal. The postmaster stops all other backends and runs crash recovery.
    pub(super) fn crash(&mut self, host: Host) {
        let Some(server) = &self.node(host).server else { return };
        if server.phase == Phase::Starting {
            // The postmaster exits if the startup process fails.
            return self.die(host);
        }
        if server.phase.is_ending() {
            return self.quit(host);
        }
        self.fail_pending(host);
        self.disconnect(host);
        self.close_standbys(host);
        self.disconnect_readers(host);
        self.maybe_update_min_recovery(host);
        let node = self.node_mut(host);
        node.incarnation += 1;
        let recovery = node.files().map(Recovery::new);
        if let Some(server) = &mut node.server {
            server.phase = Phase::Starting;
            server.recovery = recovery.filter(|_| server.recovery.is_some());
        }
        if let Some(files) = node.files_mut() {
            let standby = files.standby_signal;
            files.control.state = if standby { ControlState::InArchiveRecovery } else { ControlState::InCrashRecovery };
        }
        self.schedule_for_server(host, 50, 1500, StepKind::Ready);
        self.settle(host);
    }

    /// Crash recovery in single-user mode. It leaves the data as a cleanly stopped primary's, even if it was a
    /// standby's.
    pub(super) fn run_single_user(&mut self, host: Host) {
        if let Some(files) = self.node_mut(host).files_mut() {
            files.standby_signal = false;
        }
        if self.node(host).files().is_some_and(|files| !files.control.is_clean()) {
            self.write_checkpoint(host, RecordKind::ShutdownCheckpoint, ControlState::InProduction);
        }
        self.write_checkpoint(host, RecordKind::ShutdownCheckpoint, ControlState::ShutDown);
    }
}

impl Recovery {
    /// A standby accepts connections as soon as its data is consistent, and keeps replaying from there.
    fn new(files: &Files) -> Self {
        let end = files.end.1;
        let consistent = files.control.min_recovery.map_or(end, |(_, consistent)| consistent.min(end));
        Self {
            replayed: consistent,
            replayed_at: None,
            replaying_local_wal: consistent < end,
            wrong_timeline: None,
            replaying: false,
            paused: false,
            received: None,
            receiving: Receiving::Off,
            promote: false,
            tried: None,
            refused: None,
        }
    }
}

/// The longest that a promotion spends on replay, whatever the lag.
const MAX_PROMOTION_REPLAY: Duration = Duration::from_secs(60);
