//! Fixtures for the invariants' own tests: healthy clusters, modified in ways that no script can.

use std::time::Duration;

use crate::Host;
use crate::member::RunState;
use crate::mutant::Mutation;
use crate::net::{Endpoint, LinkFault, Rule, Traffic};
use crate::script::{Script, Timeouts};
use crate::trace::Trace;
use crate::world::World;

pub(super) const A: Host = Host(0);
pub(super) const B: Host = Host(1);
pub(super) const C: Host = Host(2);

/// `a` is the leader, `b` and `c` follow it, and clients write.
pub(super) fn healthy() -> World {
    let mut world = World::new(Script::without_faults(1, Timeouts::FAST), Mutation::none(), Trace::Off);
    world.advance(Duration::from_secs(60));
    assert!(world.pg.is_writable(A) && world.follows(B, A) && world.follows(C, A));
    world
}

/// A healthy cluster with frozen agents and no guards. PostgreSQL keeps running.
pub(super) fn unattended() -> World {
    let mut world = healthy();
    for member in &mut world.members {
        member.agent_state = RunState::Frozen;
        member.guard.alive = false;
    }
    world
}

/// `b` has been partitioned from `a` for a while, during which commits were acknowledged.
pub(super) fn with_b_behind() -> World {
    let mut world = unattended();
    let (from, to) = (Some(Endpoint::Host(A)), Some(Endpoint::Host(B)));
    world.net.add_rule(0, Rule { from, to, traffic: Some(Traffic::Postgres), fault: LinkFault::Cut });
    world.net.add_rule(0, Rule { from: to, to: from, traffic: Some(Traffic::Postgres), fault: LinkFault::Cut });
    world.advance(Duration::from_secs(5));
    assert!(world.pg.data(A) != world.pg.data(B));
    world
}

/// Runs `pg_ctl promote`, bypassing the agent, and waits until the member is writable.
pub(super) fn promote(world: &mut World, host: Host) {
    world.with_pg(|pg, now, _| pg.promote_manually(host, now));
    for _ in 0..1000 {
        if world.pg.is_writable(host) {
            return;
        }
        world.advance(Duration::from_millis(10));
    }
    panic!("{} was not promoted", host.name());
}
