//! The exemptions for a cloned host. Each is a limit in `docs/reference/limits.md`.

use tamada_model::SynchronousMode;

use super::one_primary::intervention_grace_period;
use crate::world::World;
use crate::{Host, Moment};

/// An agent that starts after its twin's lease has ended cannot know of the twin. Like a host restored from a snapshot,
/// it may lack commits that its member has confirmed. Until it has caught up, it may win without them, or under quorum
/// commit vote for a winner that lacks them.
pub fn is_like_a_snapshot(winner: Host, world: &World) -> bool {
    let by_votes = world.members[winner.0].setup.settings.synchronous_mode == SynchronousMode::Quorum;
    world.unaware_successor().is_some_and(|successor| successor == winner || by_votes)
}

/// In failsafe mode an agent runs on after its key has expired. A twin that reaches the DCS but not that agent takes the
/// name, and knows nothing of its lease or of its acknowledgements. So it may lead beside a primary in failsafe mode,
/// until that agent has noticed or stopped, and the leases from that time have ended.
pub fn may_ignore_failsafe(twin: Host, primary: Host, world: &World) -> bool {
    world.pg.twin_of(twin).is_some()
        && world.members[primary.0].setup.settings.failsafe_mode.is_on()
        && world.name_shared_at().is_some_and(|at| world.now < at + intervention_grace_period(world))
}

/// If the keys of a leader that is cut off vanish early, its twin takes the last renewal for its own.
pub fn follows_vanished_keys(one: Host, other: Host, vanished_until: Option<Moment>, world: &World) -> bool {
    world.pg.twin_of(one) == Some(other) && vanished_until.is_some_and(|until| world.now < until)
}
