//! The input of a run: the settings, the faults and the time limits. The same script always gives the same run.

use std::time::Duration;

use tamada_model::{CrossSite, FailsafeMode};

use crate::fault::{DeletedKey, Fault, Operation, PlannedFault};
use crate::{Host, Twins};

#[derive(Clone, PartialEq, Debug)]
pub struct Script {
    pub seed: u64,
    pub members: usize,
    pub starts: StartOrder,
    pub settings: Timeouts,
    pub ttl_limit: TtlLimit,
    pub maximum_lag: u64,
    pub check_timeline: bool,
    pub auto_reinitialize: bool,
    pub synchronous: Synchronous,
    pub failsafe: FailsafeMode,
    pub fast_failover: bool,
    pub sites: Option<Sites>,
    pub nofailover: Vec<Host>,
    /// The members' other tags.
    pub tags: Vec<(Host, Tag)>,
    /// In bytes; -1 means no limit.
    pub maximum_lag_on_syncnode: i64,
    /// A consumer reads all changes through a permanent logical slot.
    pub has_consumer: bool,
    /// A backup tool streams WAL through a permanent physical slot, and servers keep no more WAL than they must.
    pub has_backup: bool,
    /// A leader that has stopped cleanly then resumes its timeline.
    pub has_unlogged_tables: bool,
    /// The cluster starts as a standby cluster of a server at a remote site.
    pub has_remote_site: bool,
    /// Every member requires a kernel watchdog, and has one.
    pub has_watchdog: bool,
    /// Agents claim their names, as the real ones do. Without IDs each simply has its name, which is enough unless a
    /// host is cloned.
    pub has_agent_ids: bool,
    /// The DCS is the embedded store, whose voters extend the leader's lease from memory.
    pub has_extensions: bool,
    /// The average interval between a client's writes.
    pub writes_every: Duration,
    /// The maximum clock drift, in parts per million.
    pub drift: u64,
    /// All faults end by this time.
    pub faults_end: Duration,
    /// How long the cluster may take to become healthy after that.
    pub recovery_timeout: Duration,
    pub faults: Vec<PlannedFault>,
}

/// The members are in two sites, and the DCS is in neither.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Sites {
    pub cross_site: CrossSite,
    pub preferred_leader: Option<Host>,
    /// In seconds.
    pub switchback_after: u64,
}

impl Sites {
    pub fn of(host: Host) -> &'static str {
        ["even", "odd"][host.0 % 2]
    }
}

/// The DCS's limit on the ttl of a lease, such as ZooKeeper's `maxSessionTimeout` or Consul's `session_ttl_min`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum TtlLimit {
    #[default]
    None,
    AtMost(Duration),
    AtLeast(Duration),
}

impl TtlLimit {
    pub fn grant(self, requested: Duration) -> Duration {
        match self {
            TtlLimit::None => requested,
            TtlLimit::AtMost(limit) => requested.min(limit),
            TtlLimit::AtLeast(limit) => requested.max(limit),
        }
    }
}

/// The synchronous replication settings.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Synchronous {
    Off,
    On { strict: bool, count: u32 },
    Quorum { strict: bool, count: u32 },
}

/// A tag other than `nofailover`. These tags do not change during a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tag {
    Nosync,
    SyncPriority(i64),
    ReplicateFrom(Host),
    Nostream,
}

/// The order in which the agents start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StartOrder {
    Together,
    /// The first member starts early, so that it is the first leader.
    FirstAlone,
}

/// The timeouts of the dynamic configuration, in seconds.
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
    /// Whether a fault deletes this key, as an operator or a restore of the DCS might.
    pub fn deletes_key(&self, key: DeletedKey) -> bool {
        self.faults.iter().any(|planned| planned.fault.deletes(key))
    }

    /// Whether failsafe mode is on at any time in the run.
    pub fn has_failsafe(&self) -> bool {
        let switches = |planned: &PlannedFault| matches!(planned.fault, Fault::Operator(Operation::Failsafe(_)));
        self.failsafe.is_on() || self.faults.iter().any(switches)
    }

    /// Whether synchronous mode is switched off or on during the run, or `/sync` is deleted.
    pub fn may_disable_sync(&self) -> bool {
        let switches = |planned: &PlannedFault| match planned.fault {
            Fault::Operator(Operation::SetSynchronous(other)) => [other, self.synchronous].contains(&Synchronous::Off),
            _ => false,
        };
        self.deletes_key(DeletedKey::Sync) || self.faults.iter().any(switches)
    }

    /// Whether the member is ever tagged `nofailover` or loses WAL. Its slots may then fail to retain WAL.
    pub fn may_not_retain_wal(&self, host: Host) -> bool {
        let original = self.twins().filter(|twins| twins.clone == host).map_or(host, |twins| twins.original);
        let loses_wal = |planned: &PlannedFault| match planned.fault {
            Fault::Operator(Operation::Tag { host: target, .. })
            | Fault::LoseWal(target)
            | Fault::Revert(target, _) => target == original,
            _ => false,
        };
        self.nofailover.contains(&original) || self.faults.iter().any(loses_wal)
    }

    /// The members that get their WAL from the archive only.
    pub fn nostream_hosts(&self) -> Vec<Host> {
        self.tags.iter().filter(|(_, tag)| *tag == Tag::Nostream).map(|(host, _)| *host).collect()
    }

    /// The server at the remote site, if any. Its index follows the last member's.
    pub fn remote_site(&self) -> Option<Host> {
        self.has_remote_site.then_some(Host(self.members))
    }

    /// The host that is cloned, and its clone. A script has at most one, and then no remote site.
    pub fn twins(&self) -> Option<Twins> {
        self.faults.iter().find_map(|planned| match planned.fault {
            Fault::CloneHost(original) => Some(Twins { original, clone: Host(self.members) }),
            _ => None,
        })
    }

    /// Three healthy members. Scenarios and tests override what they need.
    pub fn without_faults(seed: u64, times: Timeouts) -> Self {
        Self {
            seed,
            members: 3,
            starts: StartOrder::FirstAlone,
            settings: times,
            ttl_limit: TtlLimit::None,
            maximum_lag: 1_048_576,
            check_timeline: false,
            auto_reinitialize: false,
            synchronous: Synchronous::Off,
            failsafe: FailsafeMode::Off,
            fast_failover: false,
            sites: None,
            nofailover: Vec::new(),
            tags: Vec::new(),
            maximum_lag_on_syncnode: -1,
            has_consumer: false,
            has_backup: false,
            has_unlogged_tables: false,
            has_remote_site: false,
            has_watchdog: false,
            has_agent_ids: false,
            has_extensions: false,
            writes_every: Duration::from_millis(500),
            drift: 200,
            faults_end: Duration::from_secs(60),
            recovery_timeout: recovery_timeout(times),
            faults: Vec::new(),
        }
    }
}

/// Allows a few TTLs for locks to expire, plus time for starts, rewinds and clones, including failed attempts.
pub fn recovery_timeout(times: Timeouts) -> Duration {
    Duration::from_secs_f64(times.ttl * 4.0 + times.loop_wait * 4.0 + 180.0)
}
