//! We lead a standby cluster (ha-loop.md 29): the lock is ours, and PostgreSQL is a standby of a server outside of the
//! cluster. It follows that like a replica its leader, by the same rules; only the names differ, and what is said.
//!
//! A cluster that led itself until now has a primary. It is stopped first, and keeps the lock: nobody is promoted
//! meanwhile, and when it is down its data is compared with the source like that of any former primary.
//!
//! 1. Two sites were one cluster's and its standby cluster's. The line between them is cut, and the second is promoted.
//! 2. The first has a failover of its own: there are two timelines 2.
//! 3. The line is back, and the first is to follow the second. PostgreSQL would see one number, and mix them.
//!
//! Therefore the source is compared with like a leader (see [`super::namesake`]). An archive cannot be.

use std::sync::Arc;

use tamada_model::{Cluster, RemoteMember, Role, Timeline};

use crate::agent_state::{DemotionMode, StateUpdate};
use crate::decision::{Decision, Fact, Housekeeping, InStandbyCluster, Reason, Step, Verdict};
use crate::history;
use crate::restart;
use crate::restart::ScheduledRestartStep;
use crate::view::View;

use super::rewind::with_findings;
use super::{following, leading};

pub fn decide(view: &View<'_>, cluster: &Arc<Cluster>, source: &RemoteMember) -> Step {
    if view.is_primary() || view.is_promoting() {
        return primary(view, cluster);
    }
    if let Some(step) = yield_if_stalled(view, cluster, source) {
        return step;
    }
    match restart::scheduled_step(view) {
        ScheduledRestartStep::Restart(restart) => Step::Decided(*restart),
        ScheduledRestartStep::NoRestart(marks, notes) => {
            let step = following::as_standby(view, cluster, &source.name());
            with_findings(as_leader(view, cluster, source, step), marks, notes)
        }
    }
}

/// 1. b was down for long, and catches up from a, which leads. a's host is started anew, and b takes the lock.
/// 2. The source has removed the WAL that b needs: its slot there was moved on by a.
/// 3. a is back, and cannot follow b, which has less. Nobody gets anything any more, and the source may be lost.
///
/// Therefore a leader that does not stream lets one go first that has much more. Not one that is to be late, or that still
/// replays what it had before its last start.
fn yield_if_stalled(view: &View<'_>, cluster: &Cluster, source: &RemoteMember) -> Option<Step> {
    let is_not_streaming = view.live().is_some_and(|live| !live.is_streaming()) && source.host.is_some();
    let is_stalled = view.state.previous_wal.is_some() && view.state.previous_wal == view.wal_position();
    let may_change = source.recovery_min_apply_delay.is_none() && !view.settings.pause;
    (is_not_streaming && is_stalled && may_change).then(|| leading::yield_to_better_member(view, cluster)).flatten()
}

/// In pause what runs is left running; the end of the pause stops it.
fn primary(view: &View<'_>, cluster: &Arc<Cluster>) -> Step {
    if view.settings.pause {
        return leading::lead(view, cluster);
    }
    let verdict = Verdict::Demote(DemotionMode::StandbyCluster);
    Decision::new(verdict, Reason::InStandbyCluster(InStandbyCluster::Primary { has_lock: true })).into()
}

fn as_leader(view: &View<'_>, cluster: &Cluster, source: &RemoteMember, step: Step) -> Step {
    match step {
        Step::Gather(facts) => Step::Gather(facts),
        Step::Decided(mut decision) => {
            decision.reason = leader_reason(view, source, decision.reason);
            // It looks in each pass in which nothing comes from there, and needs no more of them for that.
            decision
                .updates
                .retain(|mark| *mark != StateUpdate::SuspectDivergence || decision.verdict != Verdict::Stay);
            if decision.verdict != Verdict::Stay {
                return decision.into();
            }
            match history_update(view, cluster) {
                HistoryUpdate::Ask(fact) => Step::gather(fact),
                HistoryUpdate::Known(chore) => {
                    decision.with_tasks(housekeeping(view, cluster)).with_tasks(chore).into()
                }
            }
        }
    }
}

/// Following, a leader says that it leads; what keeps it from following is said as it is.
fn leader_reason(view: &View<'_>, source: &RemoteMember, reason: Reason) -> Reason {
    let (source, won_race) = (source.name(), view.state.won_race);
    match reason {
        Reason::Following { .. }
        | Reason::InStandbyCluster(InStandbyCluster::Following { .. })
        | Reason::FollowingAfterLostRace { .. }
        | Reason::Repointing { .. } => match view.role() {
            Role::StandbyLeader if !won_race => Reason::InStandbyCluster(InStandbyCluster::LeaderWithLock { source }),
            Role::StandbyLeader
            | Role::Replica
            | Role::Primary
            | Role::Promoted
            | Role::Demoted
            | Role::Uninitialized => Reason::InStandbyCluster(InStandbyCluster::NewLeader { source, won_race }),
        },
        Reason::DivergenceUnknown { .. } | Reason::RewindFailed { .. } => {
            Reason::InStandbyCluster(InStandbyCluster::LeaderMayHaveDiverged {
                source,
                reason: crate::explain::explanation(&reason),
            })
        }
        reason => reason,
    }
}

/// What the key `history` has to say.
enum HistoryUpdate {
    Ask(Fact),
    Known(Option<Housekeeping>),
}

/// An empty key misleads nobody.
fn history_update(view: &View<'_>, cluster: &Cluster) -> HistoryUpdate {
    let is_empty = cluster.history.as_ref().is_none_or(|history| history.value.is_empty());
    let written = |file| {
        history::for_standby_cluster(cluster, file, view.settings.max_timelines_history).map(Housekeeping::WriteHistory)
    };
    match (view.timeline(), &view.observed.gathered.history_file) {
        _ if is_empty => HistoryUpdate::Known(None),
        (None, _) => HistoryUpdate::Known(None),
        (Some(Timeline::FIRST), _) => HistoryUpdate::Known(written(None)),
        (Some(timeline), None) => HistoryUpdate::Ask(Fact::HistoryFile(timeline)),
        // Without the file nothing is known.
        (Some(_), Some(file)) => HistoryUpdate::Known(file.as_ref().and_then(|file| written(Some(file)))),
    }
}

/// The cluster's keys. What commits waited for when it led itself says nothing any more.
fn housekeeping(view: &View<'_>, cluster: &Cluster) -> Vec<Housekeeping> {
    let mut chores = leading::repair_keys(view, cluster);
    let stale = cluster.sync.as_ref().filter(|sync| sync.value.leader.is_some());
    chores.extend(stale.map(|sync| Housekeeping::DeleteSync(sync.version.clone())));
    chores
}
