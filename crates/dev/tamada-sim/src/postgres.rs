//! A model of PostgreSQL: the servers on all hosts, their data directories, and replication between them.
//!
//! It models what the agent's decisions depend on: what survives each kind of crash, when a standby may stream, when a
//! commit is acknowledged, the order of a shutdown, and what an interrupted job leaves behind. A member's WAL is a
//! position in the shared tree of [`Wal`], never a copy. The agent learns only what `tamada-postgres` would report.
//!
//! ```text
//! World ── begin, command, write, faults ──► PgModel ── scheduled steps
//!   ▲                                           │
//!   └──────────── PgEvent ◄─────────────────────┴── run_step(step)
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
use crate::{Clock, Host, Moment, Rng, Twins};
use node::Node;

pub use crate::wal::WriteId;
pub use commit::SyncNames;
pub use faults::DiskSnapshot;
pub use logical::Decoded;
pub use recycle::Received;

/// Numbers the successive servers on a host.
pub(crate) type Incarnation = u32;
/// Numbers a host's successive replication connections.
pub(crate) type ConnectionId = u32;

/// The current latency between two hosts. `None`: the link is cut or a host has no power. A TCP connection survives
/// that for a while.
pub trait Net {
    fn delay(&mut self, from: Host, to: Host) -> Option<Duration>;
}

/// The configuration of all simulated servers.
#[derive(Clone, Debug)]
pub struct PgConfig {
    pub use_slots: bool,
    pub use_pg_rewind: bool,
    /// `wal_receiver_timeout` and `wal_sender_timeout`.
    pub replication_timeout: Duration,
    /// `wal_retrieve_retry_interval`
    pub retry_interval: Duration,
    /// pg_rewind connects as a superuser, so the agent can run a checkpoint on the source itself.
    pub rewind_may_checkpoint: bool,
    /// The host at the remote site. Replication to and from it uses no slots.
    pub remote_site: Option<Host>,
    /// Both have the `application_name` and the slot of the original.
    pub twins: Option<Twins>,
    /// These hosts get their WAL from the archive only.
    pub nostream_hosts: Vec<Host>,
    /// There is a logical replication consumer. Vacuum is simulated only in that case.
    pub has_consumer: bool,
    /// Periodic checkpoints remove WAL that is no longer needed.
    pub recycles_wal: bool,
    pub has_unlogged_tables: bool,
    /// Some commands complete after the agent has stopped waiting, as under heavy load or with a slow disk.
    pub commands_may_be_late: bool,
    /// The checkpointer may take seconds to process a reload.
    pub checkpointer_may_be_busy: bool,
    /// As in PostgreSQL, a standby that finds a new timeline does not wait for `retry_interval`. Without this, the
    /// connection breaks at the upstream's promotion.
    pub follows_promotion_at_once: bool,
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
            twins: None,
            nostream_hosts: Vec::new(),
            has_consumer: false,
            recycles_wal: false,
            has_unlogged_tables: false,
            commands_may_be_late: false,
            checkpointer_may_be_busy: true,
            follows_promotion_at_once: false,
            mutation: Mutation::none(),
        }
    }
}

/// An event that the PostgreSQL model reports to the simulator.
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
    /// A commit was acknowledged to the client.
    Acked {
        write: WriteId,
        host: Host,
        at: Point,
    },
    /// The client got an error. `certain`: the write is not in the WAL.
    Failed {
        write: WriteId,
        certain: bool,
    },
    /// A data directory was removed.
    Removed {
        host: Host,
        by: RemovedBy,
        had: Point,
        /// An unfinished rewind had not made it unreadable.
        was_intact: bool,
    },
    /// pg_rewind discarded the WAL past the fork point.
    Rewound {
        host: Host,
        from: Point,
        to: Point,
    },
    Promoted {
        host: Host,
        branch: BranchId,
    },
    /// A primary accepts connections, after a bootstrap, start, promotion or crash recovery.
    Writable {
        host: Host,
    },
    /// A standby took WAL from an upstream with the same timeline ID but a different history.
    MixedHistories {
        host: Host,
        upstream: Host,
    },
    /// A missing logical slot was created at the current position.
    LogicalSlotMade {
        host: Host,
    },
    /// A missing physical slot was created, and retains WAL from now on.
    PhysicalSlotMade {
        host: Host,
    },
    /// A line for the trace.
    TraceMessage {
        host: Host,
        message: String,
    },
}

impl PgEvent {
    /// `None` for a failed write, which does not record its host.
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
pub enum RemovedBy {
    Clone,
    Reinitialize,
    /// A reinitialization that keeps the data in another directory, which no agent reads.
    SetAside,
    AbandonBootstrap,
    /// An operator, with `rm -rf`.
    Manual,
}

/// A scheduled step. It is ignored if its server, connection or job no longer exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Step {
    host: Host,
    kind: StepKind,
}

#[derive(Clone, Copy, PartialEq, Debug, Eq)]
enum StepKind {
    /// The server has finished its startup recovery.
    Ready(Incarnation),
    /// The server fails to start and exits.
    StartFails(Incarnation),
    Promoted(Incarnation),
    /// The checkpoint that PostgreSQL runs by itself after a promotion.
    Checkpoint(Incarnation),
    /// A checkpoint that the agent requested.
    CheckpointAsked(Incarnation),
    /// A delayed slot plan is applied.
    ApplySlotPlan,
    /// A delayed write of `synchronous_standby_names` completes.
    SyncNamesWritten,
    /// An unrelated reload makes the server read that setting.
    SyncNamesRead,
    /// The checkpointer processes a reload of `synchronous_standby_names`.
    SyncNames(u32),
    /// A fast shutdown has written its shutdown checkpoint.
    ShutDown(Incarnation),
    /// The walsenders stop waiting for their standbys during a shutdown.
    WalSenderTimeout(Incarnation),
    Archived(Incarnation),
    /// All server processes have exited.
    Exited(Incarnation),
    /// SIGKILL, if the server has not exited after SIGQUIT.
    Kill(Incarnation),
    Replay(Incarnation),
    Acknowledge(Incarnation, WriteId),
    Vacuum(Incarnation),
    Recycle(Incarnation),
    /// The standby tries to connect to its upstream.
    Connect(ConnectionId),
    Accept(ConnectionId, Host),
    Arrive(ConnectionId, Point),
    Confirm(ConnectionId, tamada_model::Lsn),
    /// TCP retransmits.
    Resend(ConnectionId),
    /// Both ends of the connection exchange keepalives.
    Keepalive(ConnectionId),
    /// The upstream server has closed the connection.
    Closed(ConnectionId),
    Lost(ConnectionId),
    /// The job's current activity completes.
    Work(JobId, u32),
    /// The job's wait times out.
    Deadline(JobId, u32),
    DiskResumes,
}

/// The PostgreSQL servers of all hosts.
#[derive(Debug)]
pub struct PgModel {
    wal: Wal,
    nodes: Vec<Node>,
    archive: archive::Archive,
    rng: Rng,
    /// A separate generator for the delays of the agent's commands.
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

    /// The host whose name is this host's member name.
    pub fn member_of(&self, host: Host) -> Host {
        self.config.twins.filter(|twins| twins.clone == host).map_or(host, |twins| twins.original)
    }

    pub fn member_name(&self, host: Host) -> &'static str {
        self.member_of(host).name()
    }

    pub fn twin_of(&self, host: Host) -> Option<Host> {
        self.config.twins?.other(host)
    }

    /// The end of the flushed WAL on this host, whether or not a server runs. `None`: there is no database.
    pub fn data(&self, host: Host) -> Option<Point> {
        self.node(host).point()
    }

    /// Whether there is a database without an unfinished rewind.
    pub fn has_intact_data(&self, host: Host) -> bool {
        self.node(host).files().is_some_and(|files| files.unfinished_rewind.is_none())
    }

    /// Whether this is a responsive standby that reports its true end of WAL, and has replayed up to its latest
    /// timeline.
    pub fn reports_all_wal(&self, host: Host) -> bool {
        let node = self.node(host);
        let Some((end, replayed)) = node.point().zip(node.replayed(&self.wal)) else { return false };
        let received = node.recovery().and_then(|recovery| recovery.received);
        let reports_timeline = self.wal.timeline(end.0) == self.wal.timeline(replayed.0);
        node.is_responsive() && reports_timeline && received.max(Some(replayed.1)) == Some(end.1)
    }

    /// Whether a client could write here now.
    pub fn is_writable(&self, host: Host) -> bool {
        self.node(host).is_writable()
    }

    /// Whether a primary runs here. It may be frozen or in crash recovery.
    pub fn is_primary(&self, host: Host) -> bool {
        let is_ending = |server: &node::Server| server.phase.is_ending();
        self.node(host).server.as_ref().is_some_and(|server| !is_ending(server) && server.recovery.is_none())
    }

    /// Whether a postmaster exists, in any state.
    pub fn is_running(&self, host: Host) -> bool {
        self.node(host).server.is_some()
    }

    /// The role that the agent has recorded and publishes.
    pub fn role(&self, host: Host) -> Role {
        self.node(host).supervisor.role
    }

    /// Whether a running job is about to replace this data with a base backup.
    pub fn is_being_reinitialized(&self, host: Host) -> bool {
        self.node(host).work.as_ref().is_some_and(job::RunningJob::copies)
    }

    /// Whether the data comes from a bootstrap that has not finished, even if its job no longer runs.
    pub fn is_bootstrapping(&self, host: Host) -> bool {
        self.node(host).files().is_some_and(|files| files.is_new)
    }

    /// Whether the first record of the current timeline was removed before the agent saved its fingerprint.
    pub fn lacks_timeline_fingerprint(&self, host: Host) -> bool {
        let timeline = self.node(host).point().map(|(branch, _)| self.wal.timeline(branch));
        timeline.is_none_or(|timeline| self.fingerprint_of(host, timeline).is_none())
    }

    pub fn has_power(&self, host: Host) -> bool {
        !self.node(host).faults.off
    }

    /// The host named in `primary_conninfo`.
    pub fn upstream(&self, host: Host) -> Option<Host> {
        self.node(host).files()?.upstream
    }

    pub fn has_standby_signal(&self, host: Host) -> bool {
        self.node(host).files().is_some_and(|files| files.standby_signal)
    }

    /// Whether the host has this slot, and could drop it.
    pub fn has_idle_slot(&self, host: Host, name: &str) -> bool {
        self.node(host).files().is_some_and(|files| files.slots.get(name).is_some_and(|slot| !slot.active))
    }

    pub fn has_running_job(&self, host: Host) -> bool {
        self.node(host).work.is_some()
    }

    pub fn system_id(&self, host: Host) -> Option<tamada_model::SystemId> {
        self.node(host).files().map(|files| files.system_id)
    }

    /// The steps scheduled since the last call.
    pub fn take_scheduled(&mut self) -> impl Iterator<Item = (Moment, Host, Step)> + '_ {
        self.scheduled.drain(..)
    }

    pub fn take_events(&mut self) -> Vec<PgEvent> {
        std::mem::take(&mut self.events)
    }

    /// Starts one of the agent's jobs.
    pub fn begin(&mut self, host: Host, id: JobId, job: &Job, now: Moment, _net: &mut dyn Net) {
        self.now = now;
        self.begin_job(host, id, job);
    }

    pub fn cancel(&mut self, host: Host, id: JobId, now: Moment) {
        self.now = now;
        self.cancel_job(host, id);
    }

    /// Sends SIGQUIT to the postmaster, and SIGKILL to the remaining processes a moment later.
    pub fn fence(&mut self, host: Host, now: Moment) {
        self.now = now;
        self.quit(host);
        let incarnation = self.node(host).incarnation;
        self.schedule_in(host, Duration::from_millis(100), StepKind::Kill(incarnation));
    }

    /// Runs one of the agent's short commands. The caller notifies the agent of its completion.
    pub fn command(&mut self, host: Host, command: &Command, now: Moment, net: &mut dyn Net) {
        self.now = now;
        match command {
            Command::Repoint { upstream, role } => self.repoint(host, upstream, *role),
            Command::SetRole(role) => self.node_mut(host).supervisor.role = *role,
            Command::FireRoleChange(_) | Command::FireOnStart => self.node_mut(host).supervisor.fire_callback(),
            Command::ReconnectNow => self.reconnect_now(host),
            Command::ForgetReplacement => {
                if let Some(files) = self.node_mut(host).files_mut() {
                    files.replaced = None;
                }
            }
            Command::ResumeReplay => self.resume_replay(host),
            Command::TerminateConflicts => unreachable!("no simulated query blocks replay"),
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

    /// How long a command keeps running after the agent has stopped waiting. Usually `None`.
    fn command_delay(&mut self) -> Option<Duration> {
        let is_late = self.delay_rng.ratio(1, 32) && self.config.commands_may_be_late;
        is_late.then(|| self.delay_rng.between(Duration::ZERO, Duration::from_secs(8)))
    }

    fn apply_slot_plan(&mut self, host: Host, net: &mut dyn Net) {
        let Some(plan) = self.node_mut(host).supervisor.slot_plan.take() else { return };
        self.sync_slots(host, &plan);
        self.sync_logical_slots(host, &plan, net);
    }

    /// Starts a client transaction. If this returns `true`, the result follows as a [`PgEvent`].
    pub fn write(&mut self, host: Host, id: WriteId, now: Moment, net: &mut dyn Net) -> bool {
        self.now = now;
        self.execute(host, id, net)
    }

    /// Runs a scheduled step, unless it is outdated.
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

    /// The frozen or hung host that this step has to wait for, if any.
    fn blocked_by(&self, step: Step) -> Option<Host> {
        let node = self.node(step.host);
        let actor = match step.kind {
            // The network and the agent keep running. The agent's jobs do wait for a hung disk.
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

    /// Resolves an upstream's address.
    fn host_of(&self, upstream: &Upstream) -> Option<Host> {
        let name = match upstream {
            Upstream::None => return None,
            Upstream::Member(member) => member.host.as_str(),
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

    /// A random duration in this range of milliseconds, multiplied by the host's slowdown.
    fn duration_of(&mut self, host: Host, least: u64, most: u64) -> Duration {
        let span = self.rng.between(Duration::from_millis(least), Duration::from_millis(most));
        span * self.node(host).faults.slow
    }

    /// Schedules a step after a random number of milliseconds. It runs only if the same server is still up.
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

    /// The time on a correct wall clock.
    fn wall_at(moment: Moment) -> tamada_model::Wall {
        Clock::default().now(moment).wall
    }

    fn set_role(&mut self, host: Host, role: Role) {
        self.node_mut(host).supervisor.role = role;
    }
}
