//! Invariant: a member tagged `nofailover` never takes the lock over from another member, unless an operator has
//! promoted it manually.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{CheckResult, Violation};
use crate::dcs::{Changed, Changes};
use crate::fault::{Fault, Operation};
use crate::postgres::PgEvent;
use crate::world::World;
use crate::{Host, Moment};

#[derive(Debug, Default)]
pub struct NofailoverKept {
    /// The last holder of the lock.
    last: Option<Host>,
    primaries: BTreeSet<Host>,
    /// When each primary went down. Its agent may have probed it just before, and requested the lock since.
    lost: BTreeMap<Host, Moment>,
}

impl NofailoverKept {
    pub fn on_pg_event(&mut self, event: &PgEvent, world: &World) {
        match event {
            PgEvent::Writable { host } => drop(self.primaries.insert(*host)),
            PgEvent::PostmasterGone { host } if self.primaries.remove(host) => {
                self.lost.insert(*host, world.now);
            }
            PgEvent::PostmasterGone { .. }
            | PgEvent::JobEnded { .. }
            | PgEvent::JobProgress { .. }
            | PgEvent::Checkpointed { .. }
            | PgEvent::Acked { .. }
            | PgEvent::Failed { .. }
            | PgEvent::Removed { .. }
            | PgEvent::Rewound { .. }
            | PgEvent::Promoted { .. }
            | PgEvent::MixedHistories { .. }
            | PgEvent::LogicalSlotMade { .. }
            | PgEvent::PhysicalSlotMade { .. }
            | PgEvent::TraceMessage { .. } => {}
        }
    }

    pub fn dcs_changed(&mut self, changes: &Changes, world: &World) -> CheckResult {
        match changes.has(Changed::Leader) {
            true => self.lock_moved(world),
            false => Ok(()),
        }
    }

    fn lock_moved(&mut self, world: &World) -> CheckResult {
        let Some(holder) = world.lock_holder() else { return Ok(()) };
        let last = self.last.replace(holder);
        let from_another = last.is_some_and(|last| world.pg.member_of(last) != world.pg.member_of(holder));
        // A member that was promoted manually stays a primary.
        let promoted_manually = self.was_primary(holder, world);
        if !from_another || promoted_manually || !has_the_tag(holder, world) {
            return Ok(());
        }
        Err(Violation::new(
            "nofailover is respected",
            format!("{} took the lock although it is tagged nofailover", holder.name()),
        ))
    }

    /// Whether the member was a primary at its agent's last probe. A DCS request times out after `retry_timeout`.
    fn was_primary(&self, host: Host, world: &World) -> bool {
        let one_cycle = Duration::from_secs_f64(world.script.settings.retry_timeout);
        let lost = self.lost.get(&host).is_some_and(|lost| world.now.since(*lost) <= one_cycle);
        // The primary may be shutting down.
        lost || self.primaries.contains(&host) || world.pg.is_primary(host)
    }
}

/// Whether the member has the tag for the whole run. A member that gets the tag later may already be in a leader race.
fn has_the_tag(host: Host, world: &World) -> bool {
    let changes_it = |fault: &Fault| match fault {
        Fault::Operator(Operation::Tag { host: other, .. }) => world.pg.member_of(*other) == world.pg.member_of(host),
        _ => false,
    };
    let changed = world.script.faults.iter().any(|planned| changes_it(&planned.fault));
    world.is_tagged(host) && !changed
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{A, B, healthy, promote, unattended};
    use super::*;
    use crate::fault::{PlannedFault, Switch};

    /// Moves the lock from `a` to `b`, which has the tag.
    fn moves_to_b(world: &mut World, invariant: &mut NofailoverKept) -> CheckResult {
        world.script.nofailover = vec![B];
        for holder in ["a", "b"] {
            world.dcs.put_raw("leader", holder, world.now);
            invariant.dcs_changed(&world.dcs.take_changes(), world)?;
        }
        Ok(())
    }

    #[test]
    fn tagged_member_must_not_take_over() {
        let (mut world, mut invariant) = (healthy(), NofailoverKept::default());
        assert!(moves_to_b(&mut world, &mut invariant).is_err());
        world.script.nofailover.clear();
        let mut invariant = NofailoverKept { last: Some(A), ..NofailoverKept::default() };
        assert_eq!(invariant.lock_moved(&world), Ok(()), "without the tag");
    }

    #[test]
    fn manual_failover_does_not_override_the_tag() {
        let (mut world, mut invariant) = (healthy(), NofailoverKept::default());
        world.request_manual_failover(B);
        assert!(moves_to_b(&mut world, &mut invariant).is_err());
    }

    #[test]
    fn manually_promoted_member_is_exempt_also_in_crash_recovery() {
        let (mut world, mut invariant) = (unattended(), NofailoverKept::default());
        promote(&mut world, B);
        assert_eq!(moves_to_b(&mut world, &mut invariant), Ok(()));
        world.with_pg(|pg, now, _| pg.crash_backend(B, now));
        assert!(!world.pg.is_writable(B));
        assert_eq!(moves_to_b(&mut world, &mut NofailoverKept::default()), Ok(()));
    }

    #[test]
    fn primary_that_just_crashed_is_exempt() {
        let (mut world, mut invariant) = (unattended(), NofailoverKept::default());
        promote(&mut world, B);
        invariant.on_pg_event(&PgEvent::Writable { host: B }, &world);
        world.with_pg(|pg, now, _| pg.kill_postmaster(B, now));
        invariant.on_pg_event(&PgEvent::PostmasterGone { host: B }, &world);
        world.script.nofailover = vec![B];
        invariant.last = Some(A);
        world.dcs.put_raw("leader", "b", world.now);
        assert_eq!(invariant.lock_moved(&world), Ok(()));
        world.now = world.now + Duration::from_secs(60);
        invariant.last = Some(A);
        assert!(invariant.lock_moved(&world).is_err());
    }

    #[test]
    fn keeping_the_lock_is_not_a_takeover() {
        let (mut world, mut invariant) = (healthy(), NofailoverKept { last: Some(B), ..NofailoverKept::default() });
        world.script.nofailover = vec![B];
        world.dcs.put_raw("leader", "b", world.now);
        assert_eq!(invariant.dcs_changed(&world.dcs.take_changes(), &world), Ok(()));
    }

    #[test]
    fn tag_that_changes_during_the_run_is_exempt() {
        let (mut world, mut invariant) = (healthy(), NofailoverKept::default());
        let fault = Fault::Operator(Operation::Tag { host: B, nofailover: Switch::Off });
        let (at, duration) = (Duration::ZERO, Duration::ZERO);
        world.script.faults.push(PlannedFault::at_time(at, duration, fault));
        assert_eq!(moves_to_b(&mut world, &mut invariant), Ok(()));
    }
}
