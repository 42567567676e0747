//! Invariant: an asynchronous failover loses at most `maximum_lag_on_failover`, plus what the former primary wrote
//! after it last published its position.

use std::collections::BTreeSet;
use std::time::Duration;

use tamada_model::Lsn;
use tamada_wire::keys::{HISTORY, parse_history};

use super::{CheckResult, Violation};
use crate::postgres::PgEvent;
use crate::wal::BranchId;
use crate::world::World;
use crate::{Host, Moment};

#[derive(Debug, Default)]
pub struct BoundedLoss {
    exempt_until: Option<Moment>,
    /// Members on which an operator has run `pg_ctl promote`.
    promoted_manually: BTreeSet<Host>,
    /// Branches started by a manual promotion or a manual failover. Every later promotion from such a branch is exempt
    /// too, because the operator chose that data.
    operator_chosen: BTreeSet<BranchId>,
}

impl BoundedLoss {
    /// An operator may pick a member that lags further.
    pub fn operator_intervened(&mut self, world: &World) {
        self.exempt_until =
            Some(world.now + super::one_primary::intervention_grace_period(world) + Duration::from_secs(60));
    }

    pub fn on_manual_promotion(&mut self, host: Host) {
        self.promoted_manually.insert(host);
    }

    /// Where the new leader's WAL forked from the former leader's. On another timeline the new leader may have a higher
    /// LSN than that. Without `check_timeline`, or if `/history` does not show the last timeline, an agent can compare
    /// only LSNs, and so does this check.
    fn fork_point(&self, branch: BranchId, fork: Lsn, published: Lsn, world: &World) -> Lsn {
        let history = world.dcs.raw(HISTORY).unwrap_or_default();
        let last = parse_history(history.as_bytes()).unwrap_or_default().pop().map_or(0, |entry| entry.timeline);
        let is_known = |branch: &BranchId| world.pg.wal().timeline(*branch).number() <= last + 1;
        match world
            .published_branch()
            .filter(|published_branch| world.script.check_timeline && is_known(published_branch))
        {
            Some(published_branch) => world.pg.wal().fork((published_branch, published), (branch, fork)).1,
            None => fork,
        }
    }

    pub fn on_pg_event(&mut self, event: &PgEvent, world: &World) -> CheckResult {
        let PgEvent::Promoted { host, branch } = event else {
            return Ok(());
        };
        if self.promoted_manually.remove(host) {
            self.operator_chosen.insert(*branch);
        }
        self.promoted(*host, *branch, world)
    }

    fn promoted(&mut self, host: Host, branch: BranchId, world: &World) -> CheckResult {
        let Some((_, fork)) = world.pg.wal().branch(branch).parent else {
            return Ok(());
        };
        let published = world.published();
        let fork = self.fork_point(branch, fork, published, world);
        let allowed = Lsn::new(fork.bytes().saturating_add(world.script.maximum_lag));
        let requested = world.won_by_manual_failover(host);
        self.operator_chosen.extend(requested.then_some(branch));
        let operator_intervened = self.exempt_until.is_some_and(|until| world.now < until);
        // In synchronous mode the stricter invariant on acknowledged commits applies instead.
        let synchronous = world.sync_key().is_some();
        let operator_chosen = world
            .pg
            .wal()
            .path((branch, world.pg.wal().branch(branch).end))
            .any(|(branch, _)| self.operator_chosen.contains(&branch));
        // A standby leader publishes another cluster's position. If both sites have a primary, that position may be on
        // the remote branch.
        let is_remote_wal =
            world.script.has_remote_site && world.published_branch().is_none() || world.forked_from_remote(branch);
        let exempt = requested
            || operator_intervened
            || operator_chosen
            || synchronous
            || is_remote_wal
            || world.just_resumed(host);
        if exempt || published <= allowed {
            return Ok(());
        }
        // Two promotions at the same point differ only in their first record, so no client write is lost.
        let wrote = |published_branch| world.pg.wal().has_writes(fork, (published_branch, published));
        if world.published_branch().is_some_and(|published_branch| !wrote(published_branch)) {
            return Ok(());
        }
        let detail = format!("{} was promoted at {fork}, but the former leader had published {published}", host.name());
        Err(Violation::new("bounded loss", detail))
    }
}

#[cfg(test)]
mod tests {
    use tamada_model::Status;
    use tamada_wire::keys::{FAILOVER, STATUS, status_json};

    use super::super::fixtures::{A, B, C, promote, with_b_behind};
    use super::*;

    /// `a` publishes its position, and then `to` is promoted.
    fn after_a_failover(to: Host, maximum_lag: u64) -> (World, PgEvent) {
        let mut world = with_b_behind();
        world.script.maximum_lag = maximum_lag;
        let (_, optime) = world.pg.data(A).expect("the primary has data");
        let status = status_json(&Status { optime, ..Status::default() });
        world.dcs.put_raw(STATUS, &status, world.now);
        world.dcs_changed();
        promote(&mut world, to);
        let (branch, _) = world.pg.data(to).expect("it is a primary");
        (world, PgEvent::Promoted { host: to, branch })
    }

    #[test]
    fn loss_beyond_maximum_lag_is_a_violation() {
        for (to, maximum_lag, holds) in [(C, 0, true), (B, 1 << 20, true), (B, 0, false)] {
            let (world, event) = after_a_failover(to, maximum_lag);
            assert_eq!(BoundedLoss::default().on_pg_event(&event, &world).is_ok(), holds, "{to:?} with {maximum_lag}");
        }
    }

    #[test]
    fn check_timeline_ignores_wal_past_the_fork() {
        for (check_timeline, holds) in [(true, false), (false, true)] {
            let mut invariant = BoundedLoss::default();
            let (mut world, _) = after_a_failover(B, 0);
            world.script.check_timeline = check_timeline;
            world.give_lock_to(B);
            world.dcs.put_raw(HISTORY, r#"[[1, 100, ""]]"#, world.now);
            let write = world.ledger.begin(0, world.now);
            assert!(world.with_pg(|pg, now, net| pg.write(B, write, now, net)));
            world.advance(Duration::from_millis(50));
            // By LSN alone, this position is behind `c`.
            let (_, optime) = world.pg.data(B).expect("the primary has data");
            let status = status_json(&Status { optime, ..Status::default() });
            world.dcs.put_raw(STATUS, &status, world.now);
            world.dcs_changed();
            promote(&mut world, C);
            let (branch, _) = world.pg.data(C).expect("it is a primary");
            assert_eq!(invariant.on_pg_event(&PgEvent::Promoted { host: C, branch }, &world).is_ok(), holds);
        }
    }

    #[test]
    fn manual_failover_candidate_is_exempt() {
        for (request, holds) in
            [(r#"{"member":"b"}"#, true), (r#"{"member":"c"}"#, false), (r#"{"leader":"a","member":"b"}"#, false)]
        {
            let (mut world, event) = after_a_failover(B, 0);
            world.dcs.put_raw(FAILOVER, request, world.now);
            world.give_lock_to(B);
            assert_eq!(BoundedLoss::default().on_pg_event(&event, &world).is_ok(), holds, "{request}");
        }
    }

    #[test]
    fn operator_intervention_is_exempt() {
        let (world, event) = after_a_failover(B, 0);
        let mut invariant = BoundedLoss::default();
        invariant.operator_intervened(&world);
        assert_eq!(invariant.on_pg_event(&event, &world), Ok(()));
    }
}
