//! The agent's inputs ([`Event`]) and outputs ([`Effect`]).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tamada_model::{
    Cluster, Document, Job, JobEnd, LostLock, Me, Member, MemberName, Mono, PeerResponse, PostgresFacts, Reply, Report,
    Request, Settings, Severity, ShutdownPosition, State, Timeline, UpgradeCheck, UpgradeTask, WatchedHost,
    WriteOutcome,
};

use crate::types::action::{Command, DcsWrite};
use crate::types::decision::{Exit, Fact, Note};
use crate::types::fencing::{GuardState, WatchdogState};
use crate::types::lease::HeldLease;
use crate::types::view::{Gathered, PeerQuery};

use super::Arm;

pub type JobId = u64;
pub type RequestId = u64;

/// The agent's configuration, given at start and again after every change.
#[derive(Clone, PartialEq, Debug)]
pub struct Setup {
    pub me: Me,
    pub settings: Settings,
    /// The dynamic configuration in force.
    pub dynamic: Document,
}

#[derive(Clone, PartialEq, Debug)]
pub enum Event {
    /// Something may have changed: run an HA cycle.
    Wake,
    /// The instant returned by [`super::Agent::next_wake`] has come.
    Tick,
    Observed {
        /// When the read of the DCS was sent.
        asked_at: Mono,
        cluster: Result<Arc<Cluster>, String>,
        postgres: Arc<PostgresFacts>,
    },
    /// The facts that [`Effect::Gather`] requested.
    Gathered(Box<Gathered>),
    /// The result of an [`Effect::Ask`].
    Answered(MemberName, PeerResponse),
    /// The DCS has granted this ttl. The driver sends it before the result of each write that gains or renews the lock,
    /// and before an observation if it already knows the ttl.
    TtlGranted(Duration),
    /// The DCS write in flight has ended.
    WriteDone(WriteOutcome),
    /// The DCS has granted what an [`Effect::ExtendLease`] requested.
    LeaseExtended(HeldLease),
    /// The command in flight has ended.
    CommandDone,
    /// The write of the member key has ended, successfully or not.
    MemberPublished,
    JobProgress {
        id: JobId,
        state: Option<State>,
        shut_down: Option<ShutdownPosition>,
    },
    JobEnded {
        id: JobId,
        end: JobEnd,
    },
    TaskEnded {
        id: JobId,
        result: Result<UpgradeCheck, String>,
    },
    /// The checkpoint after promotion ended; true when pg_control shows the current timeline.
    Checkpointed(bool),
    Request(RequestId, Request),
    /// The configuration has changed.
    Setup(Box<Setup>),
    Guard(GuardState),
    Watchdog(WatchdogState),
    /// The hosts of the last [`Effect::Watch`] that do not answer. It replaces the previous set.
    Silent(BTreeSet<MemberName>),
    Shutdown,
    /// Another agent has taken this member's name, as the message says. The driver sends it before the observation
    /// whose read has shown that.
    NameLost(String),
}

/// An output of the agent. The driver carries out effects in the order in which they are returned.
#[derive(Clone, PartialEq, Debug)]
pub enum Effect {
    /// Read the DCS and probe PostgreSQL; answered by [`Event::Observed`].
    Observe {
        timeout: Duration,
        leader_timeline: Option<Timeline>,
    },
    /// Answered by [`Event::Gathered`].
    Gather(BTreeSet<Fact>),
    /// Answered by [`Event::WriteDone`].
    Dcs {
        write: DcsWrite,
        timeout: Duration,
    },
    /// Answered by [`Event::CommandDone`].
    Command(Command),
    /// Answered by [`Event::JobEnded`].
    Start(JobId, Job),
    Cancel(JobId),
    /// Send SIGQUIT to the postmaster at once, even while a job runs.
    Fence,
    /// Pass this to the guard and the watchdog before carrying out any later effect.
    Guard(Arm),
    /// Shorten the guard deadline that the previous agent process left to this lease, if it is later.
    GuardAtMost(HeldLease),
    Reply(RequestId, Reply),
    Log(Note),
    /// Log the HA cycle's status message.
    LogStatus {
        message: String,
        is_heartbeat: bool,
    },
    PublishReport(Arc<Report>),
    /// Write the member key; answered by [`Event::MemberPublished`].
    PublishMember {
        record: Box<Member>,
        timeout: Duration,
    },
    Exit(Exit),
    /// Log the `Why:` and `Hint:` lines that explain the status message.
    LogExplanation(Severity, String),
    /// The leader race has found that this lease cannot make a second primary, so the DCS client need not wait for it.
    DismissLostLock(LostLock),
    /// Another member may have taken over, so the DCS client must not count on the rest of this member's lease.
    GiveUpLease,
    /// Answered by [`Event::TaskEnded`]. It runs concurrently with jobs, and is cancelled like one.
    StartTask(JobId, UpgradeTask),
    /// Probe these hosts from now on, and no others; answered by [`Event::Silent`] on each change.
    Watch(Vec<WatchedHost>),
    /// Query a member while the HA cycles go on; answered by [`Event::Answered`].
    Ask(PeerQuery),
    /// Request this lease from the voters' memory while the HA cycles go on. Only a success is answered, by
    /// [`Event::LeaseExtended`].
    ExtendLease(HeldLease),
}
