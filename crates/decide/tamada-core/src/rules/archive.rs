//! The promotions that ask the backup repository first, because the DCS may have forgotten a leader or its commits. The
//! repository is the one thing that no snapshot takes back. An ordinary failover never waits for it.

use tamada_model::{Cluster, Job, Role};

use crate::rules::race::requested_candidate;
use crate::rules::switchover::predates_lock_loss;
use crate::types::decision::Ineligible;
use crate::types::view::View;

/// The job that has to precede this promotion.
///
/// After a long outage alone nothing is replayed. A cluster that lacks its own archived WAL and has no trace of that
/// in the DCS was put back on purpose, and a replay would undo that.
pub fn before_promotion(view: &View<'_>, cluster: &Cluster) -> Option<Job> {
    let state = &view.state.archive;
    let replays = state.is_manual_failover || cluster.status.recovered;
    // A standby cluster's history is its source's, and a recovery or an upgrade chooses its own.
    let has_own_history = view.role() != Role::StandbyLeader && !cluster.has_active_operation();
    let may_ask = view.me.has_backups && has_own_history && state.answer.is_none();
    (may_ask && (replays || state.outage.is_long(view.now.mono))).then_some(Job::ReadArchive { replays })
}

/// After `store recover`, only the operator may give up archived commits that the repository would deliver, or
/// may have while it cannot be read.
pub fn objection(view: &View<'_>, cluster: &Cluster) -> Option<Ineligible> {
    let state = &view.state.archive;
    if !cluster.status.recovered || state.is_manual_failover {
        return None;
    }
    let answer = state.answer.as_ref()?;
    match &answer.unread {
        Some(error) => Some(Ineligible::RepositoryUnread { error: error.clone() }),
        None => answer.lacks.clone().filter(|it| it.obstacle.is_some()).map(Ineligible::LacksArchivedCommits),
    }
}

/// For a member that is taking the lock. A request from before the lock was free is an ordinary failover, and its
/// plan has announced no replay.
pub fn is_manual_failover(view: &View<'_>, cluster: &Cluster) -> bool {
    let is_manual = cluster.failover.as_ref().is_some_and(|request| request.value.leader.is_none());
    is_manual && !predates_lock_loss(view, cluster) && requested_candidate(cluster) == Some(&view.me.name)
}
