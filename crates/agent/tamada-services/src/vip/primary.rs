//! Decides whether this member owns the primary's addresses. There is no I/O here.
//!
//! A member takes them when it holds the lease and PostgreSQL accepts writes. It keeps them while PostgreSQL stops, so
//! that its clients are told of that, and gives them up just before it releases the lock.

use std::time::Duration;

use tamada_core::HeldLease;
use tamada_model::{Mono, Probe, Report, Role};
use tamada_vip::Desired;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Server {
    /// PostgreSQL has not been probed yet.
    Unknown,
    /// A primary, or the leader of a standby cluster.
    Leading,
    Standby,
    /// Stopped, starting or stopping.
    Down,
}

#[derive(Clone, Copy, Debug)]
pub struct Facts {
    /// From the DCS or, in failsafe mode, from the other members. It may have ended.
    pub lease: Option<HeldLease>,
    pub server: Server,
    pub paused: bool,
    pub ttl: Duration,
    /// Whether the last read of the DCS named another member as the leader.
    pub other_leader: bool,
}

impl Facts {
    pub fn of(report: &Report, lease: Option<HeldLease>) -> Self {
        // As for `GET /standby-leader`, the lock counts even while the member cannot follow the source yet.
        let is_standby_leader = report.role == Role::StandbyLeader
            || (report.role == Role::Replica && report.is_standby_cluster && lease.is_some());
        let server = match report.postgres.as_ref().map(|facts| &facts.probe) {
            None => Server::Unknown,
            Some(Probe::Live(live)) if live.is_primary() => Server::Leading,
            Some(Probe::Live(_) | Probe::Failed { .. }) if is_standby_leader => Server::Leading,
            Some(Probe::Live(_)) => Server::Standby,
            // A primary that is too busy to answer the agent still serves its clients.
            Some(Probe::Failed { .. }) if report.role.is_primary() => Server::Leading,
            Some(Probe::Failed { .. } | Probe::Skipped | Probe::Rejecting) => Server::Down,
        };
        let leader = report.cluster.as_ref().and_then(|cluster| cluster.leader_name());
        Self {
            lease,
            server,
            paused: report.pause,
            ttl: report.ttl,
            other_leader: leader.is_some_and(|leader| *leader != report.name),
        }
    }
}

pub struct Ownership {
    desired: Desired,
    /// When the current lease was requested.
    lease: Option<Mono>,
    /// The same for the lease whose release has begun. The core keeps a lease until the DCS confirms the release.
    released: Option<Mono>,
}

impl Default for Ownership {
    fn default() -> Self {
        Self { desired: Desired::Unknown, lease: None, released: None }
    }
}

impl Ownership {
    pub fn decide(&mut self, facts: &Facts, now: Mono) -> Desired {
        self.lease = facts.lease.map(|lease| lease.requested_at);
        let owns = matches!(self.desired.at(now), Desired::Own { .. });
        self.desired = match (facts.lease, facts.server) {
            (Some(_), _) if self.lease == self.released => Desired::Release,
            (None, _) if facts.other_leader => Desired::Release,
            (_, Server::Unknown) => self.desired,
            (_, Server::Standby) | (None, Server::Down) => Desired::Release,
            (Some(_), Server::Down) if !owns => Desired::Release,
            // In a pause no member is promoted when the lease ends, and the agent may be stopped.
            (Some(lease), Server::Leading | Server::Down) => {
                Desired::Own { until: (!facts.paused).then(|| lease.fence_at()) }
            }
            // The lease ran out during a pause that has now ended. The address needs a deadline again.
            (None, Server::Leading) if !facts.paused && self.desired == (Desired::Own { until: None }) => {
                Desired::Own { until: Some(now + facts.ttl / 2) }
            }
            // The agent has been restarted, or the leader key was lost. The core either renews the lock or stops
            // PostgreSQL, and the last deadline applies meanwhile.
            (None, Server::Leading) => self.desired,
        };
        self.desired
    }

    pub fn release(&mut self) {
        (self.desired, self.released) = (Desired::Release, self.lease);
    }

    /// For the time without configured addresses, in which the lease is not followed.
    pub fn forget(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Mono {
        Mono::new(Duration::from_secs(seconds))
    }

    /// A lease of 20 s, whose fencing deadline is 19 s after `requested`.
    fn facts(requested: Option<u64>, server: Server) -> Facts {
        let lease = requested.map(|requested| HeldLease::from_dcs(at(requested), Duration::from_secs(20)));
        Facts { lease, server, paused: false, ttl: Duration::from_secs(20), other_leader: false }
    }

    fn until(seconds: u64) -> Desired {
        Desired::Own { until: Some(at(seconds)) }
    }

    #[test]
    fn the_address_is_owned_from_the_promotion_to_the_release() {
        let mut ownership = Ownership::default();
        assert_eq!(ownership.decide(&facts(Some(0), Server::Standby), at(0)), Desired::Release);
        assert_eq!(ownership.decide(&facts(Some(0), Server::Down), at(1)), Desired::Release);
        assert_eq!(ownership.decide(&facts(Some(0), Server::Leading), at(2)), until(19));
        assert_eq!(ownership.decide(&facts(Some(5), Server::Down), at(6)), until(24));
        ownership.release();
        // The last probe may be older than the shutdown.
        assert_eq!(ownership.decide(&facts(Some(5), Server::Leading), at(7)), Desired::Release);
        assert_eq!(ownership.decide(&facts(None, Server::Leading), at(7)), Desired::Release);
        assert_eq!(ownership.decide(&facts(Some(8), Server::Leading), at(8)), until(27));
        assert_eq!(ownership.decide(&facts(Some(30), Server::Down), at(30)), Desired::Release, "the lease had ended");
    }

    #[test]
    fn a_restarted_agent_changes_nothing_until_it_knows() {
        let after_start = |facts: Facts| Ownership::default().decide(&facts, at(0));
        assert_eq!(after_start(facts(None, Server::Unknown)), Desired::Unknown);
        assert_eq!(after_start(facts(None, Server::Leading)), Desired::Unknown);
        assert_eq!(after_start(facts(None, Server::Standby)), Desired::Release);
        assert_eq!(after_start(facts(None, Server::Down)), Desired::Release);
        assert_eq!(after_start(Facts { other_leader: true, ..facts(None, Server::Leading) }), Desired::Release);
    }

    #[test]
    fn in_a_pause_the_address_has_no_deadline_but_follows_the_lock() {
        let (mut ownership, forever) = (Ownership::default(), Desired::Own { until: None });
        let paused =
            |requested, other_leader| Facts { paused: true, other_leader, ..facts(requested, Server::Leading) };
        assert_eq!(ownership.decide(&paused(Some(0), false), at(100)), forever);
        assert_eq!(ownership.decide(&paused(None, false), at(101)), forever);
        assert_eq!(ownership.decide(&facts(None, Server::Leading), at(101)), until(111), "the pause has ended");
        assert_eq!(ownership.decide(&facts(None, Server::Leading), at(102)), until(111));
        assert_eq!(ownership.decide(&paused(None, true), at(102)), Desired::Release);
        assert_eq!(ownership.decide(&paused(None, false), at(103)), Desired::Release, "a second primary has no claim");
    }
}
