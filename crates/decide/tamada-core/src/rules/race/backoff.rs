//! Delays before a member enters the leader race: after a failed `pre_promote`, for members that are still starting,
//! and `primary_race_backoff`.

use std::time::Duration;

use tamada_model::Cluster;

use crate::types::view::View;

/// Seconds until this member may race again after its pre_promote script failed.
pub fn pre_promote_backoff(view: &View<'_>) -> Option<u64> {
    let until = view.state.race.promotion_refused? + view.settings.ttl;
    let left = view.now.mono.until(until);
    (!left.is_zero()).then_some(left.as_secs())
}

/// An agent that has never seen a leader waits briefly for members that it knows only from the slots in `/status`. All
/// member keys expire during a long DCS outage, and the first member to reconnect would otherwise find no peers and win
/// with less WAL than they have.
pub(super) fn rejoin_seconds_left(view: &View<'_>, cluster: &Cluster) -> Option<u64> {
    let has_seen_leader =
        view.state.race.cluster_with_leader.as_ref().is_some_and(|before| before.leader_name().is_some());
    let is_there = |slot: &String| cluster.members.keys().any(|name| name.slot_name() == *slot);
    let is_permanent = |slot: &String| {
        view.settings.permanent_slots.contains_key(slot) || cluster.status.undeclared_slots.contains_key(slot)
    };
    let is_member_slot = |slot: &String| *slot != view.me.name.slot_name() && !is_permanent(slot);
    let missing = cluster.status.slots.keys().any(|slot| is_member_slot(slot) && !is_there(slot));
    grace_seconds_left(view).filter(|_| missing && !has_seen_leader)
}

/// Seconds left to wait for other members to return. A stopped primary that races has the last published WAL.
pub(super) fn grace_seconds_left(view: &View<'_>) -> Option<u64> {
    if view.stopped_primary().is_some() {
        return None;
    }
    let opened = view.state.leaderless.since.unwrap_or(view.now.mono);
    let left = view.now.mono.until(opened + view.settings.loop_wait.min(REJOIN_GRACE));
    (!left.is_zero()).then(|| left.as_secs_f64().ceil() as u64)
}

/// Members reconnect to the DCS within this time, or within `loop_wait` if that is shorter.
const REJOIN_GRACE: Duration = Duration::from_secs(5);

/// Seconds until this standby may race, under `primary_race_backoff`. Standbys wait for one loop after the lock is
/// lost, and for the whole backoff while WAL still arrives.
///
/// The primary itself does not wait, because it must not be writable without the lock.
pub fn backoff(view: &View<'_>, cluster: &Cluster) -> Option<u64> {
    let backoff = view.settings.primary_race_backoff;
    let named = cluster.failover.as_ref().is_some_and(|request| request.value.candidate.is_some());
    let previous = view.state.postgres.previous_wal?;
    let writes = view.settings.standby_cluster.is_none();
    if view.settings.pause || named || backoff.is_zero() || view.is_primary() || !writes {
        return None;
    }
    let opened = view.state.leaderless.since.unwrap_or(view.now.mono);
    let left = view.now.mono.until(opened + backoff);
    // One `loop_wait` always passes, even if it is longer than the backoff.
    let settling = view.now.mono.until(opened + view.settings.loop_wait);
    let moved = view.live().is_some_and(|live| live.is_streaming() && live.wal_position() > previous);
    let wait = if moved { left.max(settling) } else { settling };
    (!wait.is_zero()).then(|| left.max(wait).as_secs_f64().ceil() as u64)
}
