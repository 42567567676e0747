//! pg_rewind, and crash recovery in single-user mode.
//!
//! pg_rewind changes files in place. The agent writes a marker file next to the data directory before it starts, and
//! removes it after success, or after a failure that certainly changed nothing.

use tamada_model::{CheckpointFirst, ControlState, JobEnd, State, Stop, StopMode, Timeline};

use super::{Activity, Callbacks, Progress, Task};
use crate::Host;
use crate::mutant::ModelMutant;
use crate::postgres::node::{Control, Data, Files};
use crate::postgres::{Incarnation, Net, PgEvent, PgModel, RemovedBy};
use crate::wal::BranchId;

/// After this many failures the agent leaves the member to an operator.
const ATTEMPTS: u32 = 3;

/// What pg_rewind concludes from the two histories.
enum Compared {
    NothingToDo,
    /// pg_rewind finds the true fork point, and can rewind.
    Forked,
    /// The timeline IDs suggest a later fork point than the true one.
    WrongForkPoint,
    Impossible(&'static str),
}

/// How the target server last stopped.
enum Ended {
    Cleanly,
    /// It crashed as a primary. pg_rewind first recovers it in single-user mode.
    AsPrimary,
    /// It crashed as a standby. Single-user mode would write on another member's timeline, so the agent refuses.
    AsStandby,
}

impl PgModel {
    pub(super) fn begin_rewind(
        &mut self,
        host: Host,
        from: Option<Host>,
        compared: Option<Timeline>,
        trusted: bool,
    ) -> Progress {
        let Some(from) = from.filter(|from| *from != host) else {
            return self.postpone(host, "there is no server with an address to rewind from");
        };
        if self.node(host).server.is_some() {
            let fast = Stop {
                mode: StopMode::Fast,
                checkpoint: CheckpointFirst::No,
                timeout: None,
                report_shutdown: false,
                purpose: "rewind".to_owned(),
            };
            let again = Task::Rewind { from: Some(from), compared, trusted };
            self.push_front(host, [Task::Stop(fast, Callbacks::Fire), again].into_iter());
            return Progress::Next;
        }
        let delay = self.duration_of(host, 5, 50);
        self.work_for(host, delay, Activity::CheckingSource { from, compared, trusted })
    }

    pub(super) fn postpone(&mut self, host: Host, why: impl Into<String>) -> Progress {
        self.finish(host, JobEnd::Deferred(why.into()));
        Progress::Waits
    }

    /// The source must be a primary that has run a checkpoint since its promotion.
    fn check_source(&mut self, host: Host, from: Host, trusted: bool, net: &mut dyn Net) -> Result<(), &'static str> {
        if !self.is_reachable(host, from, net) {
            return Err("not accessible or not healthy: it does not answer");
        }
        if !self.node(from).is_writable() {
            return Err("is_in_recovery=true");
        }
        if trusted || self.has_checkpoint(from) {
            return Ok(());
        }
        if !self.config.rewind_may_checkpoint {
            return Err("leader has not run a checkpoint yet");
        }
        self.checkpoint_online(from, net);
        Ok(())
    }

    pub(super) fn source_checked(
        &mut self,
        host: Host,
        from: Host,
        compared: Option<Timeline>,
        trusted: bool,
        net: &mut dyn Net,
    ) -> Progress {
        if let Err(why) = self.check_source(host, from, trusted, net) {
            if self.config.mutation.has(ModelMutant::RemovedBeforeCopy) {
                self.remove(host, RemovedBy::Clone, Data::None);
            }
            return self.postpone(host, why);
        }
        self.set_state(host, State::Stopped);
        let incarnation = self.node(from).incarnation;
        let (Some(files), Some(source)) = (self.node(host).files(), self.node(from).point()) else {
            return self.fails(host, "there is nothing to rewind");
        };
        if compared.is_some_and(|compared| compared != self.wal.timeline(source.0)) {
            return self.postpone(host, "the source has changed its timeline since the divergence check");
        }
        let interrupted_from = files.unfinished_rewind;
        if interrupted_from.is_some_and(|before| self.wal.limit(before, source).is_none()) {
            // This rewind would not overwrite the blocks that the interrupted one copied.
            return self.fails(host, "an earlier pg_rewind from another history was interrupted");
        }
        if let Some(files) = self.node_mut(host).files_mut() {
            files.unfinished_rewind = Some(source.0);
        }
        if self.is_cancelled(host) {
            self.finish(host, JobEnd::Cancelled);
            return Progress::Waits;
        }
        let delay = self.duration_of(host, 300, 1500);
        self.work_for(host, delay, Activity::Comparing { from, incarnation, interrupted_from })
    }

    pub(super) fn compared(
        &mut self,
        host: Host,
        from: Host,
        incarnation: Incarnation,
        interrupted_from: Option<BranchId>,
        net: &mut dyn Net,
    ) -> Progress {
        let connected = self.is_same_server(from, incarnation) && self.is_reachable(host, from, net);
        if !connected || self.node(host).faults.disk_full || self.fails_early(host) {
            return self.fail_before_writing(host, from, interrupted_from, net);
        }
        match self.ended(host) {
            Ended::Cleanly => {}
            Ended::AsPrimary => self.run_single_user(host),
            Ended::AsStandby => {
                self.trace(host, "target server must be shut down cleanly");
                return self.fail_before_writing(host, from, interrupted_from, net);
            }
        }
        match self.compare_histories(host, from) {
            Compared::NothingToDo => self.nothing_done(host, from),
            Compared::Impossible(why) => {
                self.trace(host, why);
                self.fail_before_writing(host, from, interrupted_from, net)
            }
            Compared::WrongForkPoint => {
                self.emit(PgEvent::MixedHistories { host, upstream: from });
                self.begin_rewriting(host, from, incarnation)
            }
            Compared::Forked => self.begin_rewriting(host, from, incarnation),
        }
    }

    fn ended(&self, host: Host) -> Ended {
        match self.node(host).files() {
            None => Ended::Cleanly,
            Some(files) if files.control.is_clean() => Ended::Cleanly,
            Some(files) if files.control.state.is_dirty_primary() && !files.backup_label => Ended::AsPrimary,
            Some(_) => Ended::AsStandby,
        }
    }

    /// Whether the agent will try a rewind that succeeds. It never tries between two timelines with the same ID,
    /// because pg_rewind tells them apart only while pg_control is out of date.
    pub fn will_be_rewound(&self, host: Host, from: Host) -> bool {
        let number = |host| self.node(host).point().map(|(branch, _)| self.wal.timeline(branch));
        match self.compare_histories(host, from) {
            Compared::Forked => number(host) != number(from) && self.node(host).supervisor.failed_rewinds < ATTEMPTS,
            Compared::NothingToDo | Compared::WrongForkPoint | Compared::Impossible(_) => false,
        }
    }

    fn fails_early(&mut self, host: Host) -> bool {
        let early = self.rng.ratio(1, 2);
        let faults = &mut self.node_mut(host).faults;
        let fails = early && faults.rewinds_fail > 0;
        faults.rewinds_fail -= u32::from(fails);
        fails
    }

    fn begin_rewriting(&mut self, host: Host, from: Host, incarnation: Incarnation) -> Progress {
        let delay = self.duration_of(host, 700, 3500);
        self.work_for(host, delay, Activity::Rewinding { from, incarnation })
    }

    /// Like pg_rewind, uses only the timelines in pg_control and in the history files.
    fn compare_histories(&self, host: Host, from: Host) -> Compared {
        let (Some(target), Some(source)) = (self.node(host).files(), self.node(from).files()) else {
            return Compared::Impossible("there is nothing to compare");
        };
        if target.system_id != source.system_id {
            return Compared::Impossible("source and target clusters are from different systems");
        }
        if target.control.checkpoint_timeline == source.control.checkpoint_timeline {
            // pg_rewind reports "source and target cluster are on the same timeline", even if they have diverged.
            return Compared::NothingToDo;
        }
        let fork = self.wal.fork(target.end, source.end);
        if fork.1 < target.wal_from {
            return Compared::Impossible("could not find previous WAL record");
        }
        if self.wal.is_ancestor(target.end, source.end) {
            return Compared::NothingToDo;
        }
        match self.wal.last_common_by_history(self.wal.canonical(target.end), source.end).map(|(_, left)| left) {
            Some(seen) if seen > fork.1 => Compared::WrongForkPoint,
            Some(_) | None => Compared::Forked,
        }
    }

    /// pg_rewind failed before it wrote anything, so the data is intact.
    fn fail_before_writing(
        &mut self,
        host: Host,
        from: Host,
        interrupted_from: Option<BranchId>,
        net: &mut dyn Net,
    ) -> Progress {
        if let Some(files) = self.node_mut(host).files_mut() {
            files.unfinished_rewind = interrupted_from;
        }
        self.not_rewound(host, from, net)
    }

    /// A failure is retried if the leader became unreachable, and counted as an attempt if the leader is healthy.
    fn not_rewound(&mut self, host: Host, from: Host, net: &mut dyn Net) -> Progress {
        if self.check_source(host, from, true, net).is_err() {
            return self.postpone(host, format!("primary {} became unreachable during pg_rewind", from.name()));
        }
        self.node_mut(host).supervisor.failed_rewinds += 1;
        self.fails(host, format!("pg_rewind from the healthy primary {} failed", from.name()))
    }

    pub(super) fn rewound(&mut self, host: Host, from: Host, incarnation: Incarnation, net: &mut dyn Net) -> Progress {
        let faults = &mut self.node_mut(host).faults;
        let fails = faults.rewinds_fail > 0;
        faults.rewinds_fail = faults.rewinds_fail.saturating_sub(1);
        let source_is_intact = self.is_same_server(from, incarnation) && self.is_reachable(host, from, net);
        let source = self.node(from).files().filter(|_| source_is_intact && !fails).cloned();
        let (Some(source), Some(files)) = (source, self.node(host).files()) else {
            return self.not_rewound(host, from, net);
        };
        let (before, to) = (files.end, source.end);
        let timeline = self.wal.timeline(to.0);
        self.emit(PgEvent::Rewound { host, from: before, to });
        if let Some(files) = self.node_mut(host).files_mut() {
            *files = Files {
                standby_signal: false,
                upstream: None,
                backup_label: true,
                replaced: files.replaced,
                wal_from_when_copied: source.wal_from,
                wal_from_when_slot_made: source.wal_from,
                slots: Default::default(),
                control: Control {
                    state: ControlState::InArchiveRecovery,
                    min_recovery: Some((timeline, to.1)),
                    ..source.control
                },
                ..source
            };
        }
        self.rewind_done(host)
    }

    /// pg_rewind did nothing. If the data has diverged all the same, the agent notices and does not retry.
    fn nothing_done(&mut self, host: Host, from: Host) -> Progress {
        let progress = self.rewind_done(host);
        let both = self.node(host).point().zip(self.node(from).point());
        if both.is_some_and(|(own, remote)| !self.wal.is_ancestor(own, remote)) {
            self.node_mut(host).supervisor.failed_rewinds = ATTEMPTS;
        }
        progress
    }

    fn rewind_done(&mut self, host: Host) -> Progress {
        let node = self.node_mut(host);
        node.supervisor.control = None;
        node.supervisor.failed_rewinds = 0;
        if let Some(files) = node.files_mut() {
            files.unfinished_rewind = None;
        }
        Progress::Next
    }

    // Single-user recovery.

    pub(super) fn begin_single_user_recovery(&mut self, host: Host) -> Progress {
        if self.node(host).server.is_some() {
            return self.fails(host, "processes of the crashed server still hold its shared memory");
        }
        let Some(files) = self.node_mut(host).files_mut() else { return Progress::Next };
        files.standby_signal = false;
        if !files.control.is_clean() {
            files.control.state = ControlState::InCrashRecovery;
        }
        if self.is_cancelled(host) {
            self.finish(host, JobEnd::Cancelled);
            return Progress::Waits;
        }
        let delay = self.duration_of(host, 500, 3000);
        self.work_for(host, delay, Activity::SingleUserRecovery)
    }

    /// The agent ignores the exit status and reads pg_control afterwards.
    pub(super) fn finish_single_user_recovery(&mut self, host: Host) -> Progress {
        let faults = &self.node(host).faults;
        if !faults.disk_full && self.node(host).files().is_some() {
            self.run_single_user(host);
        }
        self.node_mut(host).supervisor.control = None;
        Progress::Next
    }
}
