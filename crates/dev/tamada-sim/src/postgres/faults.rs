//! Faults in the PostgreSQL model: crashes, stalls, disk failures and manual commands.

use std::time::Duration;

use tamada_model::{ControlState, StopMode};

use super::node::{Data, Files, Phase, Signal, Supervisor};
use super::{PgEvent, PgModel, RemovedBy, StepKind, SyncNames};
use crate::{Host, Moment};

#[derive(Debug)]
pub struct DiskSnapshot {
    data: Data,
    sync: SyncNames,
    commits_wait: bool,
}

impl PgModel {
    /// SIGKILL to the postmaster and all of its children.
    pub fn kill_postmaster(&mut self, host: Host, now: Moment) {
        self.now = now;
        if self.node(host).server.is_some() {
            self.kill(host);
        }
    }

    /// A backend is killed by a signal, and the postmaster starts crash recovery.
    pub fn crash_backend(&mut self, host: Host, now: Moment) {
        self.now = now;
        if !self.node(host).faults.is_stalled() {
            self.crash(host);
        }
    }

    /// The host loses power. Flushed WAL survives, and peers are not notified.
    pub fn power_off(&mut self, host: Host, now: Moment) {
        self.now = now;
        let faults = &mut self.node_mut(host).faults;
        (faults.off, faults.frozen, faults.hung) = (true, false, false);
        faults.postponed.clear();
        self.drop_job(host);
        if self.node(host).server.is_some() {
            self.die(host);
        }
        self.node_mut(host).supervisor = Supervisor::new();
    }

    /// A running server's data needs crash recovery in the snapshot.
    pub fn snapshot(&self, host: Host) -> DiskSnapshot {
        let node = self.node(host);
        let mut data = node.data.clone();
        if let Data::Files(files) = &mut data {
            files.slots.values_mut().for_each(|slot| slot.active = false);
        }
        DiskSnapshot { data, sync: node.sync.clone(), commits_wait: node.commits_wait }
    }

    /// The host must be off.
    pub fn install(&mut self, host: Host, snapshot: DiskSnapshot) {
        let node = self.node_mut(host);
        (node.data, node.sync, node.commits_wait) = (snapshot.data, snapshot.sync, snapshot.commits_wait);
    }

    /// A primary's data runs for a moment without an agent, and is stopped.
    pub fn run_unnoticed(&mut self, host: Host, now: Moment) {
        self.now = now;
        let is_primary = |files: &Files| !files.standby_signal && !files.backup_label && !files.is_new;
        if self.node(host).files().is_some_and(is_primary) && self.has_intact_data(host) {
            self.run_single_user(host);
        }
    }

    /// The host is up again, with no server running yet.
    pub fn power_on(&mut self, host: Host, now: Moment) {
        self.now = now;
        self.node_mut(host).faults.off = false;
    }

    /// SIGSTOP to all processes of the server.
    pub fn freeze(&mut self, host: Host) {
        self.begin_stall(host);
        self.node_mut(host).faults.frozen = true;
    }

    fn begin_stall(&mut self, host: Host) {
        if !self.node(host).faults.is_stalled() {
            self.node_mut(host).faults.stalled_since = self.now;
        }
    }

    /// SIGSTOP or SIGCONT to the checkpointer alone.
    pub fn stop_checkpointer(&mut self, host: Host, is_stopped: bool, now: Moment) {
        self.now = now;
        let node = self.node_mut(host);
        node.faults.checkpointer_stopped = is_stopped.then_some((node.incarnation, now));
    }

    pub fn thaw(&mut self, host: Host, now: Moment) {
        self.now = now;
        self.node_mut(host).faults.frozen = false;
        self.resume(host);
    }

    /// The disk hangs until then. Processes that wait for it cannot be killed.
    pub fn hang(&mut self, host: Host, until: Moment) {
        self.begin_stall(host);
        self.node_mut(host).faults.hung = true;
        self.schedule_at(until, host, StepKind::DiskResumes);
    }

    pub(super) fn disk_resumes(&mut self, host: Host) {
        self.node_mut(host).faults.hung = false;
        self.resume(host);
    }

    /// Continues after a stall: handles pending signals first, then the postponed steps.
    fn resume(&mut self, host: Host) {
        if self.node(host).faults.is_stalled() || self.node(host).faults.off {
            return;
        }
        for step in std::mem::take(&mut self.node_mut(host).faults.postponed) {
            self.scheduled.push((self.now, step.host, step));
        }
        let Some(server) = &mut self.node_mut(host).server else { return };
        let (doomed, signal) = (server.kill_pending, server.pending_signal.take());
        let promote =
            server.phase == Phase::Running && server.recovery.as_ref().is_some_and(|recovery| recovery.promote);
        match signal {
            _ if doomed => self.die(host),
            Some(Signal::Int) => self.stop_fast(host),
            Some(Signal::Quit) => self.quit(host),
            None if promote => self.begin_promotion(host),
            None => self.release_waiters(host),
        }
    }

    /// Makes every operation take `factor` times as long.
    pub fn slow(&mut self, host: Host, factor: u32, now: Moment) {
        self.now = now;
        let before = std::mem::replace(&mut self.node_mut(host).faults.slow, factor.max(1));
        self.change_pace(host, before, factor.max(1));
        let starts = self.node(host).server.as_ref().filter(|server| server.phase == Phase::Starting);
        if starts.is_some() && factor.max(1) < before {
            let (incarnation, delay) = (self.node(host).incarnation, self.startup_time(host, true));
            self.schedule_in(host, delay, StepKind::Ready(incarnation));
        }
    }

    pub fn disk_full(&mut self, host: Host, full: bool) {
        self.node_mut(host).faults.disk_full = full;
    }

    /// Makes the next `times` starts fail.
    pub fn starts_fail(&mut self, host: Host, times: u32) {
        self.node_mut(host).faults.starts_fail = times;
    }

    pub fn clones_fail(&mut self, host: Host, times: u32) {
        self.node_mut(host).faults.clones_fail = times;
    }

    pub fn rewinds_fail(&mut self, host: Host, times: u32) {
        self.node_mut(host).faults.rewinds_fail = times;
    }

    /// Sets how long the shutdown checkpoint takes. `None` restores the default, and a running one then finishes soon.
    pub fn set_shutdown_time(&mut self, host: Host, span: Option<Duration>, now: Moment) {
        self.now = now;
        self.node_mut(host).faults.stop_takes = span;
        let server = &self.node(host).server;
        if span.is_none() && server.as_ref().is_some_and(|server| server.phase == Phase::ShuttingDown) {
            self.schedule_for_server(host, 100, 1000, StepKind::ShutDown);
        }
    }

    pub fn promotion_hangs(&mut self, host: Host, hangs: bool) {
        self.node_mut(host).faults.promotion_hangs = hangs;
    }

    pub fn replay_lag(&mut self, host: Host, lag: Duration, now: Moment) {
        self.now = now;
        self.node_mut(host).faults.replay_lag = lag;
        self.catch_up(host);
    }

    /// Removes all WAL before the last checkpoint. A member that needs it can neither stream from here nor be rewound.
    pub fn lose_wal(&mut self, host: Host) {
        if let Some(files) = self.node_mut(host).files_mut() {
            files.wal_from = files.control.checkpoint;
            for slot in files.slots.values_mut().filter(|slot| slot.restart_lsn < Some(files.wal_from)) {
                slot.wal_status = Some("lost".to_owned());
                slot.restart_lsn = None;
            }
        }
    }

    pub fn archiver_hangs(&mut self, host: Host, hangs: bool, now: Moment) {
        self.now = now;
        let node = self.node_mut(host);
        node.faults.archiver_hangs = hangs;
        let incarnation = node.incarnation;
        let waits = node.server.as_ref().is_some_and(|server| server.phase == Phase::Archiving);
        if waits && !hangs {
            self.schedule_in(host, Duration::from_millis(5), StepKind::Archived(incarnation));
        }
    }

    /// Ends all faults of this host's PostgreSQL.
    pub fn heal(&mut self, host: Host, now: Moment) {
        self.archiver_hangs(host, false, now);
        let faults = &mut self.node_mut(host).faults;
        let (off, postponed) = (faults.off, std::mem::take(&mut faults.postponed));
        *faults = super::node::Faults { off, postponed, ..super::node::Faults::none() };
        self.catch_up(host);
        self.resume(host);
    }

    /// Replaces this server with a standby that lacks the last `lacks` records but has the timeline's history file.
    pub fn replace_with_standby(&mut self, host: Host, lacks: usize, now: Moment) {
        self.now = now;
        if self.node(host).server.is_some() {
            self.die(host);
        }
        let Some(end) = self.node(host).point().map(|end| self.wal.before(end, lacks)) else { return };
        let timeline = self.wal.timeline(end.0);
        let checkpoint = self.wal.last_checkpoint(end);
        let Some(files) = self.node_mut(host).files_mut() else { return };
        (files.end, files.standby_signal, files.upstream) = (end, true, None);
        files.control.state = ControlState::InArchiveRecovery;
        files.control.min_recovery = Some((timeline, end.1));
        if let Some((begins, timeline)) = checkpoint {
            (files.control.checkpoint, files.control.checkpoint_timeline) = (begins, timeline);
        }
    }

    // Manual commands.

    /// An operator runs `pg_ctl promote`.
    pub fn promote_manually(&mut self, host: Host, now: Moment) {
        self.now = now;
        let refused = self.pg_ctl_promote(host).err();
        self.trace(host, refused.unwrap_or("promoted manually"));
    }

    /// An operator runs `pg_ctl start`.
    pub fn start_manually(&mut self, host: Host, now: Moment) {
        self.now = now;
        let node = self.node(host);
        let possible = node.server.is_none() && node.files().is_some_and(|files| files.unfinished_rewind.is_none());
        if possible && !node.faults.off {
            self.launch(host);
        }
    }

    /// An operator runs `pg_ctl stop`.
    pub fn stop_manually(&mut self, host: Host, mode: StopMode, now: Moment) {
        self.now = now;
        match mode {
            StopMode::Fast => self.stop_fast(host),
            StopMode::Immediate => self.quit(host),
        }
        self.settle(host);
    }

    /// An operator runs `rm -rf` on the data directory, which also brings the server down.
    pub fn wipe_data(&mut self, host: Host, now: Moment) {
        self.now = now;
        self.remove(host, RemovedBy::Manual, Data::None);
        if self.node(host).server.is_some() {
            self.kill(host);
        }
    }

    /// Removes the data. What remains is reported as an empty directory.
    pub(super) fn remove(&mut self, host: Host, by: RemovedBy, remains: Data) {
        if let Some(had) = self.node(host).point() {
            self.emit(PgEvent::Removed { host, by, had, was_intact: self.has_intact_data(host) });
        }
        self.disconnect(host);
        let node = self.node_mut(host);
        node.data = remains;
        node.supervisor.forget_data();
    }

    // The agent.

    /// The agent exits abruptly. Its job is interrupted, and the server keeps running.
    pub fn agent_dies(&mut self, host: Host, now: Moment) {
        self.now = now;
        self.drop_job(host);
        self.node_mut(host).supervisor = Supervisor::new();
    }
}
