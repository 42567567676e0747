//! What the router knows about the cluster: the last read of the DCS, and the last health check of each member.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tamada_model::{KeyVersion, Lsn, Member, MemberName, Members, Mono, Role, Settings, Site, State, WalBytes};
use tamada_wire::rest::{TopologyDocument, TopologyMode};

use super::reason::Reason;
use super::source::Reading;
use crate::wal_history::{ReplicaWal, WalHistory};

/// A member stays known for this long after it has lost its key and stopped responding. A primary in failsafe mode has
/// no key, and could not be found again after one failed check.
const FORGET_AFTER: Duration = Duration::from_secs(300);

pub struct Topology {
    pub lock: Lock,
    /// When the router learnt that the lock has this state.
    pub lock_since: Mono,
    /// When the last successful read began.
    pub read_at: Option<Mono>,
    /// Why the last read names no holder of the lock.
    pub no_holder: Reason,
    pub nodes: BTreeMap<MemberName, Node>,
    pub switchover: Option<Switchover>,
    pub ttl: Duration,
    pub is_paused: bool,
    pub is_standby_cluster: bool,
    /// The leader's position, as published in the DCS.
    pub optime: Lsn,
    /// The site of this router.
    pub own_site: Option<Site>,
    /// The member whose agent runs this router.
    pub own_member: Option<MemberName>,
    wal: WalHistory,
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
    /// At its last check it had lacked some of the leader's WAL for too long.
    pub lacks_wal: bool,
    /// Its last two checks found the same WAL position.
    pub is_idle: bool,
    /// The router watches its agent, which announces a planned stop in time.
    pub is_watched: bool,
    pub announced_stop_at: Option<Mono>,
    /// When it last had a key or responded.
    seen_at: Mono,
}

#[derive(Clone, Debug)]
pub struct Check {
    pub began: Mono,
    pub ended: Mono,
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
    /// What a standby has received or replayed, whichever is more.
    pub received: Lsn,
    pub lag: WalBytes,
    pub noloadbalance: bool,
    /// The standby gets its WAL from the archive, and so is meant to lack the latest.
    pub nostream: bool,
    /// The standby can never catch up by itself.
    pub is_stuck: bool,
    /// Why the standby takes its own data to be old.
    pub stale: Option<String>,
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
            no_holder: Reason::DcsUnreadable,
            nodes: BTreeMap::new(),
            switchover: None,
            ttl: Settings::default().ttl,
            is_paused: false,
            is_standby_cluster: false,
            optime: Lsn::ZERO,
            own_site: None,
            own_member: None,
            wal: WalHistory::default(),
        }
    }

    pub fn holder(&self) -> Option<&MemberName> {
        match &self.lock {
            Lock::Held(name) => Some(name),
            Lock::Free | Lock::Unknown => None,
        }
    }

    pub fn record_read(&mut self, reading: Reading, began: Mono, now: Mono) {
        let (keys, no_holder) = match reading {
            Reading::Current(document) => (Some(document), Reason::NoLeader),
            Reading::NoCluster(details) => (Some(TopologyDocument::default()), Reason::NoCluster(details)),
            Reading::Failed(_) => (None, Reason::DcsUnreadable),
            Reading::NoMember(errors) => (None, Reason::NoMember(errors)),
            Reading::Outdated(document) => {
                self.record_outdated_keys(document, now);
                (None, Reason::DcsUnreadable)
            }
        };
        self.no_holder = no_holder;
        match keys {
            Some(document) => self.record_keys(document, began, now),
            None => {
                self.set_lock(Lock::Unknown, now);
                self.switchover = None;
            }
        }
    }

    fn record_keys(&mut self, document: TopologyDocument, began: Mono, now: Mono) {
        self.set_lock(document.leader.map_or(Lock::Free, Lock::Held), now);
        (self.read_at, self.optime) = (Some(began), document.optime);
        self.switchover = document.switchover.map(|version| {
            let known = self.switchover.take().filter(|known| known.version == version);
            known.unwrap_or(Switchover { version, since: now })
        });
        self.record_members(&document.members, now);
        self.record_mode(document.mode);
    }

    /// Old keys must not move a member away from an address at which it responds.
    fn record_outdated_keys(&mut self, mut document: TopologyDocument, now: Mono) {
        document.members.retain(|name, key| {
            let known = self.nodes.get(name).filter(|node| node.reported().is_some());
            known.is_none_or(|node| (node.key.address(), &node.key.api_url) == (key.address(), &key.api_url))
        });
        self.record_members(&document.members, now);
        self.record_mode(document.mode);
    }

    fn record_mode(&mut self, mode: Option<TopologyMode>) {
        let Some(TopologyMode { ttl, pause, standby_cluster }) = mode else { return };
        self.ttl = ttl.unwrap_or(Settings::default().ttl);
        (self.is_paused, self.is_standby_cluster) = (pause, standby_cluster);
    }

    /// `key` is the member key that the check was made for.
    pub fn record_check(&mut self, name: &MemberName, key: &Member, check: Check, address: Option<SocketAddr>) {
        let may_lead = self.holder().is_none_or(|holder| holder == name);
        let Some(node) = self.nodes.get_mut(name).filter(|node| node.key.address() == key.address()) else { return };
        match check.health {
            Health::Reported(_) | Health::AgentUnreachable(_) => node.seen_at = node.seen_at.max(check.began),
            Health::Unreachable(_) | Health::OtherMember(_) => {}
        }
        if let Health::Reported(status) = &check.health {
            node.denied_writes = !status.takes_writes();
            let wal = ReplicaWal { timeline: status.timeline, replayed: status.position, received: status.received };
            node.lacks_wal = !status.nostream && self.wal.is_stale(wal, check.began);
            if status.has_lease && may_lead && !status.position.is_zero() {
                self.wal.record(status.timeline, status.position, check.ended);
            }
        }
        let position = |node: &Node| node.reported().map(|status| status.position);
        let before = position(node);
        (node.check, node.address) = (Some(check), address);
        node.is_idle = before.is_some() && position(node) == before;
    }

    fn set_lock(&mut self, lock: Lock, now: Mono) {
        if self.lock != lock {
            (self.lock, self.lock_since) = (lock, now);
        }
    }

    fn record_members(&mut self, members: &Members, now: Mono) {
        self.nodes.retain(|name, node| {
            node.has_key = members.contains_key(name);
            node.has_key || now.since(node.seen_at) < FORGET_AFTER
        });
        for (name, key) in members {
            let known = self.nodes.remove(name).filter(|node| node.key.address() == key.address());
            let node = known.unwrap_or_else(|| Node {
                key: key.clone(),
                has_key: true,
                address: key.address().and_then(|(host, port)| Some(SocketAddr::new(host.parse().ok()?, port))),
                check: None,
                denied_writes: false,
                lacks_wal: false,
                is_idle: false,
                is_watched: false,
                announced_stop_at: None,
                seen_at: now,
            });
            self.nodes.insert(name.clone(), Node { key: key.clone(), seen_at: now, ..node });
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
            received: position,
            lag: self.optime.since(position),
            noloadbalance: key.tags.noloadbalance(),
            nostream: key.tags.nostream(),
            is_stuck: key.stuck.is_some(),
            stale: None,
        })
    }
}
