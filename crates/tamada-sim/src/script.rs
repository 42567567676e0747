//! A run, written down: the settings, what goes wrong and when, and how long it takes. The same script and the same
//! seed are the same run.

use std::time::Duration;

use tamada_model::FailsafeMode;

use crate::Host;
use crate::fault::{DeletedKey, Fault, Operation, PlannedFault};

#[derive(Clone, PartialEq, Debug)]
pub struct Script {
    pub seed: u64,
    pub members: usize,
    pub starts: StartOrder,
    pub settings: Timeouts,
    pub maximum_lag: u64,
    pub check_timeline: bool,
    pub synchronous: Synchronous,
    /// Whom a primary without the store asks whether it may go on.
    pub failsafe: FailsafeMode,
    pub nofailover: Vec<Host>,
    /// What else members have as tags.
    pub tags: Vec<(Host, Tag)>,
    /// In bytes; -1: any.
    pub maximum_lag_on_syncnode: i64,
    /// Somebody is shown all changes through a permanent logical slot.
    pub has_consumer: bool,
    /// A backup tool takes all WAL through a permanent physical slot, and servers keep no more than they must.
    pub has_backup: bool,
    /// There is a server at another site, which the cluster follows at first.
    pub has_remote_site: bool,
    /// Each member requires a watchdog of its kernel, and has one.
    pub has_watchdog: bool,
    /// How often clients write, on average.
    pub writes_every: Duration,
    /// How far clocks run wrong, in millionths, at the most.
    pub drift: u64,
    /// Everything is well again from here on: what was begun by then has ended.
    pub faults_end: Duration,
    /// How long the cluster may take to be whole afterwards.
    pub recovery_timeout: Duration,
    pub faults: Vec<PlannedFault>,
}

/// Whom commits wait for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Synchronous {
    Off,
    On { strict: bool, count: u32 },
    Quorum { strict: bool, count: u32 },
}

/// A member's tag, beside `nofailover`, which comes and goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tag {
    Nosync,
    SyncPriority(i64),
    ReplicateFrom(Host),
    Nostream,
}

/// How the members are started when the world begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StartOrder {
    Together,
    /// So that it is the first leader, for scripts that need to know.
    FirstAlone,
}

/// As in the dynamic configuration, in seconds.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Timeouts {
    pub ttl: f64,
    pub loop_wait: f64,
    pub retry_timeout: f64,
}

impl Timeouts {
    pub const DEFAULT: Timeouts = Timeouts { ttl: 30.0, loop_wait: 10.0, retry_timeout: 10.0 };
    pub const FAST: Timeouts = Timeouts { ttl: 5.0, loop_wait: 1.0, retry_timeout: 2.0 };
    pub const FASTEST: Timeouts = Timeouts { ttl: 1.5, loop_wait: 0.5, retry_timeout: 0.5 };
}

impl Script {
    /// That key is deleted some time, by an operator or a store that was restored.
    pub fn deletes_key(&self, key: DeletedKey) -> bool {
        self.faults.iter().any(|planned| planned.fault == Fault::DeleteKey(key))
    }

    /// Whether a leader may go on without the store at any time.
    pub fn has_failsafe(&self) -> bool {
        let switches = |planned: &PlannedFault| matches!(planned.fault, Fault::Operator(Operation::Failsafe(_)));
        self.failsafe.is_on() || self.faults.iter().any(switches)
    }

    /// Operators make commits wait for nobody, for a while, or delete the key that says who may lead next.
    pub fn may_disable_sync(&self) -> bool {
        let switches = |planned: &PlannedFault| match planned.fault {
            Fault::Operator(Operation::SetSynchronous(other)) => [other, self.synchronous].contains(&Synchronous::Off),
            _ => false,
        };
        self.deletes_key(DeletedKey::Sync) || self.faults.iter().any(switches)
    }

    /// It has the tag `nofailover` some time, or its WAL is removed: slots may be of no use there.
    pub fn may_not_retain_wal(&self, host: Host) -> bool {
        let deletes_key = |planned: &PlannedFault| match planned.fault {
            Fault::Operator(Operation::Tag { host: target, .. }) | Fault::LoseWal(target) => target == host,
            _ => false,
        };
        self.nofailover.contains(&host) || self.faults.iter().any(deletes_key)
    }

    /// Who gets its WAL from the archive alone.
    pub fn nostream_hosts(&self) -> Vec<Host> {
        self.tags.iter().filter(|(_, tag)| *tag == Tag::Nostream).map(|(host, _)| *host).collect()
    }

    /// The server at the other site, if there is one: the place after the last member's.
    pub fn remote_site(&self) -> Option<Host> {
        self.has_remote_site.then_some(Host(self.members))
    }

    /// Three healthy members; scenarios say what else.
    pub fn without_faults(seed: u64, times: Timeouts) -> Self {
        Self {
            seed,
            members: 3,
            starts: StartOrder::FirstAlone,
            settings: times,
            maximum_lag: 1_048_576,
            check_timeline: false,
            synchronous: Synchronous::Off,
            failsafe: FailsafeMode::Off,
            nofailover: Vec::new(),
            tags: Vec::new(),
            maximum_lag_on_syncnode: -1,
            has_consumer: false,
            has_backup: false,
            has_remote_site: false,
            has_watchdog: false,
            writes_every: Duration::from_millis(500),
            drift: 200,
            faults_end: Duration::from_secs(60),
            recovery_timeout: recovery_timeout(times),
            faults: Vec::new(),
        }
    }
}

/// I6: a few leases for whoever is thought to lead, then starts, rewinds and copies, each with its failures before.
pub fn recovery_timeout(times: Timeouts) -> Duration {
    Duration::from_secs_f64(times.ttl * 4.0 + times.loop_wait * 4.0 + 180.0)
}
