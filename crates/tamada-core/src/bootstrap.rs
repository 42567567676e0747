//! A bootstrap that nobody goes on with.
//!
//! 1. a wins the initialize race: the key is there, and empty.
//! 2. a is killed in the middle of initdb. Nothing in the store ever removes the key.
//! 3. Everybody, a too when it is back, waits for a leader, for ever.
//!
//! Member keys are leased, so a member at work on a bootstrap shows in the store. When none has shown for a whole ttl,
//! the first living member by name takes the empty key away, and the race begins anew. Should the maker be alive after
//! all, it knows how long others could not see it, and abandons what it made.

use std::time::Duration;

use tamada_model::{Cluster, Me, Member, Members, Mono, Role, Settings, State};

use crate::{Setup, View};

/// The cluster is in the making, and no living member says that it is at it.
pub fn is_abandoned(cluster: &Cluster) -> bool {
    cluster.is_unlocked()
        && cluster.is_bootstrapping()
        && !cluster.members.values().any(|member| may_be_bootstrapping(member))
}

/// Anything but a member without data that does nothing: it may be the maker, at any stage.
fn may_be_bootstrapping(member: &Member) -> bool {
    // Somebody may have asked for a restart, which fails where there is nothing.
    let at_rest = [State::Stopped, State::StartFailed, State::RestartFailed].map(|state| Some(state.text()));
    !(member.role == Some(Role::Uninitialized) && at_rest.contains(&member.state.as_deref()))
}

/// 1. e makes the cluster, and cannot reach the store until its member key has run out.
/// 2. a finds a cluster that nobody makes, and begins anew. e's data is ready, and it writes the cluster's keys.
/// 3. a's is ready, too: there are two databases. (Found by the simulator, seed 17592186371143.)
///
/// Therefore a maker that was out of sight for so long that another may have begun gives up.
pub fn may_appear_abandoned(seen: Mono, cluster: &Cluster, setup: &Setup, now: Mono) -> bool {
    has_others(&cluster.members, &setup.me) && now.since(seen) >= abandonment_timeout(&setup.settings)
}

fn has_others(members: &Members, me: &Me) -> bool {
    members.keys().any(|name| *name != me.name)
}

/// Our key lasts as long as a lock. It was touched a loop before we last read it, and its last renewal may have been somewhat
/// older by then. After another ttl it may be taken for forsaken.
fn abandonment_timeout(settings: &Settings) -> Duration {
    let lasts = settings.lock_ttl() - settings.dcs_timeouts().member_renewal_interval();
    (lasts + settings.ttl).saturating_sub(settings.loop_wait).max(settings.ttl)
}

/// 1. a has made the cluster's data, and loses the store before it has written a key.
/// 2. The others see nobody at it any more, and begin anew.
/// 3. There are two databases that take writes.
///
/// Therefore a stops its PostgreSQL in time for that. (Found by the simulator, seed 18700897683261.)
pub fn may_be_taken_over(view: &View<'_>) -> bool {
    let in_time = abandonment_timeout(view.settings).saturating_sub(view.settings.retry_timeout);
    let unseen = view.state.seen_making.is_some_and(|seen| view.now.mono.since(seen) >= in_time);
    unseen && has_others(&view.state.seen_leaderless, view.me)
}

/// It is ours to begin anew.
pub fn should_clear_initialize(view: &View<'_>, cluster: &Cluster) -> bool {
    let long = view.state.forsaken_since.is_some_and(|since| view.now.mono.since(since) >= view.settings.ttl);
    long && is_abandoned(cluster) && cluster.members.keys().next() == Some(&view.me.name)
}
