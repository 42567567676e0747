//! Faults as values. The swarm generates them, scenarios list them, and shrinking removes them.

use std::time::Duration;

use tamada_model::FailsafeMode;

use crate::Host;
use crate::net::{Endpoint, LinkFault, Rule, Traffic};
use crate::script::Synchronous;

/// A fault with its start and duration.
#[derive(Clone, PartialEq, Debug)]
pub struct PlannedFault {
    pub at: Duration,
    pub trigger: Trigger,
    /// Instantaneous faults ignore this.
    pub duration: Duration,
    pub fault: Fault,
}

impl PlannedFault {
    /// A fault that starts at a fixed time.
    pub fn at_time(at: Duration, duration: Duration, fault: Fault) -> Self {
        Self { at, trigger: Trigger::AtTime, duration, fault }
    }
}

/// When a fault starts. Some race windows are a millisecond wide, and a random start time would never hit them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Trigger {
    /// At its planned time.
    AtTime,
    /// This long after the first occurrence of the cue that follows the planned time.
    After(Cue, Duration),
}

/// An action of a member that can trigger a fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cue {
    /// The agent has started and read the DCS for the first time.
    Starts(Host),
    /// The agent sends a read to the DCS.
    ReadsDcs(Host),
    /// The `leader` key now names the member.
    WinsLock(Host),
    Promotes(Host),
    Stops(Host),
    /// The agent starts any other job, such as a start, a rewind or a clone.
    StartsJob(Host),
    /// Any member sends a `/sync` that lists a standby.
    ListsStandby,
    /// Any standby sends the mark of a fast failover. The next two are the later steps.
    Marks,
    Detaches,
    TakesOver,
}

#[derive(Clone, PartialEq, Debug)]
pub enum Fault {
    // Agents and guards
    /// SIGSTOP to the agent until the fault ends. PostgreSQL and the guard keep running.
    FreezeAgent(Host),
    /// SIGKILL to the agent. It is restarted when the fault ends.
    KillAgent(Host),
    /// SIGTERM to the agent, as in an upgrade. It is restarted when the fault ends.
    StopAgent(Host),
    /// SIGKILL to the guard.
    KillGuard(Host),
    // Hosts
    /// The host is suspended with all its processes. Its clock keeps running.
    Suspend(Host),
    /// The host loses power until the fault ends.
    PowerOff(Host),
    /// All hosts and the DCS lose power, and come back one by one.
    Blackout,
    /// The wall clock is stepped permanently by this many microseconds.
    StepWallClock(Host, i64),
    /// The host's disk is copied to a new host, which boots at once. When the fault has ended, the operator keeps one of
    /// the two.
    CloneHost(Host),
    /// A snapshot of the host's disk is taken when the fault begins, and the host is put back to it when the fault ends.
    Revert(Host, Snapshot),
    // PostgreSQL
    KillPostgres(Host),
    CrashBackend(Host),
    FreezePostgres(Host),
    HangPostgres(Host),
    /// The server counts as stalled, and still acknowledges commits.
    StopCheckpointer(Host),
    SlowHost(Host, u32),
    FullDisk(Host),
    StartsFail(Host),
    SlowShutdown(Host),
    /// A promotion that begins meanwhile never ends by itself.
    PromotionHangs(Host),
    ReplayLag(Host),
    ClonesFail(Host),
    RewindsFail(Host),
    LoseWal(Host),
    LoseData(Host),
    // The network
    Net(Rule),
    /// The holder of the lock reaches neither the DCS nor the other members, but keeps its clients.
    IsolateLeader,
    /// The failure detector of this member, or of all members, finds every host silent.
    FalseAlarm(Option<Host>),
    /// A fault of the member that holds the lock when it begins.
    OnLeader(LeaderFault),
    // The DCS
    DcsDown,
    /// The DCS answers nothing but extensions.
    DcsDisksStall,
    DcsSlow(Duration),
    /// The DCS applies requests, but its replies are lost.
    DcsDropsReplies,
    DcsElection,
    DeleteKey(DeletedKey),
    /// The lease of the lock is revoked, its session is destroyed, or a step of the DCS's clock ends it.
    EndLockSession,
    WipeDcs,
    /// A backup of the DCS is taken when the fault begins, and restored when it ends.
    RestoreDcs,
    // The remote site
    RemoteSiteFault(RemoteSiteFault),
    // Operators
    Operator(Operation),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Snapshot {
    OfDisk,
    /// A primary runs on for a moment after the revert, and forks its timeline.
    WithMemory,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeaderFault {
    PowerOff,
    Suspend,
    FreezeAgent,
    KillAgent,
    CutFromDcs,
    SlowDcs,
}

impl LeaderFault {
    pub fn on(self, leader: Host) -> Fault {
        let (from, to) = (Some(Endpoint::Host(leader)), Some(Endpoint::Dcs));
        let link = |fault| Fault::Net(Rule { from, to, traffic: None, fault });
        match self {
            LeaderFault::PowerOff => Fault::PowerOff(leader),
            LeaderFault::Suspend => Fault::Suspend(leader),
            LeaderFault::FreezeAgent => Fault::FreezeAgent(leader),
            LeaderFault::KillAgent => Fault::KillAgent(leader),
            LeaderFault::CutFromDcs => link(LinkFault::Cut),
            LeaderFault::SlowDcs => link(LinkFault::Slow(Duration::from_secs(1))),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DeletedKey {
    Leader,
    Initialize,
    Config,
    Status,
    History,
    Sync,
    Failsafe,
    Member(Host),
}

/// A fault at the remote site, which the cluster follows or which follows the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RemoteSiteFault {
    /// Its server crashes and is restarted.
    Crash,
    /// It loses power until the fault ends.
    PowerOff,
    /// Another server there is promoted, without the last `lacks` WAL records. With 0 this is a switchover.
    Failover { lacks: usize },
    /// The remote site becomes the primary site.
    Promote,
    /// The remote site is demoted and follows the cluster.
    Demote,
}

impl DeletedKey {
    pub fn key(self) -> String {
        match self {
            DeletedKey::Leader => "leader".into(),
            DeletedKey::Initialize => "initialize".into(),
            DeletedKey::Config => "config".into(),
            DeletedKey::Status => "status".into(),
            DeletedKey::History => "history".into(),
            DeletedKey::Sync => "sync".into(),
            DeletedKey::Failsafe => "failsafe".into(),
            DeletedKey::Member(host) => format!("members/{}", host.name()),
        }
    }
}

impl Fault {
    pub fn affected_hosts(&self) -> AffectedHosts {
        match self {
            Fault::FreezeAgent(host)
            | Fault::KillAgent(host)
            | Fault::StopAgent(host)
            | Fault::KillGuard(host)
            | Fault::KillPostgres(host)
            | Fault::CrashBackend(host)
            | Fault::FreezePostgres(host)
            | Fault::HangPostgres(host)
            | Fault::StopCheckpointer(host)
            | Fault::LoseData(host)
            | Fault::Suspend(host)
            | Fault::PowerOff(host)
            | Fault::StepWallClock(host, _)
            | Fault::SlowHost(host, _)
            | Fault::FullDisk(host)
            | Fault::StartsFail(host)
            | Fault::SlowShutdown(host)
            | Fault::PromotionHangs(host)
            | Fault::ReplayLag(host)
            | Fault::ClonesFail(host)
            | Fault::RewindsFail(host)
            | Fault::LoseWal(host)
            | Fault::CloneHost(host)
            | Fault::Revert(host, _)
            | Fault::Operator(
                Operation::Restart(host)
                | Operation::Remove(host)
                | Operation::Reinitialize(host)
                | Operation::Tag { host, .. }
                | Operation::PgCtlPromote(host)
                | Operation::PgCtlStop(host),
            ) => AffectedHosts::These([Some(*host), None]),
            Fault::Net(rule) => AffectedHosts::by(rule),
            Fault::DcsElection
            | Fault::FalseAlarm(_)
            | Fault::OnLeader(_)
            | Fault::RemoteSiteFault(_)
            | Fault::Operator(Operation::SetSynchronous(_) | Operation::Failsafe(_) | Operation::FastFailover(_)) => {
                AffectedHosts::NONE
            }
            Fault::Blackout
            | Fault::DcsDown
            | Fault::DcsDisksStall
            | Fault::DcsSlow(_)
            | Fault::DcsDropsReplies
            | Fault::DeleteKey(_)
            | Fault::IsolateLeader
            | Fault::EndLockSession
            | Fault::WipeDcs
            | Fault::RestoreDcs
            | Fault::Operator(
                Operation::Switchover { .. }
                | Operation::Failover { .. }
                | Operation::Pause
                | Operation::SetTtl { .. }
                | Operation::PromoteCluster
                | Operation::DemoteCluster,
            ) => AffectedHosts::All,
        }
    }

    /// Whether the fault can remove the key's present value.
    pub fn deletes(&self, key: DeletedKey) -> bool {
        [Fault::DeleteKey(key), Fault::WipeDcs, Fault::RestoreDcs].contains(self)
    }

    /// Whether the fault can only occur in a script with a remote site.
    pub fn needs_remote_site(&self) -> bool {
        matches!(
            self,
            Fault::RemoteSiteFault(_) | Fault::Operator(Operation::PromoteCluster | Operation::DemoteCluster)
        )
    }

    /// The host whose processes the fault acts on. Such a fault is skipped while that host is suspended or off.
    pub fn target_host(&self) -> Option<Host> {
        match self {
            Fault::FreezeAgent(host)
            | Fault::KillAgent(host)
            | Fault::StopAgent(host)
            | Fault::KillGuard(host)
            | Fault::KillPostgres(host)
            | Fault::CrashBackend(host)
            | Fault::FreezePostgres(host)
            | Fault::HangPostgres(host)
            | Fault::StopCheckpointer(host)
            | Fault::LoseData(host)
            | Fault::Operator(Operation::PgCtlPromote(host) | Operation::PgCtlStop(host)) => Some(*host),
            Fault::Suspend(_)
            | Fault::PowerOff(_)
            | Fault::Blackout
            | Fault::StepWallClock(..)
            | Fault::SlowHost(..)
            | Fault::FullDisk(_)
            | Fault::StartsFail(_)
            | Fault::SlowShutdown(_)
            | Fault::PromotionHangs(_)
            | Fault::ReplayLag(_)
            | Fault::ClonesFail(_)
            | Fault::RewindsFail(_)
            | Fault::LoseWal(_)
            | Fault::CloneHost(_)
            | Fault::Revert(..)
            | Fault::Net(_)
            | Fault::FalseAlarm(_)
            | Fault::OnLeader(_)
            | Fault::DcsDown
            | Fault::DcsDisksStall
            | Fault::DcsSlow(_)
            | Fault::DcsDropsReplies
            | Fault::DcsElection
            | Fault::DeleteKey(_)
            | Fault::IsolateLeader
            | Fault::EndLockSession
            | Fault::WipeDcs
            | Fault::RestoreDcs
            | Fault::RemoteSiteFault(_)
            | Fault::Operator(
                Operation::Switchover { .. }
                | Operation::Failover { .. }
                | Operation::Restart(_)
                | Operation::Reinitialize(_)
                | Operation::Remove(_)
                | Operation::Pause
                | Operation::PromoteCluster
                | Operation::DemoteCluster
                | Operation::SetTtl { .. }
                | Operation::SetSynchronous(_)
                | Operation::Failsafe(_)
                | Operation::FastFailover(_)
                | Operation::Tag { .. },
            ) => None,
        }
    }
}

/// The members that a fault can keep from querying their peers, from replying, or from reading their own data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AffectedHosts {
    These([Option<Host>; 2]),
    All,
}

impl AffectedHosts {
    const NONE: AffectedHosts = AffectedHosts::These([None; 2]);

    fn by(rule: &Rule) -> Self {
        let host = |place: Option<Endpoint>| match place {
            Some(Endpoint::Host(host)) => Some(host),
            Some(Endpoint::Dcs | Endpoint::Clients) | None => None,
        };
        match (rule.traffic, host(rule.from), host(rule.to)) {
            (Some(Traffic::Postgres), _, _) => AffectedHosts::NONE,
            (Some(Traffic::Rest | Traffic::Dcs) | None, None, None) => AffectedHosts::All,
            (Some(Traffic::Rest | Traffic::Dcs) | None, from, to) => AffectedHosts::These([from, to]),
        }
    }

    pub fn includes(self, host: Host) -> bool {
        match self {
            AffectedHosts::These(hosts) => hosts.contains(&Some(host)),
            AffectedHosts::All => true,
        }
    }
}

/// An operator's action.
#[derive(Clone, PartialEq, Debug)]
pub enum Operation {
    Switchover {
        to: Option<Host>,
    },
    Failover {
        to: Host,
    },
    Restart(Host),
    Reinitialize(Host),
    /// `tamadactl member remove`. It is repeated for as long as it is refused.
    Remove(Host),
    /// The cluster is resumed when the fault ends.
    Pause,
    /// Removes `standby_cluster` from the configuration.
    PromoteCluster,
    /// Makes the cluster a standby cluster of the remote site.
    DemoteCluster,
    /// Changes the timeouts until the fault ends.
    SetTtl {
        ttl: u64,
        loop_wait: u64,
        retry_timeout: u64,
    },
    /// Changes the synchronous replication settings until the fault ends.
    SetSynchronous(Synchronous),
    /// Changes `failsafe_mode` until the fault ends.
    Failsafe(FailsafeMode),
    /// Changes `fast_failover` until the fault ends.
    FastFailover(Switch),
    Tag {
        host: Host,
        nofailover: Switch,
    },
    /// `pg_ctl promote`, bypassing the agent. The next variant is the same with `pg_ctl stop`.
    PgCtlPromote(Host),
    PgCtlStop(Host),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Switch {
    On,
    Off,
}
