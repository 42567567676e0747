//! A model of PostgreSQL: all servers of all hosts, what lies on their disks, and what flows between them.
//!
//! It claims what matters to whoever decides by it: what survives which death, what a standby may stream and what it is
//! refused, when a commit is acknowledged, in which order a server stops, and what a job that is cut leaves behind. WAL
//! is a position in the one tree of [`Wal`], never a copy. What the agent hears is what `tamada-postgres` would have
//! told it, no more.
//!
//! ```text
//! world ── begin, command, write, faults ──► Fleet ── agenda: what happens when
//!   ▲                                          │
//!   └──────────── news ◄───────────────────────┴── happen(step)
//! ```

mod archive;
mod commit;
mod facts;
mod faults;
mod job;
mod logical;
mod node;
mod recycle;
mod server;
mod stream;

#[cfg(test)]
mod tests;

use std::time::Duration;

use tamada_core::{Command, JobId};
use tamada_model::{Job, JobEnd, Role, ShutdownPosition, State, Upstream};

use crate::mutant::Mutation;
use crate::wal::{BranchId, Point, Wal};
use crate::{Clock, Host, Moment, Rng};
use node::Node;

pub use crate::wal::WriteId;
pub use commit::SyncNames;
pub use logical::Decoded;
pub use recycle::Received;

/// Counts servers on a host.
pub(crate) type Incarnation = u32;
/// Counts a host's connections to upstreams.
pub(crate) type ConnectionId = u32;

/// Who can reach whom, and how long it takes now. `None`: nothing gets through, or that host has no power. A connection
/// lives through that for a while.
pub trait Net {
    fn delay(&mut self, from: Host, to: Host) -> Option<Duration>;
}

/// How the servers of a world are configured.
#[derive(Clone, Debug)]
pub struct PgConfig {
    pub use_slots: bool,
    pub use_pg_rewind: bool,
    /// `wal_receiver_timeout` and `wal_sender_timeout`.
    pub replication_timeout: Duration,
    /// `wal_retrieve_retry_interval`
    pub retry_interval: Duration,
    /// pg_rewind connects as superuser, who may make the source's checkpoint himself.
    pub rewind_may_checkpoint: bool,
    /// It is at another site: between that and here no slots are used.
    pub remote_site: Option<Host>,
    /// These get their WAL from the archive.
    pub nostream_hosts: Vec<Host>,
    /// Somebody needs the catalog as it was; else nobody asks whether vacuum comes by.
    pub has_consumer: bool,
    /// Checkpoints come by, and remove WAL that nobody needs.
    pub recycles_wal: bool,
    /// Some commands go on when the agent waits for them no longer: clients storm the server, or its disk is slow.
    pub commands_may_be_late: bool,
    pub mutation: Mutation,
}

impl Default for PgConfig {
    fn default() -> Self {
        Self {
            use_slots: true,
            use_pg_rewind: true,
            replication_timeout: Duration::from_secs(60),
            retry_interval: Duration::from_secs(5),
            rewind_may_checkpoint: false,
            remote_site: None,
            nostream_hosts: Vec::new(),
            has_consumer: false,
            recycles_wal: false,
            commands_may_be_late: false,
            mutation: Mutation::none(),
        }
    }
}

/// Something the world should know.
#[derive(Clone, PartialEq, Debug)]
pub enum PgEvent {
    JobEnded {
        host: Host,
        id: JobId,
        end: JobEnd,
    },
    JobProgress {
        host: Host,
        id: JobId,
        state: Option<State>,
        shut_down: Option<ShutdownPosition>,
    },
    PostmasterGone {
        host: Host,
    },
    Checkpointed {
        host: Host,
        done: bool,
    },
    /// The client was told that it is committed.
    Acked {
        write: WriteId,
        host: Host,
        at: Point,
    },
    /// The client was told something else. `certain`: it is nowhere in the WAL.
    Failed {
        write: WriteId,
        certain: bool,
    },
    /// A data directory is gone, with all it had.
    Removed {
        host: Host,
        by: Remover,
        had: Point,
    },
    /// pg_rewind took back what was behind the fork.
    Rewound {
        host: Host,
        from: Point,
        to: Point,
    },
    Promoted {
        host: Host,
        branch: BranchId,
    },
    /// A primary accepts connections: bootstrapped, started, or after a crash.
    Writable {
        host: Host,
    },
    /// A standby was let in by an upstream of its own timeline that is not of its history.
    MixedHistories {
        host: Host,
        upstream: Host,
    },
    /// A logical slot was not there, and begins anew.
    LogicalSlotMade {
        host: Host,
    },
    /// A physical slot was not there, and keeps WAL from here on.
    PhysicalSlotMade {
        host: Host,
    },
    /// For whoever reads what happened.
    TraceMessage {
        host: Host,
        message: String,
    },
}

impl PgEvent {
    /// Where it happened. `None`: at whoever the client had asked.
    pub fn host(&self) -> Option<Host> {
        match self {
            PgEvent::JobEnded { host, .. }
            | PgEvent::JobProgress { host, .. }
            | PgEvent::PostmasterGone { host }
            | PgEvent::Checkpointed { host, .. }
            | PgEvent::Acked { host, .. }
            | PgEvent::Removed { host, .. }
            | PgEvent::Rewound { host, .. }
            | PgEvent::Promoted { host, .. }
            | PgEvent::Writable { host }
            | PgEvent::MixedHistories { host, .. }
            | PgEvent::LogicalSlotMade { host }
            | PgEvent::PhysicalSlotMade { host }
            | PgEvent::TraceMessage { host, .. } => Some(*host),
            PgEvent::Failed { .. } => None,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Remover {
    Clone,
    Reinitialize,
    AbandonBootstrap,
    RemoveData,
    /// Somebody, by hand.
    Manual,
}

/// Something that will happen; out of date if what it was meant for is no more.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Step {
    host: Host,
    kind: StepKind,
}

#[derive(Clone, Copy, PartialEq, Debug, Eq)]
enum StepKind {
    /// A server has read its WAL again.
    Ready(Incarnation),
    /// A server that could not start ends.
    StartFails(Incarnation),
    Promoted(Incarnation),
    /// The checkpoint that follows a promotion by itself.
    Checkpoint(Incarnation),
    /// The one that the agent asked for.
    CheckpointAsked(Incarnation),
    /// The plan for the slots is followed at last.
    ApplySlotPlan,
    /// What the agent wants commits to wait for is written at last.
    SyncNamesWritten,
    /// Somebody has the server read its configuration.
    SyncNamesRead,
    /// The checkpointer has heard whether commits wait for anybody.
    SyncNames(u32),
    /// A fast shutdown's last checkpoint is written.
    ShutDown(Incarnation),
    /// The walsenders have waited long enough.
    WalSenderTimeout(Incarnation),
    Archived(Incarnation),
    /// All processes are gone.
    Exited(Incarnation),
    /// The supervisor looks whether SIGQUIT was heard, and kills if not.
    Kill(Incarnation),
    Replay(Incarnation),
    Acknowledge(Incarnation, WriteId),
    Vacuum(Incarnation),
    Recycle(Incarnation),
    /// The standby of this step tries to connect.
    Connect(ConnectionId),
    Accept(ConnectionId, Host),
    Arrive(ConnectionId, Point),
    Confirm(ConnectionId, tamada_model::Lsn),
    /// What did not get through is sent again.
    Resend(ConnectionId),
    /// Both sides would hear of each other now.
    Keepalive(ConnectionId),
    /// The upstream's server closed the connection.
    Closed(ConnectionId),
    Lost(ConnectionId),
    /// The job's present work is done.
    Work(JobId, u32),
    /// The job has waited long enough.
    Deadline(JobId, u32),
    DiskResumes,
}

/// All PostgreSQLs.
#[derive(Debug)]
pub struct PgModel {
    wal: Wal,
    nodes: Vec<Node>,
    archive: archive::Archive,
    rng: Rng,
    /// For what takes the agent's hands long.
    delay_rng: Rng,
    config: PgConfig,
    now: Moment,
    next_pid: u32,
    scheduled: Vec<(Moment, Host, Step)>,
    events: Vec<PgEvent>,
}

impl PgModel {
    pub fn new(hosts: usize, mut rng: Rng, config: PgConfig) -> Self {
        Self {
            delay_rng: rng.clone().fork(2),
            wal: Wal::new(rng.fork(1)),
            nodes: (0..hosts).map(|_| Node::new()).collect(),
            archive: archive::Archive::default(),
            rng,
            config,
            now: Moment::default(),
            next_pid: 1000,
            scheduled: Vec::new(),
            events: Vec::new(),
        }
    }

    pub fn wal(&self) -> &Wal {
        &self.wal
    }

    /// What is flushed on this host, whatever runs there. `None`: no database.
    pub fn data(&self, host: Host) -> Option<Point> {
        self.node(host).point()
    }

    /// There is a database, and no mixture of two.
    pub fn has_intact_data(&self, host: Host) -> bool {
        self.node(host).files().is_some_and(|files| files.unfinished_rewind.is_none())
    }

    /// What a primary here would serve, or a standby would show.
    pub fn visible_position(&self, host: Host) -> Option<Point> {
        let node = self.node(host);
        node.replayed(&self.wal).or_else(|| node.server.as_ref().and_then(|_| node.point()))
    }

    /// A standby that answers, and tells of all that it has: its timeline is the one that it has replayed.
    pub fn reports_all_wal(&self, host: Host) -> bool {
        let node = self.node(host);
        let Some((end, replayed)) = node.point().zip(node.replayed(&self.wal)) else { return false };
        let received = node.recovery().and_then(|recovery| recovery.received);
        let tells_timeline = self.wal.timeline(end.0) == self.wal.timeline(replayed.0);
        node.is_responsive() && tells_timeline && received.max(Some(replayed.1)) == Some(end.1)
    }

    /// A client could write here now.
    pub fn is_writable(&self, host: Host) -> bool {
        self.node(host).is_writable()
    }

    /// It would take writes, if it does not just stand still, or begin anew.
    pub fn is_primary(&self, host: Host) -> bool {
        let is_ending = |server: &node::Server| server.phase.is_ending();
        self.node(host).server.as_ref().is_some_and(|server| !is_ending(server) && server.recovery.is_none())
    }

    /// There is a postmaster, whatever it does.
    pub fn is_running(&self, host: Host) -> bool {
        self.node(host).server.is_some()
    }

    /// What the agent has made of it, and told everybody.
    pub fn role(&self, host: Host) -> Role {
        self.node(host).supervisor.role
    }

    /// What it has goes as soon as its PostgreSQL is down.
    pub fn is_being_reinitialized(&self, host: Host) -> bool {
        self.node(host).work.as_ref().is_some_and(job::RunningJob::copies)
    }

    /// A new cluster that is not ready yet, whether or not somebody still makes it.
    pub fn is_bootstrapping(&self, host: Host) -> bool {
        self.node(host).files().is_some_and(|files| files.is_new)
    }

    /// The WAL that its timeline began with is gone, and nobody had looked.
    pub fn lacks_timeline_fingerprint(&self, host: Host) -> bool {
        let timeline = self.node(host).point().map(|(branch, _)| self.wal.timeline(branch));
        timeline.is_none_or(|timeline| self.fingerprint_of(host, timeline).is_none())
    }

    pub fn has_power(&self, host: Host) -> bool {
        !self.node(host).faults.off
    }

    /// Whom it is configured to stream from.
    pub fn upstream(&self, host: Host) -> Option<Host> {
        self.node(host).files()?.upstream
    }

    /// What lies here starts as a standby.
    pub fn has_standby_signal(&self, host: Host) -> bool {
        self.node(host).files().is_some_and(|files| files.standby_signal)
    }

    /// A long action of the agent is not through yet.
    pub fn has_running_job(&self, host: Host) -> bool {
        self.node(host).work.is_some()
    }

    pub fn system_id(&self, host: Host) -> Option<tamada_model::SystemId> {
        self.node(host).files().map(|files| files.system_id)
    }

    /// What is now due later.
    pub fn take_scheduled(&mut self) -> impl Iterator<Item = (Moment, Host, Step)> + '_ {
        self.scheduled.drain(..)
    }

    pub fn take_events(&mut self) -> Vec<PgEvent> {
        std::mem::take(&mut self.events)
    }

    /// A job of the agent begins.
    pub fn begin(&mut self, host: Host, id: JobId, job: &Job, now: Moment, _net: &mut dyn Net) {
        self.now = now;
        self.begin_job(host, id, job);
    }

    pub fn cancel(&mut self, host: Host, id: JobId, now: Moment) {
        self.now = now;
        self.cancel_job(host, id);
    }

    /// SIGQUIT to the postmaster, and SIGKILL to whatever is left a moment later.
    pub fn fence(&mut self, host: Host, now: Moment) {
        self.now = now;
        self.quit(host);
        let incarnation = self.node(host).incarnation;
        self.schedule_in(host, Duration::from_millis(100), StepKind::Kill(incarnation));
    }

    /// A short command of the agent. It is awaited: whoever calls this tells the agent that it ended.
    pub fn command(&mut self, host: Host, command: &Command, now: Moment, net: &mut dyn Net) {
        self.now = now;
        match command {
            Command::Repoint { upstream, role } => self.repoint(host, upstream, *role),
            Command::SetRole(role) => self.node_mut(host).supervisor.role = *role,
            Command::FireRoleChange(_) | Command::FireOnStart => self.node_mut(host).supervisor.fire_callback(),
            Command::ResumeReplay => self.resume_replay(host),
            Command::MoveHistoryFilesAside => self.move_history_files_aside(host),
            Command::SetSyncNames(names) => self.ask_for_sync_names(host, names),
            Command::SyncSlots(plan) => {
                let is_late = self.node_mut(host).supervisor.slot_plan.replace(plan.clone()).is_some();
                match self.command_delay() {
                    _ if is_late => {}
                    Some(duration_of) => self.schedule_in(host, duration_of, StepKind::ApplySlotPlan),
                    None => self.apply_slot_plan(host, net),
                }
            }
            Command::CheckpointAfterPromote => self.ask_for_checkpoint(host),
        }
    }

    /// How long a command goes on by itself.
    fn command_delay(&mut self) -> Option<Duration> {
        let is_late = self.delay_rng.ratio(1, 32) && self.config.commands_may_be_late;
        is_late.then(|| self.delay_rng.between(Duration::ZERO, Duration::from_secs(8)))
    }

    fn apply_slot_plan(&mut self, host: Host, net: &mut dyn Net) {
        let Some(plan) = self.node_mut(host).supervisor.slot_plan.take() else { return };
        self.sync_slots(host, &plan);
        self.sync_logical_slots(host, &plan, net);
    }

    /// A client's transaction. `true`: it is being executed, and how it ended comes as news.
    pub fn write(&mut self, host: Host, id: WriteId, now: Moment, net: &mut dyn Net) -> bool {
        self.now = now;
        self.execute(host, id, net)
    }

    /// What was due is done now, if it still is to be.
    pub fn run_step(&mut self, step: Step, now: Moment, net: &mut dyn Net) {
        self.now = now;
        if let Some(stalled) = self.blocked_by(step) {
            self.node_mut(stalled).faults.postponed.push(step);
            return;
        }
        let host = step.host;
        match step.kind {
            StepKind::Ready(incarnation) if self.is_alive(host, incarnation) => self.ready(host, net),
            StepKind::StartFails(incarnation) if self.is_alive(host, incarnation) => self.die(host),
            StepKind::Promoted(incarnation) if self.is_alive(host, incarnation) => self.promoted(host, net),
            StepKind::Checkpoint(incarnation) if self.is_alive(host, incarnation) => self.checkpoint_online(host, net),
            StepKind::ApplySlotPlan => self.apply_slot_plan(host, net),
            StepKind::SyncNamesWritten => self.sync_names_written_late(host),
            StepKind::SyncNamesRead => self.sync_names_read(host),
            StepKind::SyncNames(reload) => self.checkpointer_reloaded(host, reload),
            StepKind::CheckpointAsked(incarnation) => self.checkpoint_asked(host, incarnation, net),
            StepKind::ShutDown(incarnation) if self.is_alive(host, incarnation) => self.shut_down(host, net),
            StepKind::WalSenderTimeout(incarnation) if self.is_alive(host, incarnation) => self.walsender_timeout(host),
            StepKind::Archived(incarnation) if self.is_alive(host, incarnation) => self.archived(host),
            StepKind::Exited(incarnation) if self.is_alive(host, incarnation) => self.die(host),
            StepKind::Kill(incarnation) if self.is_alive(host, incarnation) => self.kill(host),
            StepKind::Replay(incarnation) if self.is_alive(host, incarnation) => self.replay(host),
            StepKind::Acknowledge(incarnation, write) if self.is_alive(host, incarnation) => {
                self.flushed_locally(host, write)
            }
            StepKind::Vacuum(incarnation) if self.is_alive(host, incarnation) => self.vacuum(host, net),
            StepKind::Recycle(incarnation) if self.is_alive(host, incarnation) => self.recycle(host, net),
            StepKind::Ready(_)
            | StepKind::StartFails(_)
            | StepKind::Promoted(_)
            | StepKind::Checkpoint(_)
            | StepKind::ShutDown(_)
            | StepKind::WalSenderTimeout(_)
            | StepKind::Archived(_)
            | StepKind::Exited(_)
            | StepKind::Kill(_)
            | StepKind::Replay(_)
            | StepKind::Acknowledge(_, _)
            | StepKind::Vacuum(_)
            | StepKind::Recycle(_) => {}
            StepKind::Connect(serial) => self.connect(host, serial, net),
            StepKind::Accept(serial, upstream) => self.accept(host, serial, upstream, net),
            StepKind::Arrive(serial, point) => self.arrive(host, serial, point, net),
            StepKind::Confirm(serial, flushed) => self.confirm(host, serial, flushed),
            StepKind::Resend(serial) => self.resend(host, serial, net),
            StepKind::Keepalive(serial) => self.keepalive(host, serial, net),
            StepKind::Closed(serial) => self.closed(host, serial, net),
            StepKind::Lost(serial) => self.lost(host, serial),
            StepKind::Work(id, tick) => self.work_done(host, id, tick, net),
            StepKind::Deadline(id, tick) => self.deadline_passed(host, id, tick),
            StepKind::DiskResumes => self.disk_resumes(host),
        }
    }

    fn is_alive(&self, host: Host, incarnation: Incarnation) -> bool {
        let node = self.node(host);
        node.incarnation == incarnation && node.server.is_some()
    }

    /// The host whose standing still holds up this step.
    fn blocked_by(&self, step: Step) -> Option<Host> {
        let node = self.node(step.host);
        let actor = match step.kind {
            // The network and the agent go on; what the agent runs waits for the disk as well.
            StepKind::Keepalive(_)
            | StepKind::WalSenderTimeout(_)
            | StepKind::Closed(_)
            | StepKind::Deadline(_, _)
            | StepKind::Kill(_)
            | StepKind::DiskResumes => None,
            StepKind::Work(_, _) => node.faults.hung.then_some(step.host),
            StepKind::Confirm(_, _) | StepKind::Resend(_) => node.connection().map(|link| link.upstream),
            StepKind::Ready(_)
            | StepKind::StartFails(_)
            | StepKind::Promoted(_)
            | StepKind::Checkpoint(_)
            | StepKind::CheckpointAsked(_)
            | StepKind::SyncNamesWritten
            | StepKind::SyncNamesRead
            | StepKind::ApplySlotPlan
            | StepKind::SyncNames(..)
            | StepKind::ShutDown(_)
            | StepKind::Archived(_)
            | StepKind::Exited(_)
            | StepKind::Replay(_)
            | StepKind::Acknowledge(_, _)
            | StepKind::Vacuum(_)
            | StepKind::Recycle(_)
            | StepKind::Connect(_)
            | StepKind::Accept(_, _)
            | StepKind::Arrive(_, _)
            | StepKind::Lost(_) => Some(step.host),
        };
        actor.filter(|host| self.node(*host).faults.is_stalled())
    }

    fn node(&self, host: Host) -> &Node {
        &self.nodes[host.0]
    }

    fn node_mut(&mut self, host: Host) -> &mut Node {
        &mut self.nodes[host.0]
    }

    fn hosts(&self) -> impl Iterator<Item = Host> + use<> {
        (0..self.nodes.len()).map(Host)
    }

    /// Whom an address leads to: members' hosts are called like them.
    fn host_of(&self, upstream: &Upstream) -> Option<Host> {
        let name = match upstream {
            Upstream::None => return None,
            Upstream::Member(member) => member.name.as_str(),
            Upstream::Remote(remote) => remote.host.as_deref()?,
        };
        self.hosts().find(|host| host.name() == name)
    }

    fn schedule_in(&mut self, host: Host, after: Duration, kind: StepKind) {
        self.schedule_at(self.now + after, host, kind);
    }

    fn schedule_at(&mut self, moment: Moment, host: Host, kind: StepKind) {
        self.scheduled.push((moment, host, Step { host, kind }));
    }

    /// How long something takes here, in milliseconds.
    fn duration_of(&mut self, host: Host, least: u64, most: u64) -> Duration {
        let span = self.rng.between(Duration::from_millis(least), Duration::from_millis(most));
        span * self.node(host).faults.slow
    }

    /// After so many milliseconds, if the same server still runs then.
    fn schedule_for_server(&mut self, host: Host, least: u64, most: u64, kind: fn(Incarnation) -> StepKind) {
        let (incarnation, after) = (self.node(host).incarnation, self.duration_of(host, least, most));
        self.schedule_in(host, after, kind(incarnation));
    }

    fn emit(&mut self, event: PgEvent) {
        self.events.push(event);
    }

    fn trace(&mut self, host: Host, message: impl Into<String>) {
        self.events.push(PgEvent::TraceMessage { host, message: message.into() });
    }

    /// What a calendar shows that is right.
    fn wall_at(moment: Moment) -> tamada_model::Wall {
        Clock::default().now(moment).wall
    }

    fn set_role(&mut self, host: Host, role: Role) {
        self.node_mut(host).supervisor.role = role;
    }
}
