//! Invariant: a data directory is removed only if another member has all its WAL, or an operator allowed it.
//! Data that an unfinished rewind has made unreadable is no copy of anything. Data that is set aside is kept, but no
//! member has it any more, so it does not justify another removal.

use std::collections::BTreeSet;

use tamada_model::Job;

use super::{CheckResult, Violation};
use crate::Host;
use crate::postgres::{PgEvent, RemovedBy};
use crate::world::World;

#[derive(Debug, Default)]
pub struct DataKept {
    allowed: BTreeSet<Host>,
}

impl DataKept {
    pub fn allow_data_removal(&mut self, host: Host) {
        self.allowed.insert(host);
    }

    /// The operator's permission ends when the member becomes a primary.
    pub fn on_job_start(&mut self, host: Host, job: &Job) {
        match job {
            Job::Promote { .. } | Job::StartPrimary { .. } => drop(self.allowed.remove(&host)),
            _ => {}
        }
    }

    pub fn on_pg_event(&mut self, event: &PgEvent, world: &World) -> CheckResult {
        let PgEvent::Removed { host, by, had, was_intact: true } = event else {
            return Ok(());
        };
        let wal = world.pg.wal();
        let elsewhere = world
            .hosts()
            .chain(world.current_source())
            .filter(|other| other != host)
            .filter_map(|other| world.pg.data(other))
            .any(|point| wal.is_ancestor(*had, point));
        // Such data is renamed, not removed.
        let aside = matches!(by, RemovedBy::AbandonBootstrap | RemovedBy::SetAside);
        if elsewhere || aside || *by == RemovedBy::Manual || self.allowed.contains(host) {
            return Ok(());
        }
        let detail = format!("{} removed its data, although no other member has all its WAL", host.name());
        Err(Violation::new("last copy is kept", detail))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::fixtures::{A, B, with_b_behind};
    use super::*;

    fn removed(world: &World, host: Host, by: RemovedBy) -> PgEvent {
        PgEvent::Removed { host, by, had: world.pg.data(host).expect("it had data"), was_intact: true }
    }

    #[test]
    fn data_that_another_member_has_may_be_removed() {
        let world = with_b_behind();
        let event = removed(&world, B, RemovedBy::Clone);
        assert_eq!(DataKept::default().on_pg_event(&event, &world), Ok(()));
    }

    #[test]
    fn removing_the_only_copy_violates_unless_done_manually_or_set_aside() {
        let mut world = with_b_behind();
        // After this, only `a` has its latest writes.
        world.with_pg(|pg, now, _| pg.wipe_data(Host(2), now));
        world.advance(Duration::from_secs(1));
        for by in [RemovedBy::Clone, RemovedBy::Reinitialize] {
            let event = removed(&world, A, by);
            assert!(DataKept::default().on_pg_event(&event, &world).is_err(), "{by:?}");
        }
        for by in [RemovedBy::Manual, RemovedBy::SetAside] {
            assert_eq!(DataKept::default().on_pg_event(&removed(&world, A, by), &world), Ok(()), "{by:?}");
        }
    }

    #[test]
    fn operator_permission_ends_with_a_promotion() {
        let mut world = with_b_behind();
        world.with_pg(|pg, now, _| pg.wipe_data(Host(2), now));
        world.advance(Duration::from_secs(1));
        let event = removed(&world, A, RemovedBy::Reinitialize);
        let mut invariant = DataKept::default();
        invariant.allow_data_removal(A);
        assert_eq!(invariant.on_pg_event(&event, &world), Ok(()));
        invariant.on_job_start(A, &Job::Promote { wait: Duration::from_secs(1), is_handed_over: false });
        assert!(invariant.on_pg_event(&event, &world).is_err());
    }
}
