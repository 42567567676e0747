//! A member that has passed every check of the leader race lets a [preferred](Preference) one go first.
//!
//! That only delays an eligible member, so it cannot lose a commit. The delay is limited, because the preferred member
//! may be unable to take the lock, or run a release that knows no preferences and waits for this one.

use std::time::Duration;

use tamada_model::{Cluster, MemberName, PeerStatus, Preference};

use crate::rules::switchover::request_in_race;
use crate::rules::{failsafe, fast_failover};
use crate::types::view::View;

use super::Election;

/// Longer than the preferred member's query of an unreachable peer.
const HEAD_START: Duration = Duration::from_secs(3);
const FAST_FAILOVER_HEAD_START: Duration = Duration::from_millis(500);
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) fn of(view: &View<'_>, cluster: &Cluster, name: &MemberName) -> Preference {
    let site = if *name == view.me.name { view.me.site.as_ref() } else { cluster.site_of(name) };
    Preference::of(name, site, request_in_race(view, cluster), cluster, view.settings)
}

/// Whether this member waits for the peer, provided that the peer is healthy and not behind. A peer without a member key
/// has probably lost the DCS.
pub(super) fn goes_first(view: &View<'_>, cluster: &Cluster, peer: &MemberName) -> bool {
    of(view, cluster, peer) > of(view, cluster, &view.me.name)
        && cluster.members.contains_key(peer)
        && competes(view, cluster, peer)
        && head_start_lasts(view, cluster)
}

/// Like [`goes_first`], for a peer whose host lacks less of what the databases use. No peer is queried for this.
///
/// It counts after the preference and the priority, so all waits follow one order and form no circle. An agent that
/// publishes no result may follow another order, and is not waited for.
pub(super) fn wins_tie(view: &View<'_>, cluster: &Cluster, peer: &MemberName, status: &PeerStatus) -> bool {
    cluster.has_fewer_differences(peer, &view.me.name)
        && request_in_race(view, cluster).is_none_or(|request| request.candidate.is_none())
        && of(view, cluster, peer) == of(view, cluster, &view.me.name)
        && status.tags.failover_priority() >= view.me.tags.failover_priority()
        && status.can_vote()
        && status.missing_slots(&cluster.status.logical_slots).is_none()
        && competes(view, cluster, peer)
        && head_start_lasts(view, cluster)
}

/// The timeout for a peer that is queried only because it would go first. It may have been lost with the leader's site.
pub(super) fn query_timeout(view: &View<'_>, cluster: &Cluster, peer: &MemberName) -> Option<Duration> {
    let is_needed = Election::of(view, cluster).counts(peer) || failsafe::is_unlisted(view, cluster, &view.me.name);
    (!is_needed && goes_first(view, cluster, peer)).then_some(QUERY_TIMEOUT)
}

/// Under quorum commit a member outside `/sync` can win by votes, except in a switchover or a fast failover.
fn competes(view: &View<'_>, cluster: &Cluster, peer: &MemberName) -> bool {
    let needs_listing =
        request_in_race(view, cluster).is_some_and(|request| request.leader.is_some()) || !cluster.is_unlocked();
    Election::of(view, cluster).excludes(peer, needs_listing).is_none()
}

fn head_start_lasts(view: &View<'_>, cluster: &Cluster) -> bool {
    if fast_failover::required_detachment(view, cluster).is_some() {
        let attempt = view.state.fast_failover.attempt.as_ref();
        return attempt.is_some_and(|attempt| view.now.mono.since(attempt.since) < FAST_FAILOVER_HEAD_START);
    }
    let backoff = view.settings.primary_race_backoff;
    let limit = HEAD_START + if backoff.is_zero() { backoff } else { backoff.max(view.settings.loop_wait) };
    let is_recent = view.state.leaderless.since.is_none_or(|opened| view.now.mono.since(opened) < limit);
    is_recent && cluster.is_unlocked() && !cluster.has_active_operation()
}
