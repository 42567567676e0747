//! The right to lead, and when it ends.
//!
//! ```text
//! asked_at                                          give_up_at  fence_at   ends_at
//!    │─────────────────── renew every third ─────────────│─ stop fast ─│─ kill ─│
//! ```
//!
//! 1. a asks to keep the key; the store hears it at once, the answer is four seconds late.
//! 2. a counts its lease from the answer, the store from the question.
//! 3. For four seconds a still believes in a lease that b may already hold.
//!
//! Therefore a lease begins when we ask, whatever time the answer takes, and an unclear answer extends nothing.
//!
//! Usually the store grants it. While the store is away, the other members may (`failsafe.rs`).

use std::time::Duration;

use tamada_model::Mono;

/// Proof that we may lead, and from when it counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HeldLease {
    pub requested_at: Mono,
    pub ttl: Duration,
    pub by: Grantor,
    /// How long the answer took.
    pub latency: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Grantor {
    /// The lock is ours.
    Dcs,
    /// Nobody takes the lock: all who could have promised that.
    Members,
    /// Nobody can be elected for it: so many voters have promised to vote for nobody.
    Voters,
}

/// How a lease stands at an instant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeaseState {
    /// Runs, and was renewed lately.
    Held,
    /// Runs, and it is time to renew it.
    Due,
    /// Runs, but no renewal has succeeded for so long that PostgreSQL must be stopped now to be down in time.
    Ending,
    Expired,
}

impl HeldLease {
    pub fn from_dcs(requested_at: Mono, ttl: Duration) -> Self {
        Self { requested_at, ttl, by: Grantor::Dcs, latency: Duration::ZERO }
    }

    pub fn ends_at(&self) -> Mono {
        self.requested_at + self.ttl
    }

    /// The same, but at its end not later than a lease of `ttl` that were asked for now.
    pub fn at_most(self, ttl: Duration, now: Mono) -> Self {
        Self { ttl: self.ttl.min(now.since(self.requested_at) + ttl), ..self }
    }

    /// When the next renewal should be asked for: a good third of the ttl after the last. With the defaults the lock lasts 29 s,
    /// and a third of that would wake us just before the pass that comes after 10. A slow store is asked earlier, as it has to
    /// be read before that: else one late answer would be enough to give up.
    pub fn renew_at(&self) -> Mono {
        self.requested_at + (self.ttl * 7 / 20).saturating_sub(self.latency * 2)
    }

    /// When to stop hoping and begin a fast shutdown: a quarter before the end. PostgreSQL sends its clients away at once, and
    /// has the rest for its checkpoint. The original gives up when one call has failed for `retry_timeout`, however much is left.
    pub fn demote_at(&self) -> Mono {
        self.requested_at + self.ttl * 3 / 4
    }

    /// So long a last question to the others may take when it is time to stop: a quarter of what is left for that.
    pub fn last_failsafe_timeout(&self, now: Mono) -> Duration {
        now.until(self.fence_at()) / 4
    }

    /// When a PostgreSQL that is still up must be killed: late enough for a fast shutdown to have its chance, early
    /// enough for SIGQUIT to do its work before the end.
    pub fn fence_at(&self) -> Mono {
        self.requested_at + (self.ttl - fence_margin(self.ttl))
    }

    pub fn state(&self, now: Mono) -> LeaseState {
        // A pass that comes before the renewal is due renews too: better than waking again for it alone, and the store may be
        // away for longer.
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
    fn shorter_ttl_shortens_the_lease_but_not_into_the_past() {
        let at = |seconds| Mono::new(Duration::from_secs(seconds));
        let lease = HeldLease::from_dcs(at(100), Duration::from_secs(30));
        assert_eq!(lease.at_most(Duration::from_secs(20), at(104)).ends_at(), at(124));
        assert_eq!(lease.at_most(Duration::from_secs(5), at(110)).ends_at(), at(115));
        assert_eq!(lease.at_most(Duration::from_secs(60), at(104)), lease);
    }
}
