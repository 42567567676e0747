//! One simulated member: its agent, and the state that the driver keeps around the agent.

use std::collections::BTreeMap;
use std::sync::Arc;

use tamada_core::{Agent, Arm, DcsWrite, Event, JobId, Setup};
use tamada_dcs_lock::name::{Claimant, KeyWrite, NameClaim, Ownership};
use tamada_model::{Cluster, KeyVersion, Mono, PostgresFacts, Reply, Report};

use crate::dcs::{Client, Request};
use crate::world::{SimEvent, Watchdog};
use crate::{Clock, Host, Moment};

pub struct Member {
    pub host: Host,
    pub clock: Clock,
    /// The local configuration, with `/config` from the DCS applied on top.
    pub setup: Setup,
    pub process: AgentProcess,
    /// Changes whenever the agent starts or exits, so that events for an earlier process are dropped.
    pub epoch: u32,
    /// How often the host has lost power.
    pub reboots: u32,
    /// While an agent with an ID is starting, and (next field) once it has its name.
    pub claimant: Option<Claimant>,
    pub ownership: Option<Ownership>,
    pub dcs: Client,
    pub pending_requests: BTreeMap<u64, PendingRequest>,
    pub next_request_id: u64,
    /// The version of `/config` that the agent has applied.
    pub config: Option<KeyVersion>,
    /// The report from which the REST API answers.
    pub report: Option<Arc<Report>>,
    /// The number of active faults that keep the agent from being restarted.
    pub held_down: u32,
    pub agent_state: RunState,
    pub host_state: RunState,
    /// Events that arrived while the agent or host was frozen, in order.
    pub deferred: Vec<SimEvent>,
    /// The agent's next timer. Any other tick in the queue is outdated.
    pub tick: Option<Moment>,
    pub guard: Guard,
    /// The kernel watchdog, while it is armed.
    pub watchdog: Option<Watchdog>,
    /// When the host last resumed from suspend. Work that was in progress completes right after that.
    pub resumed_at: Option<Moment>,
    /// When the last successful renewal was sent, in true time, and its TTL. The DCS granted it, or the other members
    /// did in failsafe mode.
    pub renewed: Option<(Moment, std::time::Duration)>,
    /// The agent's last REST reply, kept for `POST /failsafe`.
    pub failsafe_reply: Option<Reply>,
    /// The number of HA cycles, to detect busy loops.
    pub cycles: u64,
}

/// The state of the agent's process.
pub enum AgentProcess {
    Dead,
    /// Started and waiting for the DCS. If that takes too long, the agent stops a primary that it finds running.
    Starting(Starting),
    Up(Box<Agent>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Starting {
    pub since: Mono,
    pub stopping: bool,
}

/// The state of an agent or a host. Events for a frozen one are deferred.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RunState {
    Running,
    Frozen,
    /// The host has no power.
    Off,
}

/// A DCS request that has no response yet.
pub struct PendingRequest {
    pub request: Request,
    pub sent_at: Moment,
    pub deadline: Moment,
    pub kind: RequestKind,
}

pub enum RequestKind {
    /// The first read after the agent's start.
    InitialRead,
    Observe(PendingObservation),
    Write {
        renews: bool,
        /// It asks for a lock that this agent does not hold.
        acquires: bool,
    },
    Extend(tamada_core::HeldLease),
    /// The client reads the cluster before it sends this write of the lock.
    ReadBefore(Box<DcsWrite>),
    /// The write of the member key by an agent without an ID.
    Touch,
    MemberKey(Box<KeyWrite>, KeyPurpose),
    /// The client writes the member key by itself while it does not trust the DCS.
    KeepAlive,
}

/// Why an agent with an ID writes its member key.
pub enum KeyPurpose {
    /// It is starting, and has read this cluster.
    Claim(Box<NameClaim>, Arc<Cluster>),
    Publish,
    /// The DCS has granted the request for the lock that was sent then.
    ConfirmLock(Moment),
    /// This read has shown the key of an earlier agent.
    Replace(PendingObservation, Arc<Cluster>),
}

pub struct PendingObservation {
    pub asked_at: Mono,
    /// If PostgreSQL has not replied by then, it is reported as unresponsive.
    pub until: Mono,
    pub facts: PendingProbe,
}

/// The agent probes PostgreSQL concurrently with its DCS read, so the probe may see the state before or after the read.
pub enum PendingProbe {
    Early(Arc<PostgresFacts>),
    Late { leader_timeline: Option<tamada_model::Timeline> },
}

/// The guard process, which outlives the agent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Guard {
    pub arm: Arm,
    pub alive: bool,
    /// The guard was disarmed for a pause, and no agent has rearmed it since.
    pub disarmed_for_pause: bool,
    /// Counts changes, so that timers set before a change are ignored.
    pub version: u32,
}

/// An event for an agent. It is dropped if the agent has been restarted in the meantime.
#[derive(Debug)]
pub struct AgentEvent {
    pub epoch: u32,
    /// Boxed, because events are large and the queue holds many.
    pub event: Box<Event>,
}

impl Member {
    pub fn now(&self, at: Moment) -> tamada_model::Now {
        self.clock.now(at)
    }

    pub fn agent(&self) -> Option<&Agent> {
        match &self.process {
            AgentProcess::Up(agent) => Some(agent),
            AgentProcess::Dead | AgentProcess::Starting(_) => None,
        }
    }

    pub fn agent_mut(&mut self) -> Option<&mut Agent> {
        match &mut self.process {
            AgentProcess::Up(agent) => Some(agent),
            AgentProcess::Dead | AgentProcess::Starting(_) => None,
        }
    }

    /// Whether the agent's process exists and is not frozen.
    pub fn is_responsive(&self) -> bool {
        let alive = match self.process {
            AgentProcess::Dead => false,
            AgentProcess::Starting(_) | AgentProcess::Up(_) => true,
        };
        alive && self.agent_state == RunState::Running && self.host_state == RunState::Running
    }

    /// Whether `GET /primary` would return 200 now.
    pub fn reports_primary(&self, at: Moment) -> bool {
        let up = self.agent().is_some() && self.is_responsive();
        up && self.report.as_ref().is_some_and(|report| report.is_locked(self.clock.mono(at)))
    }

    pub fn add_request(&mut self, pending: PendingRequest) -> u64 {
        self.next_request_id += 1;
        self.pending_requests.insert(self.next_request_id, pending);
        self.next_request_id
    }

    pub fn cluster(&self) -> Option<&Arc<Cluster>> {
        self.report.as_ref()?.cluster.as_ref()
    }
}

/// The ID of the job with which a starting agent stops a primary that its predecessor left running.
pub const ORPHAN: JobId = 0;
