//! Compares WAL positions across timelines: how much of a member's WAL is part of the cluster's history.

use tamada_model::{Cluster, Lsn, ReferenceHistory, Timeline};

use crate::types::view::View;

use super::Election;

pub(super) fn reference_history(view: &View<'_>, cluster: &Cluster) -> ReferenceHistory {
    let recorded = cluster.sync.as_ref().and_then(|sync| sync.value.leader_timeline);
    ReferenceHistory::new(cluster, recorded.filter(|_| Election::of(view, cluster).is_quorum()))
}

/// See [`Cluster::effective_position`]. A standby cluster is exempt, because `/history` does not describe its source.
pub fn effective_position(view: &View<'_>, cluster: &Cluster, timeline: Option<Timeline>, position: Lsn) -> Lsn {
    match view.settings.standby_cluster {
        None => cluster.effective_position(timeline, position),
        Some(_) => position,
    }
}

/// This member's effective position; `None` if PostgreSQL cannot be queried.
pub fn own_effective_position(view: &View<'_>, cluster: &Cluster) -> Option<Lsn> {
    view.live().map(|live| effective_position(view, cluster, view.timeline(), live.wal_position()))
}

/// A standby cluster follows its source's timelines, which the DCS keys do not describe.
pub(super) fn checks_timeline(view: &View<'_>) -> bool {
    let is_primary_cluster = view.settings.standby_cluster.is_none();
    view.settings.check_timeline && is_primary_cluster
}
