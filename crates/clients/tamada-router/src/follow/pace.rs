//! Decides how often the DCS is read and each member is checked.
//!
//! The DCS announces a new leader, but not the moment at which it takes writes. So while there is no primary, the leader
//! is checked at a fiftieth of the time since the last change: every 10 ms after 0.5 s, and every second after 50 s.

use std::time::Duration;

use tamada_model::{MemberName, Mono};

use super::decide::Decision;
use super::reason::Reason;
use super::topology::{Health, Lock, Node, Topology};
use crate::settings::Policy;

/// No request follows the previous one sooner, whatever asks for it.
pub const MIN_INTERVAL: Duration = Duration::from_millis(5);
/// Without a lock holder, any member may be the next primary.
const MIN_SEARCH_INTERVAL: Duration = Duration::from_millis(100);
/// The watch normally reports a new leader. These reads cover a watch on a DCS node that was lost with the primary.
const MIN_READ_INTERVAL: Duration = Duration::from_millis(200);
/// The watch does not report changes within a member key.
const IDLE_READ_INTERVAL: Duration = Duration::from_secs(10);
/// A member that no port needs is checked this many times less often.
const UNUSED_FACTOR: u32 = 10;

/// The end of a pause. One of at least a `tick` is shortened to end a whole number of ticks after `origin`, so that the
/// routine requests share one wake-up.
pub fn end_of_pause(start: Mono, pause: Duration, origin: Mono, tick: Duration) -> Mono {
    let excess = (start + pause).since(origin).as_nanos().checked_rem(tick.as_nanos()).filter(|_| pause >= tick);
    start + (pause - Duration::from_nanos(excess.unwrap_or(0) as u64)).max(MIN_INTERVAL)
}

pub struct Pace<'a> {
    pub topology: &'a Topology,
    pub decision: &'a Decision,
    pub policy: Policy,
    /// When the lock, the route to the primary or a switchover request last changed.
    pub changed_at: Mono,
    pub now: Mono,
    /// The leader's host is down, and `fast_failover` is on.
    pub expects_takeover: bool,
}

impl Pace<'_> {
    pub fn check_interval(&self, name: &MemberName) -> Duration {
        let is_leader = self.decision.leader.as_ref() == Some(name);
        match self.topology.holder() {
            Some(_) if self.is_waiting() && is_leader => self.backoff(MIN_INTERVAL),
            None if self.is_waiting() => self.backoff(MIN_SEARCH_INTERVAL),
            _ if self.is_steady() && !is_leader && !self.policy.uses_replicas => {
                self.policy.check_interval * UNUSED_FACTOR
            }
            Some(_) | None => self.policy.check_interval,
        }
    }

    /// Whether a routine check needs no new probe of PostgreSQL: the watch reports a change of state, and the member has all
    /// WAL that the router knows of, so an older position cannot look like lag.
    pub fn is_idle(&self, node: &Node) -> bool {
        let has_all_wal = node.reported().is_some_and(|status| status.position >= self.topology.leader_position());
        self.is_steady() && node.is_watched && node.is_idle && has_all_wal
    }

    pub fn read_interval(&self) -> Duration {
        let relies_on_key = |node: &Node| matches!(node.health(), Some(Health::AgentUnreachable(_)));
        let holder = self.topology.holder().and_then(|name| self.topology.nodes.get(name));
        if self.expects_takeover {
            self.backoff(MIN_INTERVAL * 4)
        } else if self.is_waiting() {
            self.backoff(if holder.is_some_and(relies_on_key) { MIN_INTERVAL * 4 } else { MIN_READ_INTERVAL })
        } else if self.is_steady() && !self.topology.nodes.values().any(|node| node.has_key && relies_on_key(node)) {
            IDLE_READ_INTERVAL
        } else if self.topology.lock == Lock::Unknown && *self.decision.read_write.reason() != Reason::LeaseMayLast {
            // The route does not depend on the DCS now, and each failed read logs an error.
            IDLE_READ_INTERVAL
        } else {
            self.policy.check_interval
        }
    }

    /// The DCS and the leader agree.
    fn is_steady(&self) -> bool {
        matches!(self.decision.read_write.reason(), Reason::HoldsLock | Reason::StandbyCluster)
    }

    fn is_waiting(&self) -> bool {
        let has_route = self.decision.read_write.routes() || self.is_steady();
        let holder = self.topology.holder().and_then(|name| self.topology.nodes.get(name));
        !has_route || self.topology.switchover.is_some() && !holder.is_some_and(|holder| holder.is_watched)
    }

    fn backoff(&self, min: Duration) -> Duration {
        (self.now.since(self.changed_at) / 50).max(min).min(self.policy.check_interval)
    }
}
