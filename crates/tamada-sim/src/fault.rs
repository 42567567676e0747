//! What can go wrong in the world, as values: drawn by a swarm, written down by a scenario, taken away by shrinking.

use std::time::Duration;

use tamada_model::FailsafeMode;

use crate::Host;
use crate::net::{Endpoint, Rule, Traffic};
use crate::script::Synchronous;

/// One thing that goes wrong, and is over after a while.
#[derive(Clone, PartialEq, Debug)]
pub struct PlannedFault {
    pub at: Duration,
    pub trigger: Trigger,
    /// Faults of an instant ignore it.
    pub duration: Duration,
    pub fault: Fault,
}

impl PlannedFault {
    /// At its time, whatever else happens.
    pub fn at_time(at: Duration, duration: Duration, fault: Fault) -> Self {
        Self { at, trigger: Trigger::AtTime, duration, fault }
    }
}

/// Most moments are as good as any other; some are a thousandth of a second long, and no clock would ever meet them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Trigger {
    /// At its time.
    AtTime,
    /// From its time on it waits for this, and begins so much later.
    After(Cue, Duration),
}

/// What somebody does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cue {
    /// Its agent is up and has read the store for the first time.
    Starts(Host),
    /// Its agent asks the store how things are.
    ReadsDcs(Host),
    /// The store names it.
    WinsLock(Host),
    Promotes(Host),
    Stops(Host),
    /// It begins another long action: a start, a rewind, a copy.
    StartsJob(Host),
}

#[derive(Clone, PartialEq, Debug)]
pub enum Fault {
    // agents and guards
    /// SIGSTOP to the agent, its PostgreSQL and guard go on; SIGCONT when it is over.
    FreezeAgent(Host),
    /// kill -9; started again when it is over.
    KillAgent(Host),
    /// As at an upgrade or a shutdown: SIGTERM; started again when it is over.
    StopAgent(Host),
    /// kill -9 of the guard.
    KillGuard(Host),
    // hosts
    /// The host sleeps, with everything on it; its clock runs on.
    Suspend(Host),
    /// Everything on the host is gone until it is over.
    PowerOff(Host),
    /// Everything in the world loses its power, and comes back host by host.
    Blackout,
    /// The calendar is set forward or back, in microseconds, and stays so.
    StepWallClock(Host, i64),
    // PostgreSQL
    KillPostgres(Host),
    CrashBackend(Host),
    FreezePostgres(Host),
    HangPostgres(Host),
    SlowHost(Host, u32),
    FullDisk(Host),
    StartsFail(Host),
    SlowShutdown(Host),
    ReplayLag(Host),
    ClonesFail(Host),
    RewindsFail(Host),
    LoseWal(Host),
    LoseData(Host),
    // the network
    Net(Rule),
    // the store
    DcsDown,
    DcsSlow(Duration),
    /// Requests are carried out, but nobody hears.
    DcsDropsReplies,
    DcsElection,
    DeleteKey(DeletedKey),
    // the other site
    RemoteSiteFault(RemoteSiteFault),
    // operators
    Operator(Operation),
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

/// What becomes of the site that the cluster follows, or that follows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RemoteSiteFault {
    /// Its server crashes, and is started again.
    Crash,
    /// Until it is over.
    PowerOff,
    /// A failover: another server there leads on, which lacks so many of the last records. None: a switchover.
    Failover { lacks: usize },
    /// It is promoted.
    Promote,
    /// It is demoted, and follows the cluster from now on.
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
            | Fault::LoseData(host)
            | Fault::Suspend(host)
            | Fault::PowerOff(host)
            | Fault::StepWallClock(host, _)
            | Fault::SlowHost(host, _)
            | Fault::FullDisk(host)
            | Fault::StartsFail(host)
            | Fault::SlowShutdown(host)
            | Fault::ReplayLag(host)
            | Fault::ClonesFail(host)
            | Fault::RewindsFail(host)
            | Fault::LoseWal(host)
            | Fault::Operator(
                Operation::Restart(host)
                | Operation::Reinitialize(host)
                | Operation::Tag { host, .. }
                | Operation::PgCtlPromote(host)
                | Operation::PgCtlStop(host),
            ) => AffectedHosts::These([Some(*host), None]),
            Fault::Net(rule) => AffectedHosts::by(rule),
            Fault::DcsElection
            | Fault::RemoteSiteFault(_)
            | Fault::Operator(Operation::SetSynchronous(_) | Operation::Failsafe(_)) => AffectedHosts::NONE,
            Fault::Blackout
            | Fault::DcsDown
            | Fault::DcsSlow(_)
            | Fault::DcsDropsReplies
            | Fault::DeleteKey(_)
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

    /// There has to be another site for it.
    pub fn needs_remote_site(&self) -> bool {
        matches!(
            self,
            Fault::RemoteSiteFault(_) | Fault::Operator(Operation::PromoteCluster | Operation::DemoteCluster)
        )
    }

    /// Whose processes it concerns; nobody can do anything to processes on a host that sleeps or is off.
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
            | Fault::ReplayLag(_)
            | Fault::ClonesFail(_)
            | Fault::RewindsFail(_)
            | Fault::LoseWal(_)
            | Fault::Net(_)
            | Fault::DcsDown
            | Fault::DcsSlow(_)
            | Fault::DcsDropsReplies
            | Fault::DcsElection
            | Fault::DeleteKey(_)
            | Fault::RemoteSiteFault(_)
            | Fault::Operator(
                Operation::Switchover { .. }
                | Operation::Failover { .. }
                | Operation::Restart(_)
                | Operation::Reinitialize(_)
                | Operation::Pause
                | Operation::PromoteCluster
                | Operation::DemoteCluster
                | Operation::SetTtl { .. }
                | Operation::SetSynchronous(_)
                | Operation::Failsafe(_)
                | Operation::Tag { .. },
            ) => None,
        }
    }
}

/// Whom a fault keeps from asking the others, from answering, or from what it has.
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

/// What operators do at bad moments.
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
    /// Resumed when it is over.
    Pause,
    /// From now on it leads itself.
    PromoteCluster,
    /// From now on it follows the other site.
    DemoteCluster,
    /// As it was when it is over.
    SetTtl {
        ttl: u64,
        loop_wait: u64,
        retry_timeout: u64,
    },
    /// Commits wait for others, or for more of them, or for nobody; as it was when it is over.
    SetSynchronous(Synchronous),
    /// As it was when it is over.
    Failsafe(FailsafeMode),
    Tag {
        host: Host,
        nofailover: Switch,
    },
    /// `pg_ctl promote`, `pg_ctl stop`, `pg_ctl start`, behind the agent's back.
    PgCtlPromote(Host),
    PgCtlStop(Host),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Switch {
    On,
    Off,
}
