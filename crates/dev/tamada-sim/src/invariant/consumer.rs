//! Invariant: the consumer of a permanent logical slot misses no change in a failover, unless the log warned that it
//! may.

use super::{CheckResult, Violation};
use crate::Host;
use crate::postgres::Decoded;
use crate::wal::Point;
use crate::world::World;

#[derive(Debug, Default)]
pub struct Consumer;

impl Consumer {
    pub fn on_decoded(&self, host: Host, decoded: &Decoded, world: &World) -> CheckResult {
        let violation = |detail: String| Err(Violation::new("no gap for logical consumers", detail));
        if decoded.catalog_rows_missing {
            return violation(format!(
                "{} decodes from {} after vacuum removed catalog rows that it needs",
                host.name(),
                decoded.from
            ));
        }
        let wal = world.pg.wal();
        // Without `check_timeline`, a member on a colliding timeline ID may become the leader again.
        let is_colliding_timeline =
            |seen: &Point| !world.script.check_timeline && wal.have_id_collision(*seen, decoded.to);
        let seen = world.consumer.seen.iter().filter(|seen| !is_colliding_timeline(seen));
        let Some(shared) = wal.seen_up_to(seen, decoded.to) else { return Ok(()) };
        match shared < decoded.from && wal.has_writes(shared, (decoded.to.0, decoded.from)) {
            true => violation(format!(
                "{} decodes from {}, but the consumer has read only up to {shared}",
                host.name(),
                decoded.from
            )),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tamada_model::Lsn;

    use super::super::fixtures::{A, B, C, healthy, promote, with_b_behind};
    use super::*;

    #[test]
    fn skipped_changes_violate_and_repeated_ones_do_not() {
        let mut world = healthy();
        let seen = world.pg.data(A).unwrap();
        world.advance(Duration::from_secs(20));
        let to = world.pg.data(A).unwrap();
        let decoded = |from| Decoded { from, to, catalog_rows_missing: false };
        assert_eq!(Consumer.on_decoded(A, &decoded(to.1), &world), Ok(()), "the consumer has just resynchronized");
        world.consumer.seen.push(seen);
        assert_eq!(Consumer.on_decoded(A, &decoded(seen.1), &world), Ok(()));
        assert_eq!(Consumer.on_decoded(A, &decoded(Lsn::ZERO), &world), Ok(()));
        assert!(Consumer.on_decoded(A, &decoded(to.1), &world).is_err());
    }

    #[test]
    fn timeline_id_collision_is_exempt_without_check_timeline() {
        let mut world = with_b_behind();
        promote(&mut world, B);
        promote(&mut world, C);
        world.consumer.seen.extend(world.pg.data(B));
        let to = world.pg.data(C).unwrap();
        for check_timeline in [true, false] {
            world.script.check_timeline = check_timeline;
            let is_missed =
                Consumer.on_decoded(C, &Decoded { from: to.1, to, catalog_rows_missing: false }, &world).is_err();
            assert_eq!(is_missed, check_timeline);
        }
    }

    #[test]
    fn vacuumed_catalog_is_a_violation() {
        let world = healthy();
        let to = world.pg.data(A).unwrap();
        assert!(Consumer.on_decoded(A, &Decoded { from: to.1, to, catalog_rows_missing: true }, &world).is_err());
    }
}
