//! The agent's jobs, with the same steps, results and leftovers after an interruption as in `tamada-postgres`.
//!
//! A job is a list of tasks. A task completes at once, takes some time, or waits for an event from the server.

mod copy;
mod copy_slots;
mod detach;
mod promote;
mod remove;
mod rewind;
mod settle;
mod start;
mod stop;

use std::collections::VecDeque;
use std::time::Duration;

use tamada_core::JobId;
use tamada_model::{
    CheckpointFirst, CloneSource, Job, JobEnd, LogicalSlot, OldData, Role, ShutdownPosition, Slot, State, Stop,
    StopMode, Timeline, Upstream,
};

use super::node::Phase;
use super::{Incarnation, Net, PgEvent, PgModel, RemovedBy, StepKind};
use crate::wal::BranchId;
use crate::{Host, Moment};

pub(crate) use start::Start;

#[derive(Debug)]
pub(crate) struct RunningJob {
    pub id: JobId,
    pub activity: Activity,
    remaining: VecDeque<Task>,
    /// Counts the job's activities, so that steps scheduled for an earlier one are ignored.
    tick: u32,
    /// When the current activity completes at the host's current speed.
    done_at: Option<Moment>,
    cancelled: bool,
    /// The job's result if nothing fails.
    end: JobEnd,
    /// A failure from now on is reported as a failed restart.
    restarting: bool,
    is_stop: bool,
    /// The shutdown position, once the job has reported it.
    shutdown_position: Option<ShutdownPosition>,
}

impl RunningJob {
    /// Whether a base backup is among the remaining tasks.
    pub fn copies(&self) -> bool {
        self.remaining.iter().any(|task| matches!(task, Task::Copy { .. }))
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Task {
    Stop(Stop, Callbacks),
    Start(Start),
    StopAndStart(Start),
    Follow {
        upstream: Upstream,
        role: Role,
        limit: Option<Duration>,
    },
    FireRoleChange,
    Detach,
    InitDb,
    PostBootstrap,
    /// Fails unless the data directory is empty.
    CheckEmpty,
    /// Checks that the source accepts connections before any data is removed.
    FindSource(Host),
    /// Defers the job unless a clone fits beside the data.
    CheckRoom,
    /// Takes a base backup. `by` is the job to which a removal of existing data is attributed.
    Copy {
        from: Option<Host>,
        by: RemovedBy,
        attempt: u8,
    },
    Remove(RemovedBy),
    Promote {
        wait: Duration,
    },
    SingleUserRecovery,
    Rewind {
        from: Option<Host>,
        compared: Option<Timeline>,
        trusted: bool,
    },
    CopySlots {
        from: Option<Host>,
        slots: Vec<LogicalSlot>,
    },
    PutSlots(Vec<Slot>),
}

/// What a job is currently doing.
#[derive(Clone, Debug)]
pub(crate) enum Activity {
    Nothing,
    // These activities complete after some time.
    Checkpointing(Stop, Callbacks),
    Launching(Start),
    Detaching,
    Initializing,
    PostBootstrap,
    FindingSource(Host),
    Connecting {
        from: Host,
        by: RemovedBy,
        attempt: u8,
    },
    Copying {
        from: Host,
        incarnation: Incarnation,
        by: RemovedBy,
        attempt: u8,
    },
    /// The delay before the second attempt to clone.
    WaitingToRetry {
        from: Host,
        by: RemovedBy,
    },
    SingleUserRecovery,
    ReadingSlots {
        from: Option<Host>,
        slots: Vec<LogicalSlot>,
    },
    CheckingSource {
        from: Host,
        compared: Option<Timeline>,
        trusted: bool,
    },
    Comparing {
        from: Host,
        incarnation: Incarnation,
        interrupted_from: Option<BranchId>,
    },
    Rewinding {
        from: Host,
        incarnation: Incarnation,
    },
    // These activities wait for the server.
    Stopping {
        stop: Stop,
        callbacks: Callbacks,
        /// An immediate shutdown (SIGQUIT) has been requested.
        quit: bool,
    },
    Starting,
    Promoting,
}

/// Whether a stop runs the `on_stop` callback.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Callbacks {
    Fire,
    Skip,
}

/// A change in the server's state that a job may be waiting for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ServerEvent {
    Ready,
    Writable,
    ShutDown(ShutdownPosition),
    Gone,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Next,
    Waits,
}

impl PgModel {
    pub(super) fn begin_job(&mut self, host: Host, id: JobId, job: &Job) {
        if let Job::StartPrimary { sync_names: Some(names), .. } = job {
            self.node_mut(host).supervisor.sync_names = Some(crate::postgres::commit::SyncNames::of(names));
        }
        let is_stop = matches!(job, Job::Stop(_));
        let work = RunningJob {
            id,
            activity: Activity::Nothing,
            remaining: self.tasks(host, job).into(),
            tick: 0,
            done_at: None,
            cancelled: false,
            end: JobEnd::Done,
            restarting: false,
            is_stop,
            shutdown_position: None,
        };
        let before = self.node_mut(host).work.replace(work);
        assert!(before.is_none(), "two jobs at once on {}", host.name());
        self.advance(host);
    }

    fn tasks(&self, host: Host, job: &Job) -> Vec<Task> {
        let follow = |upstream: &Upstream, role, limit| Task::Follow { upstream: upstream.clone(), role, limit };
        let copy = |from: &CloneSource, by| Task::Copy { from: self.source(from), by, attempt: 1 };
        match job {
            Job::Bootstrap => vec![Task::CheckEmpty, Task::InitDb, Task::Start(Start::primary(None))],
            Job::PostBootstrap => vec![Task::PostBootstrap],
            Job::Clone { source, then_follow } => {
                vec![Task::CheckEmpty, copy(source, RemovedBy::Clone), follow(then_follow, Role::Replica, None)]
            }
            Job::Reinitialize { source, then_follow, only_basebackup: _, old_data } => {
                let (check, by) = match old_data {
                    OldData::Remove => (None, RemovedBy::Reinitialize),
                    OldData::SetAside => (Some(Task::CheckRoom), RemovedBy::SetAside),
                };
                let find = self.source(source).map(Task::FindSource);
                let remaining = [
                    Task::Stop(immediate_stop(), Callbacks::Fire),
                    copy(source, by),
                    follow(then_follow, Role::Replica, None),
                ];
                find.into_iter().chain(check).chain(remaining).collect()
            }
            Job::StartPrimary { timeout, .. } => vec![Task::Start(Start::primary(Some(*timeout)))],
            Job::StartStandby { upstream, role, timeout } => vec![follow(upstream, *role, *timeout)],
            Job::ChangeUpstream { upstream, role } => vec![follow(upstream, *role, None)],
            Job::Restart { timeout } => {
                let role = self.node(host).supervisor.role;
                vec![Task::StopAndStart(Start { role, limit: *timeout, callback: true })]
            }
            Job::CopySlots { from, slots } => {
                vec![Task::CopySlots { from: Host::named(&from.host), slots: slots.clone() }]
            }
            Job::Promote { wait, .. } => vec![Task::Promote { wait: *wait }],
            Job::CrashRecovery => vec![Task::SingleUserRecovery],
            Job::Rewind { from, timeline, source_has_checkpointed, .. } => {
                let from = self.host_of(from);
                vec![Task::Rewind { from, compared: *timeline, trusted: *source_has_checkpointed }]
            }
            Job::Stop(stop) => vec![Task::Stop(stop.clone(), Callbacks::Fire)],
            Job::AbandonBootstrap => {
                vec![Task::Stop(immediate_stop(), Callbacks::Skip), Task::Remove(RemovedBy::AbandonBootstrap)]
            }
            Job::ReadArchive { .. } => unreachable!("simulated clusters have no backups"),
            Job::Detach => vec![Task::Detach],
            Job::Upgrade(_) => unreachable!("no simulated operator requests a major upgrade"),
            Job::Pitr(_) => unreachable!("no simulated operator requests a point-in-time recovery"),
        }
    }

    fn source(&self, source: &CloneSource) -> Option<Host> {
        match source {
            CloneSource::Member { member, .. } => self.host_of(&Upstream::Member(member.clone())),
            CloneSource::Remote(remote) => self.host_of(&Upstream::Remote(remote.clone())),
            CloneSource::WithoutLeader => None,
        }
    }

    /// Runs tasks until one has to wait or none is left.
    fn advance(&mut self, host: Host) {
        while let Some(work) = &mut self.node_mut(host).work {
            work.activity = Activity::Nothing;
            let progress = match work.remaining.pop_front() {
                Some(task) => self.run_task(host, task),
                None => {
                    let end = work.end.clone();
                    return self.finish(host, end);
                }
            };
            if progress == Progress::Waits {
                return;
            }
        }
    }

    fn run_task(&mut self, host: Host, task: Task) -> Progress {
        match task {
            Task::Stop(stop, callbacks) => self.stop(host, stop, callbacks),
            Task::Start(start) => self.start(host, start),
            Task::StopAndStart(start) => self.stop_and_start(host, start),
            Task::Follow { upstream, role, limit } => self.follow(host, &upstream, role, limit),
            Task::FireRoleChange => {
                self.node_mut(host).supervisor.fire_callback();
                Progress::Next
            }
            Task::CheckEmpty => self.check_empty(host),
            Task::CheckRoom => self.check_room(host),
            Task::Detach => self.detach(host),
            Task::InitDb => self.initdb(host),
            Task::PostBootstrap => self.post_bootstrap(host),
            Task::FindSource(from) => {
                let delay = self.duration_of(host, 5, 50);
                self.work_for(host, delay, Activity::FindingSource(from))
            }
            Task::Copy { from, by, attempt } => self.copy(host, from, by, attempt),
            Task::Remove(by) => self.remove_by_job(host, by),
            Task::Promote { wait } => self.promote(host, wait),
            Task::SingleUserRecovery => self.begin_single_user_recovery(host),
            Task::Rewind { from, compared, trusted } => self.begin_rewind(host, from, compared, trusted),
            Task::CopySlots { from, slots } => self.copy_slots(host, from, slots),
            Task::PutSlots(copies) => self.put_slots(host, copies),
        }
    }

    /// Inserts tasks before the remaining ones.
    fn push_front(&mut self, host: Host, tasks: impl DoubleEndedIterator<Item = Task>) {
        if let Some(work) = &mut self.node_mut(host).work {
            tasks.rev().for_each(|task| work.remaining.push_front(task));
        }
    }

    fn work_for(&mut self, host: Host, span: Duration, activity: Activity) -> Progress {
        let done_at = self.now + span;
        if let Some(work) = &mut self.node_mut(host).work {
            work.tick += 1;
            work.activity = activity;
            work.done_at = Some(done_at);
            let kind = StepKind::Work(work.id, work.tick);
            self.schedule_at(done_at, host, kind);
        }
        Progress::Waits
    }

    /// Rescales the remaining time of the current activity when the host's slowdown changes.
    pub(super) fn change_pace(&mut self, host: Host, before: u32, after: u32) {
        let now = self.now;
        let Some(work) = &mut self.node_mut(host).work else { return };
        let Some(done_at) = work.done_at.filter(|done_at| *done_at > now) else { return };
        let left = done_at.since(now) * after / before;
        work.tick += 1;
        work.done_at = Some(now + left);
        let kind = StepKind::Work(work.id, work.tick);
        self.schedule_in(host, left, kind);
    }

    /// With `None` there is no timeout.
    fn waits_for(&mut self, host: Host, activity: Activity, limit: Option<Duration>) -> Progress {
        if let Some(work) = &mut self.node_mut(host).work {
            work.tick += 1;
            work.activity = activity;
            work.done_at = None;
            let kind = StepKind::Deadline(work.id, work.tick);
            if let Some(limit) = limit {
                self.schedule_in(host, limit, kind);
            }
        }
        Progress::Waits
    }

    fn current_activity(&self, host: Host, id: JobId, tick: u32) -> Option<Activity> {
        let work = self.node(host).work.as_ref().filter(|work| work.id == id && work.tick == tick)?;
        Some(work.activity.clone())
    }

    pub(super) fn work_done(&mut self, host: Host, id: JobId, tick: u32, net: &mut dyn Net) {
        let progress = match self.current_activity(host, id, tick) {
            None | Some(Activity::Nothing | Activity::Stopping { .. } | Activity::Starting | Activity::Promoting) => {
                return;
            }
            Some(Activity::Checkpointing(stop, callbacks)) => {
                self.checkpoint_online(host, net);
                self.signal_stop(host, stop, callbacks)
            }
            Some(Activity::Launching(start)) => self.launch_by_job(host, start),
            Some(Activity::Detaching) => self.end_receiver(host),
            Some(Activity::Initializing) => self.initialized(host),
            Some(Activity::PostBootstrap) => self.finish_bootstrap(host),
            Some(Activity::Connecting { from, by, attempt }) => self.begin_copying(host, from, by, attempt, net),
            Some(Activity::Copying { from, incarnation, by, attempt }) => {
                self.copied(host, from, incarnation, by, attempt, net)
            }
            Some(Activity::FindingSource(from)) => self.source_found(host, from, net),
            Some(Activity::WaitingToRetry { from, by }) => self.copy(host, Some(from), by, 2),
            Some(Activity::SingleUserRecovery) => self.finish_single_user_recovery(host),
            Some(Activity::ReadingSlots { from, slots }) => self.slots_read(host, from, &slots, net),
            Some(Activity::CheckingSource { from, compared, trusted }) => {
                self.source_checked(host, from, compared, trusted, net)
            }
            Some(Activity::Comparing { from, incarnation, interrupted_from }) => {
                self.compared(host, from, incarnation, interrupted_from, net)
            }
            Some(Activity::Rewinding { from, incarnation }) => self.rewound(host, from, incarnation, net),
        };
        if progress == Progress::Next {
            self.advance(host);
        }
    }

    pub(super) fn deadline_passed(&mut self, host: Host, id: JobId, tick: u32) {
        match self.current_activity(host, id, tick) {
            Some(Activity::Stopping { stop, callbacks, quit }) => self.escalate_stop(host, stop, callbacks, quit),
            Some(Activity::Starting | Activity::Promoting) => {
                self.ends_with(host, JobEnd::StillStarting);
                self.advance(host);
            }
            None
            | Some(
                Activity::Nothing
                | Activity::Checkpointing(_, _)
                | Activity::Launching(_)
                | Activity::Detaching
                | Activity::Initializing
                | Activity::PostBootstrap
                | Activity::Connecting { .. }
                | Activity::Copying { .. }
                | Activity::WaitingToRetry { .. }
                | Activity::SingleUserRecovery
                | Activity::FindingSource(_)
                | Activity::ReadingSlots { .. }
                | Activity::CheckingSource { .. }
                | Activity::Comparing { .. }
                | Activity::Rewinding { .. },
            ) => {}
        }
    }

    pub(super) fn on_server_event(&mut self, host: Host, event: ServerEvent) {
        let Some(work) = &self.node(host).work else { return };
        match (work.activity.clone(), event) {
            (Activity::Stopping { stop, .. }, ServerEvent::ShutDown(position)) => {
                self.report_shutdown(host, &stop, position)
            }
            (Activity::Stopping { stop, callbacks, .. }, ServerEvent::Gone) => {
                self.stopped(host, &stop, callbacks, true);
                self.advance(host);
            }
            (Activity::Checkpointing(stop, callbacks), ServerEvent::Gone) => {
                self.stopped(host, &stop, callbacks, true);
                self.advance(host);
            }
            (Activity::Starting, ServerEvent::Ready) => {
                self.started(host);
                self.report_progress(host, Some(State::Running), None);
                self.advance(host);
            }
            (Activity::Starting, ServerEvent::Gone) => {
                self.start_failed(host, "PostgreSQL ended right after it was launched")
            }
            (Activity::Promoting, ServerEvent::Writable) => {
                self.is_promoted(host);
                self.advance(host);
            }
            (Activity::Promoting, ServerEvent::Gone) => {
                self.ends_with(host, JobEnd::StillStarting);
                self.advance(host);
            }
            (_, ServerEvent::Ready | ServerEvent::Writable | ServerEvent::ShutDown(_) | ServerEvent::Gone) => {}
        }
    }

    /// Disconnects the clones and rewinds that read from this server, so that they fail.
    pub(super) fn disconnect_readers(&mut self, host: Host) {
        if self.node(host).faults.off {
            return;
        }
        for reader in self.hosts() {
            let Some(work) = &self.node(reader).work else { continue };
            let reads = match work.activity {
                Activity::Copying { from, .. }
                | Activity::Comparing { from, .. }
                | Activity::Rewinding { from, .. } => from == host,
                Activity::Nothing
                | Activity::Checkpointing(_, _)
                | Activity::Launching(_)
                | Activity::Detaching
                | Activity::Initializing
                | Activity::PostBootstrap
                | Activity::Connecting { .. }
                | Activity::WaitingToRetry { .. }
                | Activity::SingleUserRecovery
                | Activity::FindingSource(_)
                | Activity::ReadingSlots { .. }
                | Activity::CheckingSource { .. }
                | Activity::Stopping { .. }
                | Activity::Starting
                | Activity::Promoting => false,
            };
            let kind = StepKind::Work(work.id, work.tick);
            if reads {
                self.schedule_in(reader, Duration::from_millis(2), kind);
            }
        }
    }

    /// Asks the job to stop. Activities that cannot be undone continue.
    pub(super) fn cancel_job(&mut self, host: Host, id: JobId) {
        let Some(work) = self.node_mut(host).work.as_mut().filter(|work| work.id == id) else { return };
        work.cancelled = true;
        match work.activity {
            // The postmaster keeps starting, and later probes show the result.
            Activity::Starting => self.finish_restart(host, JobEnd::Cancelled),
            Activity::Connecting { .. } | Activity::Copying { .. } | Activity::WaitingToRetry { .. } => {
                self.copy_failed(host, JobEnd::Cancelled);
            }
            Activity::Initializing => self.initdb_failed(host, JobEnd::Cancelled),
            // The marker of an unfinished rewind stays.
            Activity::Comparing { .. } | Activity::Rewinding { .. } | Activity::SingleUserRecovery => {
                self.finish(host, JobEnd::Cancelled);
            }
            Activity::Nothing
            | Activity::Checkpointing(_, _)
            | Activity::Launching(_)
            | Activity::Detaching
            | Activity::PostBootstrap
            | Activity::FindingSource(_)
            | Activity::ReadingSlots { .. }
            | Activity::CheckingSource { .. }
            | Activity::Stopping { .. }
            | Activity::Promoting => {}
        }
    }

    /// Drops the job, because its agent has exited.
    pub(super) fn drop_job(&mut self, host: Host) {
        self.node_mut(host).work = None;
    }

    fn is_cancelled(&self, host: Host) -> bool {
        self.node(host).work.as_ref().is_some_and(|work| work.cancelled)
    }

    fn ends_with(&mut self, host: Host, end: JobEnd) {
        if let Some(work) = &mut self.node_mut(host).work {
            work.end = end;
        }
    }

    fn finish(&mut self, host: Host, end: JobEnd) {
        if let Some(work) = self.node_mut(host).work.take() {
            self.emit(PgEvent::JobEnded { host, id: work.id, end });
            self.settle(host);
        }
    }

    fn fails(&mut self, host: Host, why: impl Into<String>) -> Progress {
        self.finish_restart(host, JobEnd::Failed(why.into()));
        Progress::Waits
    }

    /// Ends the job. An unfinished restart leaves the state `restart failed`.
    fn finish_restart(&mut self, host: Host, end: JobEnd) {
        if self.node(host).work.as_ref().is_some_and(|work| work.restarting) {
            self.set_state(host, State::RestartFailed);
        }
        self.finish(host, end);
    }

    /// Sets the member's state and reports it as job progress.
    fn set_state(&mut self, host: Host, state: State) {
        self.node_mut(host).supervisor.state = state;
        self.report_progress(host, Some(state), None);
    }

    fn report_progress(&mut self, host: Host, state: Option<State>, shut_down: Option<ShutdownPosition>) {
        if let Some(id) = self.node(host).work.as_ref().map(|work| work.id) {
            self.emit(PgEvent::JobProgress { host, id, state, shut_down });
        }
    }

    /// Whether `server` accepts connections and the network works in both directions.
    pub(super) fn is_reachable(&self, host: Host, server: Host, net: &mut dyn Net) -> bool {
        self.node(server).is_responsive() && net.delay(host, server).is_some() && net.delay(server, host).is_some()
    }

    fn is_same_server(&self, host: Host, incarnation: Incarnation) -> bool {
        let node = self.node(host);
        node.incarnation == incarnation && node.server.as_ref().is_some_and(|server| server.phase == Phase::Running)
    }
}

fn immediate_stop() -> Stop {
    Stop {
        mode: StopMode::Immediate,
        checkpoint: CheckpointFirst::No,
        timeout: Some(Duration::from_secs(10)),
        report_shutdown: false,
        purpose: "stop".to_owned(),
    }
}
