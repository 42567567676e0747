//! The commits of diverged data that no automatic repair may discard. Data that holds one is set aside instead.
//!
//! A failover gives up what was committed before it, unless a synchronous cluster may have acknowledged that.

use tamada_model::{Cluster, Comparison, Divergence, HistoryEntry, KeptCommits, Lineage, Loss, Timeline};

use crate::rules::{pitr, synchronous};
use crate::types::view::{CompareWith, View};

/// Where the local history and the leader's part.
struct Fork {
    shared: Timeline,
    ours: Timeline,
    theirs: Timeline,
}

impl Fork {
    fn of(facts: &Comparison) -> Self {
        let local = facts.local_history.clone().unwrap_or(Lineage::new([], facts.local_timeline));
        let leaders = facts.leader_history.clone().unwrap_or(Lineage::new([], facts.leader_timeline));
        let (ours, theirs) = (facts.local_timeline, facts.leader_timeline);
        Self { shared: local.shared_with(&leaders).map_or(ours.min(theirs), |point| point.timeline), ours, theirs }
    }

    /// The promotions that may have left the local WAL behind. If the local data has a timeline of its own, the
    /// leadership may have gone back and forth between the two branches.
    fn failovers<'c>(&self, cluster: &'c Cluster) -> impl Iterator<Item = &'c HistoryEntry> {
        let (shared, has_branch) = (self.shared.number(), self.shared < self.ours);
        entries(cluster).filter(move |entry| entry.timeline == shared || has_branch && entry.timeline > shared)
    }
}

fn entries(cluster: &Cluster) -> impl Iterator<Item = &HistoryEntry> {
    cluster.history.iter().flat_map(|key| &key.value)
}

/// What the rewind job has to look for.
pub fn commits(view: &View<'_>, cluster: &Cluster) -> KeptCommits {
    let Some(Divergence::Compared(facts)) = view.divergence(CompareWith::Leader) else { return KeptCommits::None };
    if may_be_acknowledged(view, cluster, facts) {
        return KeptCommits::All;
    }
    if !view.settings.auto_reinitialize || !may_keep(view) {
        return KeptCommits::None;
    }
    let fork = Fork::of(facts);
    if fork.shared < fork.ours && fork.shared == fork.theirs {
        return KeptCommits::All;
    }
    let failover =
        fork.failovers(cluster).last().and_then(|last| tamada_model::timestamp::instant(last.at.as_deref()?));
    failover.map_or(KeptCommits::None, KeptCommits::AfterFailover)
}

/// A standby cluster's commits are its source's, and a rewind that has begun has been checked.
fn may_keep(view: &View<'_>) -> bool {
    view.settings.standby_cluster.is_none() && !view.has_unfinished_rewind() && pitr::predated(view).is_none()
}

/// Whether [`may_be_acknowledged`] can hold in this cluster, so that no data is removed without a comparison.
pub fn needs_comparison(view: &View<'_>, cluster: &Cluster) -> bool {
    may_keep(view)
        && (synchronous::is_on(view.settings) || entries(cluster).any(HistoryEntry::may_lack_synchronous_commits))
}

/// Whether a synchronous cluster may have acknowledged the local commits that the leader lacks.
///
/// The new leader marks such a failover in `/history`. An older release records only a potential loss, and a leader that
/// fails at once records nothing. So in a synchronous mode, only a complete entry without either gives the commits up.
pub fn may_be_acknowledged(view: &View<'_>, cluster: &Cluster, facts: &Comparison) -> bool {
    let fork = Fork::of(facts);
    let is_unproven = |entry: &HistoryEntry| entry.at.is_none() || matches!(entry.loss, Some(Loss::Potential(_)));
    let lacks_proof = fork.failovers(cluster).next().is_none() || fork.failovers(cluster).any(is_unproven);
    let is_marked = fork.failovers(cluster).any(HistoryEntry::may_lack_synchronous_commits);
    may_keep(view) && (is_marked || synchronous::is_on(view.settings) && lacks_proof)
}
