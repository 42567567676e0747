//! The leader race after the DCS has lost data, until a leader has written `/sync` again.
//!
//! The key may be from a backup, so it does not say which members have every acknowledged commit. Only the member
//! with the most WAL is certain to have them, and it is known only when all members have answered.

use std::collections::BTreeSet;

use tamada_model::{Cluster, MemberName, PeerResponse, Role, Settings};

use crate::rules::synchronous;
use crate::types::decision::{Fact, Ineligible};
use crate::types::view::View;

use super::Candidacy;
use super::votes::{known_members, members_with_address, peer_queries, predates_race};

/// `None` if `/sync` can be trusted, or commits are asynchronous.
pub fn check(view: &View<'_>, cluster: &Cluster) -> Option<Candidacy> {
    applies(view.settings, cluster).then(|| compare_with_all(view, cluster))
}

/// Whether the race waits for every member.
pub fn applies(settings: &Settings, cluster: &Cluster) -> bool {
    cluster.is_sync_outdated() && (synchronous::is_on(settings) || cluster.sync_for_race(settings).is_some())
}

/// Eligible only if every other member has answered as a standby that is not ahead.
pub fn compare_with_all(view: &View<'_>, cluster: &Cluster) -> Candidacy {
    let (Some(timeline), Some(position)) = (view.timeline(), view.wal_position()) else {
        return Candidacy::ineligible(Ineligible::PositionUnknown);
    };
    let listed = cluster.sync.iter().flat_map(|sync| sync.value.standbys.iter().chain(&sync.value.leader));
    let mut others: BTreeSet<MemberName> = known_members(view, cluster).into_keys().chain(listed.cloned()).collect();
    others.remove(&view.me.name);
    // The winner of the race must reach the same members again before its promotion, or it would release the lock.
    let mut members = members_with_address(view, cluster);
    members.retain(|name, _| others.contains(name));
    let (queries, answers) = (peer_queries(view, cluster, &members), view.observed.gathered.peers.as_ref());
    if answers.is_none() && !queries.is_empty() {
        return Candidacy::Ask(Fact::Peers(queries));
    }
    let mut missing = Vec::new();
    for member in others {
        let ineligible = match answers.and_then(|answers| answers.get(&member)) {
            Some(PeerResponse::Answered(peer)) if !peer.in_recovery => Ineligible::PrimaryAlive { member },
            Some(PeerResponse::Answered(peer))
                if let Some(theirs) = peer.timeline
                    && !predates_race(view, peer)
                    && !peer.replays_local_wal =>
            {
                if theirs > timeline {
                    Ineligible::OutrankedByTimeline { member, theirs, mine: timeline }
                } else if theirs == timeline && peer.position > position {
                    Ineligible::OutrankedByPosition { member, theirs: peer.position, mine: position }
                } else {
                    missing.extend(peer.wal().may_overtake(view.wal()).then_some(member));
                    continue;
                }
            }
            Some(PeerResponse::WithoutWal { role: Some(Role::Uninitialized), .. }) => continue,
            Some(
                PeerResponse::Answered(_)
                | PeerResponse::WithoutWal { .. }
                | PeerResponse::Starting
                | PeerResponse::Unreachable { .. },
            )
            | None => {
                missing.push(member);
                continue;
            }
        };
        return Candidacy::ineligible(ineligible);
    }
    match missing.is_empty() {
        true => Candidacy::Eligible(Vec::new()),
        false => Candidacy::ineligible(Ineligible::SyncKeyOutdated { missing }),
    }
}
