//! Compares WAL positions across timelines: how much of a member's WAL is part of the cluster's history.

use tamada_model::{Cluster, LeaderTimeline, Lsn, ReferenceHistory, ReportedWal};

use crate::rules::switchover;
use crate::types::view::View;

use super::Election;

pub(super) fn reference_history(view: &View<'_>, cluster: &Cluster) -> ReferenceHistory {
    let leader = match Election::of(view, cluster) {
        Election::Quorum(_) => cluster.sync.as_ref().and_then(|sync| sync.value.leader_timeline),
        Election::Async | Election::Sync(_) => final_timeline(view, cluster),
    };
    ReferenceHistory::new(cluster, leader)
}

/// The timeline on which the leader has stopped for a switchover. A later one comes from a manual promotion.
fn final_timeline(view: &View<'_>, cluster: &Cluster) -> Option<LeaderTimeline> {
    let timeline = cluster.status.timeline.filter(|_| cluster.status.ended && switchover::is_planned(view, cluster))?;
    Some(LeaderTimeline { timeline, promoted_from: None })
}

/// The end of the WAL that a member shares with the cluster. A standby cluster is exempt, because `/history` does not
/// describe its source.
pub fn effective_position(view: &View<'_>, cluster: &Cluster, wal: ReportedWal<'_>) -> Lsn {
    if view.settings.standby_cluster.is_some() {
        return wal.position;
    }
    let reference = ReferenceHistory::new(cluster, final_timeline(view, cluster));
    reference.shared_position(reference.without_unelected(wal).unwrap_or(wal))
}

/// This member's effective position; `None` if PostgreSQL cannot be queried.
pub fn own_effective_position(view: &View<'_>, cluster: &Cluster) -> Option<Lsn> {
    view.knows_wal().then(|| effective_position(view, cluster, view.wal()))
}

/// A standby cluster follows its source's timelines, which the DCS keys do not describe.
pub(super) fn checks_timeline(view: &View<'_>) -> bool {
    let is_primary_cluster = view.settings.standby_cluster.is_none();
    view.settings.check_timeline && is_primary_cluster
}
