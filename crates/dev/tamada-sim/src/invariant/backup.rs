//! Invariant: a client of a permanent physical slot finds all the WAL that it needs on the next leader, and replicas
//! advance their copies of the slot.

use tamada_model::Lsn;

use super::{CheckResult, Violation};
use crate::Host;
use crate::postgres::Received;
use crate::world::World;
use crate::world::backup::SLOT;

#[derive(Debug, Default)]
pub struct Backup {
    /// The leader, and the position of its slot at the first check.
    target: Option<(Host, Lsn)>,
}

impl Backup {
    pub fn received(&self, host: Host, received: Received) -> CheckResult {
        let Received { from, wal_from, .. } = received;
        if from >= wal_from {
            return Ok(());
        }
        let detail = format!("{} has WAL only from {wal_from}, but the backup needs it from {from}", host.name());
        Err(Violation::new("no WAL gap for backups", detail))
    }

    /// In a healthy cluster, the replicas' slots must reach the position that the leader's slot had.
    pub fn check(&mut self, world: &World) -> CheckResult {
        if !world.script.has_backup {
            return Ok(());
        }
        let Some(leader) = world.lock_holder() else { return Ok(()) };
        let behind = |detail: String| Err(Violation::new("replica slots advance", detail));
        let (_, target) = match self.target.filter(|(target_host, _)| *target_host == leader) {
            Some(target) => target,
            None => {
                self.target = world.pg.slot_position(leader, SLOT).map(|at| (leader, at));
                return behind(format!("the slot of the leader {} has not been checked before", leader.name()));
            }
        };
        let holds = |host: &Host| *host != leader && !world.script.may_not_retain_wal(*host);
        let is_behind = |host: &Host| world.pg.slot_position(*host, SLOT) < Some(target);
        match world.hosts().filter(holds).find(is_behind) {
            Some(host) => behind(format!("{} has not advanced its slot to {target}", host.name())),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{A, healthy};
    use super::*;

    #[test]
    fn removed_wal_is_a_violation() {
        let to = healthy().pg.data(A).unwrap();
        let seen = |from| Backup::default().received(A, Received { from: Lsn::new(from), to, wal_from: Lsn::new(100) });
        assert_eq!(seen(100), Ok(()));
        assert!(seen(99).is_err());
    }
}
