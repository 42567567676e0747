//! Invariant: no member answers `/primary` with 200, or promotes its PostgreSQL, outside its lease.
//!
//! This is checked in two ways. In true time, the lease counts from the moment the renewal was sent. In the DCS, no
//! other member may hold the lock while a writable primary still reports itself as the leader, except by a
//! takeover.

use std::time::Duration;

use tamada_model::Job;

use super::one_primary::intervention_grace_period;
use super::{CheckResult, Violation, clones, is_promotion};
use crate::dcs::{Changed, Changes};
use crate::world::World;
use crate::{Host, Moment};

#[derive(Debug, Default)]
pub struct LeaseKept {
    exempt_until: Option<Moment>,
}

impl LeaseKept {
    pub fn on_report(&self, host: Host, world: &World) -> CheckResult {
        self.check_member(host, world)
    }

    pub fn check(&self, world: &World) -> CheckResult {
        world.hosts().try_for_each(|host| self.check_member(host, world))
    }

    pub fn dcs_changed(&self, changes: &Changes, world: &World) -> CheckResult {
        match changes.has(Changed::Leader) {
            true => self.check(world),
            false => Ok(()),
        }
    }

    pub fn on_job_start(&self, host: Host, job: &Job, world: &World) -> CheckResult {
        if !is_promotion(job) || lease_is_valid(host, world) {
            return Ok(());
        }
        Err(Violation::new("valid lease", format!("{} started a promotion after its lease had ended", host.name())))
    }

    pub fn operator_intervened(&mut self, world: &World) {
        self.exempt_until = Some(world.now + intervention_grace_period(world));
    }

    fn check_member(&self, host: Host, world: &World) -> CheckResult {
        let member = &world.members[host.0];
        if !member.reports_primary(world.now) {
            return Ok(());
        }
        let violation = |detail: String| Err(Violation::new("valid lease", detail));
        if !lease_is_valid(host, world) {
            let since = member.renewed.map(|(sent, _)| world.now.since(sent));
            return violation(format!(
                "{} answers /primary with 200, but sent its last successful renewal {since:?} ago",
                host.name()
            ));
        }
        let operator_intervened = self.exempt_until.is_some_and(|until| world.now < until);
        // In pause no primary is stopped, and the member's clock may run slow.
        let ended = member.renewed.is_some_and(|(sent, ttl)| world.now.since(sent) >= ttl);
        let exempt = operator_intervened
            || (ended && world.is_unfenced_for_pause(host))
            || holder_is_idle_for_failsafe(world)
            || world.lock_holder().is_some_and(|holder| clones::may_ignore_failsafe(holder, host, world))
            || world.revoked_for(host).is_some();
        match world.dcs.leader() {
            Some((holder, _))
                if holder.as_str() != world.pg.member_name(host) && world.pg.is_writable(host) && !exempt =>
            {
                violation(format!(
                    "{} is writable and answers /primary with 200, but {holder} holds the lock",
                    host.name()
                ))
            }
            Some(_) | None => Ok(()),
        }
    }
}

/// In failsafe mode a delayed request can win the lock for a member that has since acknowledged the old primary. That
/// member does not use the lock.
fn holder_is_idle_for_failsafe(world: &World) -> bool {
    let holder = world.lock_holder();
    world.script.has_failsafe() && holder.is_some_and(|holder| !world.pg.is_writable(holder))
}

fn lease_is_valid(host: Host, world: &World) -> bool {
    let renewed = world.members[host.0].renewed;
    renewed.is_some_and(|(sent, ttl)| world.now.since(sent) <= ttl + drift_allowance(ttl, world))
}

/// How much longer the lease lasts on the slowest clock that the script allows.
fn drift_allowance(ttl: Duration, world: &World) -> Duration {
    ttl.mul_f64(world.script.drift as f64 * 1e-6) + Duration::from_millis(1)
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{A, healthy};
    use super::*;

    #[test]
    fn leader_with_a_valid_lease_may_report_primary() {
        let world = healthy();
        assert!(world.members[A.0].reports_primary(world.now));
        assert_eq!(LeaseKept::default().check(&world), Ok(()));
        assert_eq!(LeaseKept::default().on_report(A, &world), Ok(()));
    }

    #[test]
    fn reporting_primary_after_the_ttl_is_a_violation() {
        let mut world = healthy();
        let ttl = Duration::from_secs(5);
        world.members[A.0].renewed = Some((world.now - ttl, ttl));
        assert_eq!(LeaseKept::default().check(&world), Ok(()));
        world.members[A.0].renewed = Some((world.now - ttl - ttl / 10, ttl));
        assert!(LeaseKept::default().check(&world).is_err());
        world.members[A.0].renewed = None;
        assert!(LeaseKept::default().on_report(A, &world).is_err());
    }

    #[test]
    fn promoting_after_the_ttl_is_a_violation() {
        let (mut world, ttl) = (healthy(), Duration::from_secs(5));
        let (promote, restart) = (Job::Promote { wait: ttl, is_handed_over: false }, Job::Restart { timeout: None });
        assert_eq!(LeaseKept::default().on_job_start(A, &promote, &world), Ok(()));
        world.members[A.0].renewed = Some((world.now - ttl * 2, ttl));
        assert!(LeaseKept::default().on_job_start(A, &promote, &world).is_err());
        assert_eq!(LeaseKept::default().on_job_start(A, &restart, &world), Ok(()));
    }

    #[test]
    fn primary_without_the_lock_violates_unless_an_operator_intervened() {
        let mut world = healthy();
        let mut invariant = LeaseKept::default();
        world.dcs.put_raw("leader", "b", world.now);
        assert!(invariant.dcs_changed(&world.dcs.take_changes(), &world).is_err());
        invariant.operator_intervened(&world);
        assert_eq!(invariant.check(&world), Ok(()));
    }
}
