//! One member: its agent, and what a process remembers around the agent.

use std::collections::BTreeMap;
use std::sync::Arc;

use tamada_core::{Agent, Arm, Event, JobId, Setup};
use tamada_model::{Cluster, KeyVersion, Mono, PostgresFacts, Reply, Report};

use crate::dcs::{Client, Request};
use crate::world::{SimEvent, Watchdog};
use crate::{Clock, Host, Moment};

pub struct Member {
    pub host: Host,
    pub clock: Clock,
    /// As its file says; the store's configuration is laid over it.
    pub setup: Setup,
    pub process: AgentProcess,
    /// Counts the lives of the agent: what belongs to an earlier one is not for this.
    pub epoch: u32,
    pub dcs: Client,
    pub pending_requests: BTreeMap<u64, PendingRequest>,
    pub next_request_id: u64,
    /// The version of `/config` that is in force.
    pub config: Option<KeyVersion>,
    /// What its REST thread answers from.
    pub report: Option<Arc<Report>>,
    /// Whoever stops or kills it does not want it to be started again yet, by so many faults.
    pub held_down: u32,
    pub agent_state: RunState,
    pub host_state: RunState,
    /// What would have been heard meanwhile, in order.
    pub deferred: Vec<SimEvent>,
    /// When the agent wants to be woken; a tick that was planned before is none.
    pub tick: Option<Moment>,
    pub guard: Guard,
    /// The kernel's, while it counts.
    pub watchdog: Option<Watchdog>,
    /// When it woke from being suspended: what had been under way then ends in the next instants.
    pub resumed_at: Option<Moment>,
    /// Since when each renewal that succeeded counts, in true time: the latest, and the ttl asked for. The store's, or by
    /// consent of all others.
    pub renewed: Option<(Moment, std::time::Duration)>,
    /// What it has just said to one that wants to lead on without the store.
    pub failsafe_reply: Option<Reply>,
    /// Passes, for those who watch that nobody spins.
    pub cycles: u64,
}

/// The agent's process.
pub enum AgentProcess {
    Dead,
    /// Started, and waiting for the store; stops a primary that it finds if that takes too long.
    Starting(Starting),
    Up(Box<Agent>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Starting {
    pub since: Mono,
    pub stopping: bool,
}

/// Whether something is carried on, or stands still with all that reaches it waiting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RunState {
    Running,
    Frozen,
    /// A host without power.
    Off,
}

/// A request to the store that has no answer yet.
pub struct PendingRequest {
    pub request: Request,
    pub sent_at: Moment,
    pub deadline: Moment,
    pub kind: RequestKind,
}

pub enum RequestKind {
    /// The agent was started and reads for the first time.
    InitialRead,
    Observe {
        asked_at: Mono,
        /// A PostgreSQL that has not answered by then is told as silent.
        until: Mono,
        facts: PendingProbe,
    },
    Write {
        renews: bool,
    },
    Touch,
}

/// PostgreSQL is looked at before or after the store's answer: nothing orders the two.
pub enum PendingProbe {
    Early(Arc<PostgresFacts>),
    Late { leader_timeline: Option<tamada_model::Timeline> },
}

/// The second process, which outlives the agent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Guard {
    pub arm: Arm,
    pub alive: bool,
    /// It was let go because of a pause, and nobody has looked after the member since the pause ended.
    pub disarmed_for_pause: bool,
    /// Counts changes: an alarm that was set before one is none.
    pub version: u32,
}

/// What the agent is to hear, unless it is another by then.
#[derive(Debug)]
pub struct AgentEvent {
    pub epoch: u32,
    /// It is large, and much waits in the queue.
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

    /// The agent's process is there and not stopped.
    pub fn is_responsive(&self) -> bool {
        let alive = match self.process {
            AgentProcess::Dead => false,
            AgentProcess::Starting(_) | AgentProcess::Up(_) => true,
        };
        alive && self.agent_state == RunState::Running && self.host_state == RunState::Running
    }

    /// Whether `/primary` would be answered with 200, were it asked now.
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

/// Jobs that nobody's agent asked for: the stop of a primary that a waking agent finds.
pub const ORPHAN: JobId = 0;
