//! Invariant: within a bounded time after the last fault, writes are acknowledged again and all members follow the
//! leader. Only one agent runs under each name, and a removed member has left, unless it leads.

use std::time::Duration;

use super::{CheckResult, Violation};
use crate::postgres::PgEvent;
use crate::script::Script;
use crate::world::World;
use crate::{Host, Moment};

#[derive(Debug, Default)]
pub struct Recovery {
    faults_end: Duration,
    /// When the last write was acknowledged.
    acknowledged: Option<Moment>,
    healthy_since: Option<Moment>,
}

/// How long the cluster must stay healthy to count as recovered: every member runs two regular HA cycles in that time.
fn stable_period(world: &World) -> Duration {
    Duration::from_secs_f64((2.0 * world.script.settings.loop_wait).max(3.0))
}

impl Recovery {
    pub fn new(script: &Script) -> Self {
        Self { faults_end: script.faults_end, ..Self::default() }
    }

    pub fn on_pg_event(&mut self, event: &PgEvent, world: &World) {
        if let PgEvent::Acked { .. } = event {
            self.acknowledged = Some(world.now);
        }
    }

    /// True if the run may end, because the cluster has been healthy for long enough.
    pub fn check(&mut self, world: &World) -> bool {
        let over = Moment::new(self.faults_end);
        if world.now < over || unhealthy_reason(world).is_some() {
            self.healthy_since = None;
            return false;
        }
        let since = *self.healthy_since.get_or_insert(world.now);
        self.is_written_since(since, world) && world.now.since(since) >= stable_period(world)
    }

    /// A standby cluster takes no writes. Its members were compared with the source's WAL instead.
    fn is_written_since(&self, since: Moment, world: &World) -> bool {
        self.acknowledged.is_some_and(|at| at >= since) || world.current_source().is_some()
    }

    pub fn at_the_end(&self, world: &World) -> CheckResult {
        let unhealthy = match (unhealthy_reason(world), self.healthy_since) {
            (Some(unhealthy), _) => unhealthy,
            (None, Some(since)) if self.is_written_since(since, world) => return Ok(()),
            (None, _) => "no write was acknowledged".into(),
        };
        let since = world.script.recovery_timeout;
        let impasse = world.impasse().map_or(String::new(), |impasse| format!("; unresolved impasse: {impasse:?}"));
        Err(Violation::new("recovery", format!("{since:?} after the last fault: {unhealthy}{impasse}")))
    }
}

/// `None` if the cluster is healthy.
fn unhealthy_reason(world: &World) -> Option<String> {
    if let Some([original, _]) = world.present_twins() {
        return Some(format!("two agents run under the name {}", original.name()));
    }
    let Some(leader) = world.lock_holder() else {
        return Some("no member holds the lock".into());
    };
    if let Some(source) = world.current_source() {
        return standby_cluster_unhealthy_reason(source, leader, world);
    }
    if !world.pg.is_writable(leader) {
        return Some(format!("{} holds the lock but is not writable", leader.name()));
    }
    let remains = |host: &Host| world.is_present(*host) || world.pg.has_idle_slot(leader, host.name());
    if let Some(removed) = world.removed_hosts().filter(|host| *host != leader).find(remains) {
        return Some(format!("{} was removed, but it runs or has a slot on {}", removed.name(), leader.name()));
    }
    let diverged = world.hosts().filter(|host| *host != leader).find(|host| !world.follows(*host, leader))?;
    Some(format!("{} does not follow {}", diverged.name(), leader.name()))
}

/// The standby leader must follow the source, and all other members the standby leader.
fn standby_cluster_unhealthy_reason(source: Host, leader: Host, world: &World) -> Option<String> {
    if world.pg.is_primary(leader) {
        return Some(format!("{} is a primary in a standby cluster", leader.name()));
    }
    let upstream = |host: Host| if host == leader { source } else { leader };
    let follows = |host: &Host| world.follows(*host, upstream(*host)) && world.has_all_of(*host, source);
    let diverged = world.hosts().find(|host| !follows(host))?;
    Some(format!("{} does not follow {}", diverged.name(), upstream(diverged).name()))
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{A, B, healthy};
    use super::*;
    use crate::script::Timeouts;

    fn recovery_invariant() -> Recovery {
        Recovery::new(&Script { faults_end: Duration::from_secs(10), ..Script::without_faults(1, Timeouts::FAST) })
    }

    fn acknowledge(invariant: &mut Recovery, world: &World) {
        let at = world.pg.data(A).expect("the primary has data");
        invariant.on_pg_event(&PgEvent::Acked { write: 0, host: A, at }, world);
    }

    #[test]
    fn recovered_needs_a_stable_period_and_a_write() {
        let (mut invariant, mut world) = (recovery_invariant(), healthy());
        assert!(!invariant.check(&world));
        world.advance(stable_period(&world));
        assert!(!invariant.check(&world), "nothing was written yet");
        assert!(invariant.at_the_end(&world).is_err());
        acknowledge(&mut invariant, &world);
        assert!(invariant.check(&world));
        assert_eq!(invariant.at_the_end(&world), Ok(()));
    }

    #[test]
    fn nothing_is_expected_during_faults() {
        let world = healthy();
        let mut invariant = Recovery { faults_end: Duration::from_secs(1000), ..recovery_invariant() };
        acknowledge(&mut invariant, &world);
        assert!(!invariant.check(&world));
        assert_eq!(invariant.healthy_since, None);
    }

    #[test]
    fn missing_leader_or_stopped_replica_is_unhealthy() {
        let mut world = healthy();
        world.with_pg(|pg, now, _| pg.kill_postmaster(B, now));
        world.advance(Duration::from_millis(1));
        assert!(recovery_invariant().at_the_end(&world).is_err());
        let mut world = healthy();
        world.dcs.delete_raw("leader", world.now);
        let said = recovery_invariant().at_the_end(&world).expect_err("there is no leader");
        assert!(said.detail.ends_with("no member holds the lock"), "{said}");
    }
}
