//! Invariant: the winner of a takeover has every commit that the former leader has acknowledged, or ever will.
//!
//! This is what remains of "one primary" while a former leader runs beside its successor. It covers asynchronous commits
//! too, because a leader that makes them must not lose its lock early. Only an operator ends it after the takeover, by
//! switching synchronous mode off, by removing `/sync`, or by a manual failover back to the former leader.

use std::collections::BTreeMap;

use super::{CheckResult, Violation, clones};
use crate::Host;
use crate::postgres::PgEvent;
use crate::wal::{Point, WriteId};
use crate::world::World;

#[derive(Debug, Default)]
pub struct Takeover {
    /// For each former leader, the winner and the end of its WAL.
    winners: BTreeMap<Host, (Host, Point)>,
}

impl Takeover {
    pub fn on_takeover(&mut self, former: Host, winner: Host, world: &World) -> CheckResult {
        self.winners.remove(&former);
        // The winner may have lost its data while its request was in flight.
        self.winners.extend(world.pg.data(winner).map(|end| (former, (winner, end))));
        let is_kept = |end| world.pg.data(former).is_some_and(|own| world.pg.wal().is_ancestor(end, own));
        let last = world.ledger.newest().find(|write| write.host == former && is_kept(write.end));
        last.map_or(Ok(()), |write| self.check_write(write.id, former, write.end, world))
    }

    pub fn dcs_changed(&mut self, world: &World) {
        self.winners.retain(|former, _| {
            world.is_synchronous() && world.sync_key().is_some() && !world.won_by_manual_failover(*former)
        });
    }

    pub fn on_dcs_data_lost(&mut self) {
        self.winners.clear();
    }

    pub fn on_pg_event(&mut self, event: &PgEvent, world: &World) -> CheckResult {
        match event {
            PgEvent::Acked { write, host, at } => return self.check_write(*write, *host, *at, world),
            PgEvent::Promoted { host, .. } | PgEvent::Rewound { host, .. } | PgEvent::Removed { host, .. } => {
                self.winners.remove(host);
            }
            _ => {}
        }
        Ok(())
    }

    fn check_write(&self, write: WriteId, host: Host, at: Point, world: &World) -> CheckResult {
        match self.winners.get(&host) {
            Some((winner, end))
                if !world.pg.wal().is_ancestor(at, *end) && !clones::is_like_a_snapshot(*winner, world) =>
            {
                let (by, to) = (host.name(), winner.name());
                let detail = format!("write {write} was acknowledged by {by}, but {to} took the lock over without it");
                Err(Violation::new("safe takeover", detail))
            }
            Some(_) | None => Ok(()),
        }
    }
}
