//! What the router knows about the cluster: the last read of the DCS, and the last health check of each member.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tamada_model::document::{boolean, scalar_text, truthy};
use tamada_model::{Cluster, KeyVersion, Lsn, Member, MemberName, Mono, Role, Settings, Site, State, WalBytes, units};

use super::reason::NoCluster;

/// A member stays known for this long after it has lost its key and stopped responding. A primary in failsafe mode has
/// no key, and could not be found again after one failed check.
const FORGET_AFTER: Duration = Duration::from_secs(300);

pub struct Topology {
    pub lock: Lock,
    /// When the router learnt that the lock has this state.
    pub lock_since: Mono,
    /// When the last successful read began.
    pub read_at: Option<Mono>,
    /// Set if that read found no key at all.
    pub no_cluster: Option<NoCluster>,
    pub nodes: BTreeMap<MemberName, Node>,
    pub switchover: Option<Switchover>,
    pub ttl: Duration,
    pub is_paused: bool,
    pub is_standby_cluster: bool,
    /// The leader's position, as published in the DCS.
    pub optime: Lsn,
    /// The site of this router.
    pub own_site: Option<Site>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Lock {
    /// The last read failed, or there was none yet.
    Unknown,
    Free,
    Held(MemberName),
}

/// A request that the lock's holder step down now.
pub struct Switchover {
    version: KeyVersion,
    pub since: Mono,
}

pub struct Node {
    /// The member key as last seen.
    pub key: Arc<Member>,
    /// Whether the last successful read had that key.
    pub has_key: bool,
    /// Where its PostgreSQL listens; `None` until a host name has been resolved.
    pub address: Option<SocketAddr>,
    pub check: Option<Check>,
    /// Its agent's last report was that it takes no writes. This outlasts checks that get no report.
    pub denied_writes: bool,
    /// When it last had a key or responded.
    seen_at: Mono,
}

#[derive(Clone, Debug)]
pub struct Check {
    pub began: Mono,
    pub health: Health,
}

#[derive(Clone, Debug)]
pub enum Health {
    Reported(Status),
    /// The REST API failed with this error, and PostgreSQL's port accepts connections.
    AgentUnreachable(String),
    /// The REST API failed, and PostgreSQL's port failed with this error.
    Unreachable(String),
    /// Its `api_url` leads to this other member, so its `conn_url` may too.
    OtherMember(String),
}

/// A member's state, from its REST API or from its key.
#[derive(Clone, Default, Debug)]
pub struct Status {
    /// Its lease on the leader lock is valid. Failsafe mode extends the lease without the DCS.
    pub has_lease: bool,
    pub state: String,
    pub role: Option<Role>,
    pub timeline: u64,
    /// What a primary has written, or a standby has replayed.
    pub position: Lsn,
    pub lag: WalBytes,
    pub noloadbalance: bool,
    /// The standby can never catch up by itself.
    pub is_stuck: bool,
}

impl Status {
    fn is_running(&self) -> bool {
        self.state == State::Running.text()
    }

    /// The state `unknown` counts, as for `GET /primary`: the server is too busy to answer its agent.
    pub fn takes_writes(&self) -> bool {
        self.role == Some(Role::Primary) && (self.is_running() || self.state == "unknown")
    }

    pub fn is_standby(&self) -> bool {
        self.is_running() && matches!(self.role, Some(Role::Replica | Role::StandbyLeader))
    }
}

impl Node {
    pub fn health(&self) -> Option<&Health> {
        self.check.as_ref().map(|check| &check.health)
    }

    pub fn reported(&self) -> Option<&Status> {
        match self.health()? {
            Health::Reported(status) => Some(status),
            Health::AgentUnreachable(_) | Health::Unreachable(_) | Health::OtherMember(_) => None,
        }
    }

    pub fn is_checked_since(&self, since: Mono) -> bool {
        self.check.as_ref().is_some_and(|check| check.began >= since)
    }
}

impl Topology {
    pub fn new(now: Mono) -> Self {
        Self {
            lock: Lock::Unknown,
            lock_since: now,
            read_at: None,
            no_cluster: None,
            nodes: BTreeMap::new(),
            switchover: None,
            ttl: Settings::default().ttl,
            is_paused: false,
            is_standby_cluster: false,
            optime: Lsn::ZERO,
            own_site: None,
        }
    }

    pub fn holder(&self) -> Option<&MemberName> {
        match &self.lock {
            Lock::Held(name) => Some(name),
            Lock::Free | Lock::Unknown => None,
        }
    }

    pub fn record_read(&mut self, cluster: &Cluster, began: Mono, now: Mono) {
        self.set_lock(cluster.leader_name().cloned().map_or(Lock::Free, Lock::Held), now);
        (self.read_at, self.optime) = (Some(began), cluster.status.optime);
        self.record_switchover(cluster, now);
        self.record_members(cluster, now);
        let Some(config) = &cluster.config else { return };
        let ttl = config.value.get("ttl").and_then(|ttl| units::real(&scalar_text(ttl), None));
        self.ttl = ttl.and_then(|ttl| Duration::try_from_secs_f64(ttl).ok()).unwrap_or(Settings::default().ttl);
        self.is_paused = config.value.get("pause").is_some_and(|pause| boolean(pause).unwrap_or_else(|| truthy(pause)));
        let has_source =
            |source: &serde_json::Value| ["host", "port", "restore_command"].iter().any(|key| truthy(&source[*key]));
        self.is_standby_cluster = config.value.get("standby_cluster").is_some_and(has_source);
    }

    pub fn record_failed_read(&mut self, now: Mono) {
        self.set_lock(Lock::Unknown, now);
        self.switchover = None;
    }

    /// `key` is the member key that the check was made for.
    pub fn record_check(&mut self, name: &MemberName, key: &Member, check: Check, address: Option<SocketAddr>) {
        let Some(node) = self.nodes.get_mut(name).filter(|node| node.key.address() == key.address()) else { return };
        match check.health {
            Health::Reported(_) | Health::AgentUnreachable(_) => node.seen_at = node.seen_at.max(check.began),
            Health::Unreachable(_) | Health::OtherMember(_) => {}
        }
        if let Health::Reported(status) = &check.health {
            node.denied_writes = !status.takes_writes();
        }
        (node.check, node.address) = (Some(check), address);
    }

    fn set_lock(&mut self, lock: Lock, now: Mono) {
        if self.lock != lock {
            (self.lock, self.lock_since) = (lock, now);
        }
    }

    fn record_switchover(&mut self, cluster: &Cluster, now: Mono) {
        let holder = cluster.leader_name();
        let request = cluster.failover.as_ref().filter(|request| {
            let (from, to) = (request.value.leader.as_ref(), request.value.candidate.as_ref());
            holder.is_some()
                && request.value.scheduled_at.is_none()
                && to != holder
                && (from.is_none() || from == holder)
        });
        self.switchover = request.map(|request| {
            let known = self.switchover.take().filter(|known| known.version == request.version);
            known.unwrap_or_else(|| Switchover { version: request.version.clone(), since: now })
        });
    }

    fn record_members(&mut self, cluster: &Cluster, now: Mono) {
        self.nodes.retain(|name, node| {
            node.has_key = cluster.members.contains_key(name);
            node.has_key || now.since(node.seen_at) < FORGET_AFTER
        });
        for (name, key) in &cluster.members {
            let known = self.nodes.remove(name).filter(|node| node.key.address() == key.address());
            let literal = key.address().and_then(|(host, port)| Some(SocketAddr::new(host.parse().ok()?, port)));
            let (address, check, denied_writes) =
                known.map_or((literal, None, false), |node| (node.address, node.check, node.denied_writes));
            let node = Node { key: key.clone(), has_key: true, address, check, denied_writes, seen_at: now };
            self.nodes.insert(name.clone(), node);
        }
    }

    /// The primary's last known position. A standby's lag is measured against the value from before its check began, so
    /// the time between two checks never looks like lag.
    pub fn leader_position(&self) -> Lsn {
        let leaders = self.nodes.values().filter_map(Node::reported).filter(|status| status.has_lease);
        let positions = leaders.filter(|status| !status.position.is_zero()).max_by_key(|status| status.timeline);
        positions.map_or(self.optime, |status| status.position)
    }

    /// What the member has published, for a member whose REST API does not respond. `None` without a current key.
    pub fn published(&self, name: &MemberName) -> Option<Status> {
        let key = &self.nodes.get(name).filter(|node| node.has_key && self.lock != Lock::Unknown)?.key;
        let position = key.replay_lsn.or(key.xlog_location).unwrap_or_default();
        Some(Status {
            has_lease: self.holder() == Some(name),
            state: key.state.clone().unwrap_or_default(),
            role: key.role,
            timeline: key.timeline.map_or(0, |timeline| timeline.number().into()),
            position,
            lag: self.optime.since(position),
            noloadbalance: key.tags.noloadbalance(),
            is_stuck: key.stuck.is_some(),
        })
    }
}
