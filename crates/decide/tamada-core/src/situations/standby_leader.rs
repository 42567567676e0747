//! This member holds the lock of a standby cluster. PostgreSQL follows a source outside the cluster, by the same rules
//! as a replica follows its leader; only the role and the messages differ.
//!
//! When a cluster becomes a standby cluster, its primary is stopped and keeps the lock, so that no member is promoted.
//! Its data is then compared with the source like that of any former primary (see [`super::follow_check`]). After a
//! split between two sites both may have a timeline 2, which PostgreSQL would mix. An archive cannot be compared with.

use std::sync::Arc;

use tamada_model::{Cluster, RemoteMember, Role, Timeline};

use crate::rules::divergence::DISCARD;
use crate::rules::divergence::rewind::with_findings;
use crate::rules::restart::ScheduledRestartStep;
use crate::rules::{history, restart};
use crate::types::decision::{Decision, Fact, Housekeeping, InStandbyCluster, Reason, Step, Verdict};
use crate::types::state::{DemotionMode, StateUpdate};
use crate::types::view::View;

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
        ScheduledRestartStep::NoRestart(updates, notes) => {
            let step = following::as_standby(view, cluster, &source.name());
            with_findings(as_leader(view, cluster, source, step), updates, notes)
        }
    }
}

/// A standby leader that is not streaming releases the lock to a member with much more WAL. The source may have removed
/// the WAL that this leader needs, and the other members cannot follow a leader that is behind them. This does not
/// apply to a delayed standby, or to one that is still replaying local WAL.
fn yield_if_stalled(view: &View<'_>, cluster: &Cluster, source: &RemoteMember) -> Option<Step> {
    let is_not_streaming = view.live().is_some_and(|live| !live.is_streaming()) && source.host.is_some();
    let is_stalled =
        view.state.postgres.previous_wal.is_some() && view.state.postgres.previous_wal == view.wal_position();
    let may_change = source.recovery_min_apply_delay.is_none() && !view.settings.pause;
    (is_not_streaming && is_stalled && may_change).then(|| leading::yield_to_better_member(view, cluster)).flatten()
}

/// Demotes a primary. In pause it keeps running until the cluster is resumed.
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
            // A standby leader checks in every cycle in which it is not streaming, so it needs no extra cycles.
            decision
                .updates
                .retain(|update| *update != StateUpdate::SuspectDivergence || decision.verdict != Verdict::Stay);
            if decision.verdict != Verdict::Stay {
                return decision.into();
            }
            match history_update(view, cluster) {
                HistoryUpdate::Ask(fact) => Step::gather(fact),
                HistoryUpdate::Known(task) => decision.with_tasks(housekeeping(view, cluster)).with_tasks(task).into(),
            }
        }
    }
}

/// Turns a replica's reason into the standby leader's. A reason for not following is kept.
fn leader_reason(view: &View<'_>, source: &RemoteMember, reason: Reason) -> Reason {
    let (source, won_race) = (source.name(), view.state.race.won);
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
        Reason::DivergenceUnknown { reason, .. } => {
            let reason = format!("divergence check against {source}: {reason}");
            Reason::InStandbyCluster(InStandbyCluster::LeaderMayHaveDiverged { source, reason })
        }
        Reason::RewindFailed { .. } => {
            let reason = format!(
                "this standby leader has diverged from {source}, and pg_rewind failed; switch over, and then, {DISCARD}"
            );
            Reason::InStandbyCluster(InStandbyCluster::LeaderMayHaveDiverged { source, reason })
        }
        reason => reason,
    }
}

/// The update that `/history` needs.
enum HistoryUpdate {
    Ask(Fact),
    Known(Option<Housekeeping>),
}

/// Keeps `/history` in line with the local history file. An empty key is left empty.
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
        // Without the history file the key cannot be checked.
        (Some(_), Some(file)) => HistoryUpdate::Known(file.as_ref().and_then(|file| written(Some(file)))),
    }
}

/// Restores missing DCS keys, and deletes a `/sync` key left from the time as a primary cluster.
fn housekeeping(view: &View<'_>, cluster: &Cluster) -> Vec<Housekeeping> {
    let mut tasks = leading::repair_keys(view, cluster);
    let stale = cluster.sync.as_ref().filter(|sync| sync.value.leader.is_some());
    tasks.extend(stale.map(|sync| Housekeeping::DeleteSync(sync.version.clone())));
    tasks
}
