//! The lease: the right to run a primary, and its deadlines.
//!
//! ```text
//! requested_at                                       demote_at     fence_at  ends_at
//!    │─────────────────── renew every third ─────────────│─ stop fast ─│─ kill ─│
//! ```
//!
//! The lease is counted from the moment the request was sent, not from the response. The DCS starts counting when the
//! request arrives, so the local lease always ends first. An indeterminate renewal extends nothing.
//!
//! The DCS normally grants the lease. In failsafe mode the other members grant it while the DCS is unreachable.

use std::time::Duration;

use tamada_model::Mono;

/// A lease should outlast a stall of 2 s that begins just before a renewal, and the renewal after it.
const RESERVE_MIN: Duration = Duration::from_millis(2300);
/// The same for an outage of 3 s. A lease with at least this much left before fencing needs no extra renewals.
const RESERVE_MAX: Duration = Duration::from_millis(3750);
/// How long an overdue renewal is tried if the lease allows it: an outage of 3 s, and the reconnection after it.
const OUTAGE_TIME: Duration = Duration::from_millis(3500);
/// A lease that would need more frequent renewals for that goes without the reserve.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// The time of the last attempts to renew, which a leader also gets after a stall. It may have to find a new Raft leader.
const LAST_ATTEMPTS: Duration = Duration::from_millis(700);
/// The pause between failed renewals within that time.
const LAST_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The time that a leader needs to notice that its last DCS request has failed, plus the time that PostgreSQL needs to
/// disconnect its clients.
pub const DISCONNECT_TIME: Duration = Duration::from_millis(600);

/// A lease that this member holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HeldLease {
    pub requested_at: Mono,
    /// When the last write of the lock was requested. That is earlier than `requested_at` after an extension.
    pub written_at: Mono,
    /// The TTL of that write. `ttl` may have been shortened since.
    pub written_ttl: Duration,
    pub ttl: Duration,
    pub by: Grantor,
    /// How long the response took.
    pub latency: Duration,
    /// When the agent last continued after a stall.
    pub resumed_at: Option<Mono>,
    /// No watchdog runs, which would reset the host if a shutdown had not disconnected the clients by the fence.
    pub may_stop_late: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Grantor {
    /// This member holds the leader lock.
    Dcs,
    /// Failsafe mode: every member that could take the lock has agreed not to.
    Members,
    /// Quorum failsafe mode: so many members withhold their votes that no candidate can be elected.
    Voters,
}

/// The ttl that the DCS last granted to this member, and the one that the member had requested.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GrantedTtl {
    pub requested: Duration,
    pub granted: Duration,
}

/// The state of a lease at an instant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeaseState {
    /// Valid, and recently renewed.
    Held,
    /// Valid, and due for renewal.
    Due,
    /// Valid, but so close to its end that PostgreSQL must be stopped now.
    Ending,
    Expired,
}

impl HeldLease {
    pub fn from_dcs(requested_at: Mono, ttl: Duration) -> Self {
        let (written_at, by, latency) = (requested_at, Grantor::Dcs, Duration::ZERO);
        Self { requested_at, written_at, written_ttl: ttl, ttl, by, latency, resumed_at: None, may_stop_late: false }
    }

    pub fn ends_at(&self) -> Mono {
        self.requested_at + self.ttl
    }

    /// This lease, shortened to end at most `ttl` from now.
    pub fn at_most(self, ttl: Duration, now: Mono) -> Self {
        Self { ttl: self.ttl.min(now.since(self.requested_at) + ttl), ..self }
    }

    /// When to renew: after 35% of the TTL. With the defaults the lock lasts 29 s, and exactly a third would wake the
    /// agent just before its regular cycle at 10 s.
    ///
    /// A slow DCS is renewed earlier, because a read precedes the renewal, and one late response must not cause a
    /// demotion.
    pub fn renew_at(&self) -> Mono {
        self.requested_at + (self.ttl * 7 / 20).saturating_sub(self.latency * 2)
    }

    /// When to renew so that the lease outlasts an outage or a stall, if the regular renewal is too late for that. This
    /// concerns a TTL from 3 s to about 6 s, of which about three quarters are kept in reserve.
    pub fn extra_renewal_at(&self) -> Option<Mono> {
        let reserve = (self.ttl * 3 / 4).clamp(RESERVE_MIN, RESERVE_MAX);
        let interval = self.fence_at().since(self.requested_at).saturating_sub(reserve);
        Some(self.requested_at + interval).filter(|at| interval >= RENEWAL_INTERVAL_MIN && *at < self.renew_at())
    }

    /// When to begin a fast shutdown if no renewal has succeeded: a quarter of the TTL before the end. PostgreSQL
    /// disconnects its clients at once and uses the rest for its checkpoint. Patroni instead demotes once a call has
    /// failed for `retry_timeout`, however much of the lease is left.
    ///
    /// A quarter of a short lease is too little for a checkpoint anyway, so most of it goes to outlasting an outage.
    ///
    /// A stall says nothing about the DCS, so a renewal gets some time after it, but none beyond the fencing deadline.
    pub fn demote_at(&self) -> Mono {
        let margin = fence_margin(self.ttl);
        let latest = self.ttl.saturating_sub(margin + if self.may_stop_late { margin } else { DISCONNECT_TIME });
        let after_outage = (self.ttl * 7 / 20 + OUTAGE_TIME).min(latest);
        let regular = self.requested_at + after_outage.max(self.ttl * 3 / 4);
        let after_stall = self.resumed_at.map(|at| (at + LAST_ATTEMPTS).min(self.fence_at()));
        after_stall.map_or(regular, |at| at.max(regular))
    }

    /// From when failed renewals are repeated quickly. The usual pauses would outlast the lease.
    pub fn last_attempts_at(&self) -> Mono {
        let before_demotion = self.demote_at().since(self.requested_at).saturating_sub(LAST_ATTEMPTS);
        (self.requested_at + before_demotion).max(self.renew_at())
    }

    /// How soon to try again during the last attempts.
    pub fn retry_interval(&self, now: Mono) -> Option<Duration> {
        (self.last_attempts_at()..self.demote_at()).contains(&now).then_some(LAST_RETRY_INTERVAL)
    }

    /// The timeout of a final failsafe request at the demotion deadline: a quarter of the time until fencing.
    pub fn last_failsafe_timeout(&self, now: Mono) -> Duration {
        now.until(self.fence_at()) / 4
    }

    /// When to send SIGQUIT if PostgreSQL is still running: late enough for a fast shutdown to finish, and early enough
    /// for the backends to exit before the lease ends.
    pub fn fence_at(&self) -> Mono {
        self.requested_at + self.ttl.saturating_sub(fence_margin(self.ttl))
    }

    pub fn state(&self, now: Mono) -> LeaseState {
        // A cycle shortly before the renewal is due renews too. This saves a wake-up and leaves more time for a DCS
        // outage.
        let early = self.ttl / 8;
        if now >= self.ends_at() {
            LeaseState::Expired
        } else if now >= self.demote_at() {
            LeaseState::Ending
        } else if now + early >= self.renew_at() {
            LeaseState::Due
        } else {
            LeaseState::Held
        }
    }
}

/// A twentieth of the ttl, between 100 ms and 1 s: the postmaster ends its backends within milliseconds of SIGQUIT.
fn fence_margin(ttl: Duration) -> Duration {
    (ttl / 20).clamp(Duration::from_millis(100), Duration::from_secs(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_counts_from_the_request_and_deadlines_precede_its_end() {
        let lease = HeldLease::from_dcs(Mono::new(Duration::from_secs(100)), Duration::from_secs(30));
        let at = |seconds: u64| Mono::new(Duration::from_secs(100 + seconds));
        assert_eq!(lease.state(at(1)), LeaseState::Held);
        assert_eq!(lease.state(at(10)), LeaseState::Due);
        assert_eq!(lease.state(at(24)), LeaseState::Ending);
        assert_eq!(lease.state(at(30)), LeaseState::Expired);
        assert!(lease.renew_at() < lease.demote_at());
        assert!(lease.demote_at() < lease.fence_at());
        assert!(lease.fence_at() < lease.ends_at());
    }

    #[test]
    fn slow_dcs_is_renewed_earlier() {
        let at = |millis| Mono::new(Duration::from_millis(millis));
        let lease = HeldLease::from_dcs(at(0), Duration::from_secs(6));
        let after = |latency| HeldLease { latency: Duration::from_millis(latency), ..lease }.renew_at();
        assert_eq!((after(0), after(400), after(3000)), (at(2100), at(1300), at(0)));
    }

    #[test]
    fn only_a_short_lease_that_can_outlast_a_stall_gets_an_extra_renewal() {
        let at = |millis| Mono::new(Duration::from_millis(millis));
        let extra = |ttl| HeldLease::from_dcs(at(0), Duration::from_secs(ttl)).extra_renewal_at();
        assert_eq!(
            [2, 3, 4, 5, 7, 29].map(extra),
            [None, Some(550), Some(800), Some(1000), None, None].map(|it| it.map(at))
        );
    }

    #[test]
    fn a_longer_lease_outlasts_a_longer_outage_and_is_fenced_as_ever() {
        let outlasts = |millis| {
            let lease = HeldLease::from_dcs(Mono::default(), Duration::from_millis(millis));
            assert!(lease.demote_at() + DISCONNECT_TIME <= lease.fence_at(), "a watchdog would reset the host");
            let lease = HeldLease { may_stop_late: true, ..lease };
            assert!(lease.demote_at() < lease.fence_at());
            assert_eq!(lease.fence_at().until(lease.ends_at()), (lease.ttl / 20).min(Duration::from_secs(1)));
            lease.extra_renewal_at().unwrap_or(lease.renew_at()).until(lease.demote_at()).as_millis()
        };
        assert_eq!([3000, 4000, 5000, 9000, 29_000].map(outlasts), [2150, 2800, 3500, 3600, 11_600]);
        assert!((5000..30_000).step_by(250).all(|millis| outlasts(millis) >= 3400));
    }

    #[test]
    fn a_stall_postpones_the_demotion_but_not_the_fencing() {
        let at = |millis| Mono::new(Duration::from_millis(millis));
        let lease = HeldLease::from_dcs(at(0), Duration::from_secs(3));
        let resumed = |millis| HeldLease { resumed_at: Some(at(millis)), ..lease };
        assert_eq!([100, 2000, 2600, 9000].map(|millis| resumed(millis).demote_at()), [2250, 2700, 2850, 2850].map(at));
        assert_eq!(resumed(2600).fence_at(), lease.fence_at());
    }

    #[test]
    fn shorter_ttl_shortens_the_lease_but_not_into_the_past() {
        let at = |seconds| Mono::new(Duration::from_secs(seconds));
        let lease = HeldLease::from_dcs(at(100), Duration::from_secs(30));
        assert_eq!(lease.at_most(Duration::from_secs(20), at(104)).ends_at(), at(124));
        assert_eq!(lease.at_most(Duration::from_secs(5), at(110)).ends_at(), at(115));
        assert_eq!(lease.at_most(Duration::from_secs(60), at(104)), lease);
    }
}
