//! Invariant: no queue or WAL retention grows without bound, and no agent busy-loops.

use super::{CheckResult, Violation};
use crate::world::World;

#[derive(Debug, Default)]
pub struct Bounded {
    cycles: Vec<u64>,
    checks: u64,
}

/// HA cycles are counted over windows of this length.
const WINDOW_SECONDS: u64 = 30;
/// An agent that waits for a change runs at most one cycle per 50 ms. DCS notifications and jobs add more.
const MAX_CYCLES: u64 = WINDOW_SECONDS * 40;
const MAX_PENDING: usize = 20_000;
/// More than a run ever writes, so a slot that retains this much has an invalid position.
const MAX_RETAINED_WAL: u64 = 1 << 30;

impl Bounded {
    pub fn check(&mut self, world: &World) -> CheckResult {
        let violation = |detail: String| Err(Violation::new("bounded resources", detail));
        if world.pending_events() > MAX_PENDING {
            return violation(format!("{} events are pending", world.pending_events()));
        }
        self.checks += 1;
        if !self.checks.is_multiple_of(WINDOW_SECONDS) {
            return Ok(());
        }
        if let Some(host) = world.hosts().find(|host| world.retained_wal(*host) > MAX_RETAINED_WAL) {
            return violation(format!("{} retains {} bytes of WAL", host.name(), world.retained_wal(host)));
        }
        let cycles: Vec<u64> = world.members.iter().map(|member| member.cycles).collect();
        let before = std::mem::replace(&mut self.cycles, cycles.clone());
        let spinning = before.iter().zip(&cycles).position(|(before, now)| now - before > MAX_CYCLES);
        match spinning {
            Some(index) => violation(format!(
                "{} ran {} HA cycles in {WINDOW_SECONDS} s",
                crate::Host(index).name(),
                cycles[index] - before[index]
            )),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::fixtures::{A, B, healthy};
    use super::*;
    use crate::world::SimEvent;

    fn checks(invariant: &mut Bounded, world: &World, times: u64) -> CheckResult {
        (0..times).try_for_each(|_| invariant.check(world))
    }

    #[test]
    fn busy_looping_is_a_violation() {
        let (mut invariant, mut world) = (Bounded::default(), healthy());
        assert_eq!(checks(&mut invariant, &world, WINDOW_SECONDS), Ok(()));
        world.members[B.0].cycles += MAX_CYCLES;
        assert_eq!(checks(&mut invariant, &world, WINDOW_SECONDS), Ok(()));
        world.members[B.0].cycles += MAX_CYCLES + 1;
        assert!(checks(&mut invariant, &world, WINDOW_SECONDS).is_err());
    }

    #[test]
    fn unbounded_queue_is_a_violation() {
        let mut world = healthy();
        let later = world.now + Duration::from_secs(1);
        (0..MAX_PENDING).for_each(|_| world.queue.put(later, SimEvent::Check));
        assert!(Bounded::default().check(&world).is_err());
    }

    #[test]
    fn healthy_cluster_retains_little_wal() {
        let world = healthy();
        assert!(world.retained_wal(A) < MAX_RETAINED_WAL);
        assert_eq!(checks(&mut Bounded::default(), &world, WINDOW_SECONDS), Ok(()));
    }
}
