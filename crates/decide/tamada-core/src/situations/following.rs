//! Another member holds the lock. A primary stops at once. A standby follows the leader or its configured upstream, and
//! checks for divergence whenever that is possible.

use std::sync::Arc;

use tamada_model::{
    Cluster, ConfiguredUpstream, Job, MemberName, PgMajor, Probe, RecoveryMatch, Role, StaleHistoryFile, Upstream,
};

use crate::rules::divergence::follow_check::{
    FollowPermission, FormerUpstream, Target, detached_findings, former_upstream, may_follow, may_keep_following,
    reason_to_detach, target,
};
use crate::rules::divergence::rewind::{
    DivergenceCheck, check_divergence, has_diverged, has_not_diverged, is_on_other_timeline, stale_history_file,
    with_findings,
};
use crate::rules::explain::catch_up_remedy;
use crate::rules::restart::ScheduledRestartStep;
use crate::rules::synchronous::awaited_standby;
use crate::rules::{catch_up, fast_failover, reclone, restart, slots, switchover, upstream};
use crate::types::decision::{Decision, Fact, Housekeeping, InStandbyCluster, Note, Reason, Step, Verdict};
use crate::types::state::{DemotionMode, Rewind, StateUpdate};
use crate::types::view::View;

pub fn decide(view: &View<'_>, cluster: &Arc<Cluster>) -> Step {
    let Some(leader) = cluster.leader_name() else {
        return Decision::stay(Reason::PausedWithoutUpstream { ineligible: None }).into();
    };
    let promotes = view.is_promoting() && !view.settings.pause;
    if view.is_primary() || promotes {
        return primary_without_lock(view, leader);
    }
    if let Some(step) = fast_failover::standby::step(view, cluster) {
        return step;
    }
    // A scheduled restart applies to standbys too.
    match restart::scheduled_step(view) {
        ScheduledRestartStep::NoRestart(updates, notes) => {
            let step = with_findings(as_standby(view, cluster, leader), updates, notes);
            let mut tasks = switchover::on_standby(view, cluster);
            tasks.extend(
                awaited_standby::must_unblock_replay(view, cluster).then_some(Housekeeping::TerminateConflicts),
            );
            super::leading::with_housekeeping(step, tasks, Vec::new())
        }
        ScheduledRestartStep::Restart(restart) => Step::Decided(*restart),
    }
}

/// `leader` is the server to follow: the leader, or the source if this member is the standby leader.
pub fn as_standby(view: &View<'_>, cluster: &Arc<Cluster>, leader: &MemberName) -> Step {
    let check =
        if needs_divergence_check(view, cluster) { check_divergence(view, cluster) } else { DivergenceCheck::None };
    let following = match view.state.divergence.rewind {
        Rewind::Failed if is_on_other_timeline(view, cluster) => Reason::RewindFailed { leader: leader.clone() },
        Rewind::Failed
        | Rewind::Unchecked
        | Rewind::CheckNeeded
        | Rewind::Needed
        | Rewind::NotNeeded
        | Rewind::Impossible
        | Rewind::Done => Reason::Following { leader: leader.clone() },
    };
    match check {
        DivergenceCheck::None => follow(view, cluster, leader, following),
        DivergenceCheck::NotDiverged(notes) => with_findings(
            follow(view, cluster, leader, following),
            vec![StateUpdate::Rewind(Rewind::NotNeeded)],
            notes.into(),
        ),
        // The check is repeated in a later cycle. Whether PostgreSQL may follow the leader meanwhile is decided
        // separately.
        DivergenceCheck::Inconclusive(reason) => {
            let inconclusive = Reason::DivergenceUnknown { leader: leader.clone(), reason };
            with_findings(follow(view, cluster, leader, inconclusive), vec![StateUpdate::SuspectDivergence], Vec::new())
        }
        DivergenceCheck::Decided(step) => step,
    }
}

/// Demotes a primary that does not hold the lock. In pause it is left running, even where Patroni would rewind it,
/// because the operator is in control.
fn primary_without_lock(view: &View<'_>, leader: &MemberName) -> Step {
    if view.settings.pause {
        let decision = Decision::stay(Reason::PausedPrimaryWithoutLock { ineligible: None });
        return match view.role() {
            Role::Primary => decision.into(),
            Role::Replica | Role::StandbyLeader | Role::Promoted | Role::Demoted | Role::Uninitialized => {
                decision.with_task(Housekeeping::SetRole(Role::Primary)).into()
            }
        };
    }
    let reason = match view.state.race.lost {
        true => Reason::FollowingAfterLostRace { leader: leader.clone(), was_primary: true },
        false if view.settings.standby_cluster.is_some() => {
            Reason::InStandbyCluster(InStandbyCluster::Primary { has_lock: false })
        }
        false => Reason::PrimaryWithoutLock { leader: leader.clone() },
    };
    Decision::new(Verdict::Demote(DemotionMode::ImmediateNoLock), reason).update(StateUpdate::RaceSettled).into()
}

/// A check is pending or has found a divergence, the local timeline is not the leader's, or the agent has just adopted
/// this instance.
fn needs_divergence_check(view: &View<'_>, cluster: &Cluster) -> bool {
    let rewind = view.state.divergence.rewind;
    match rewind {
        Rewind::CheckNeeded | Rewind::Needed | Rewind::Failed => return true,
        Rewind::Done => return false,
        // The data may be reinitialized.
        Rewind::Impossible if view.settings.remove_data_directory_on_diverged_timelines => return true,
        // The source may have moved to a timeline that reveals the fork, and the DCS would not show that.
        Rewind::Impossible if upstream::leads_standby_cluster(view) => return true,
        // A server that accepts no connections reports no timeline, so only the comparison before following shows it.
        Rewind::Unchecked | Rewind::NotNeeded if has_diverged(view) => return true,
        Rewind::Unchecked | Rewind::NotNeeded | Rewind::Impossible => {}
    }
    let adopted = !view.postgres().callback_called && matches!(rewind, Rewind::Unchecked | Rewind::Impossible);
    adopted || is_on_other_timeline(view, cluster)
}

/// Makes the recovery configuration point to the intended upstream.
fn follow(view: &View<'_>, cluster: &Cluster, leader: &MemberName, reason: Reason) -> Step {
    let target = match target(view, cluster) {
        Target::Ask(fact) => return Step::gather(fact),
        Target::Is(upstream) => upstream,
    };
    if let Some(detach) = reason_to_detach(view, cluster, &target) {
        // A failed rewind is the more useful reason.
        let reason = if matches!(reason, Reason::RewindFailed { .. }) { reason } else { detach };
        return without_upstream(view, cluster, reason);
    }
    if view.state.divergence.rewind.needs_reinitialize() {
        match may_follow(view, cluster, &target) {
            FollowPermission::Ask(fact) => return Step::gather(fact),
            FollowPermission::Never(reason) => return detach_until_reinit(view, cluster, reason),
            FollowPermission::Allowed if has_not_diverged(view) => {
                return with_findings(
                    configure_upstream(view, cluster, leader, target, reason),
                    vec![StateUpdate::Rewind(Rewind::NotNeeded)],
                    vec![],
                );
            }
            FollowPermission::Allowed | FollowPermission::NotYet(_) => {}
        }
    }
    configure_upstream(view, cluster, leader, target, reason)
}

fn configure_upstream(
    view: &View<'_>,
    cluster: &Cluster,
    leader: &MemberName,
    target: Upstream,
    reason: Reason,
) -> Step {
    let Some((_, found)) = view.observed.gathered.recovery_match.as_ref().filter(|(asked, _)| *asked == target) else {
        return Step::gather(Fact::RecoveryMatch(target));
    };
    match former_upstream(view, cluster, &target, *found) {
        FormerUpstream::Configured => detach_first(view, leader),
        FormerUpstream::StillStreaming => {
            let reason = "waiting for the WAL receiver of the previous upstream to stop".to_owned();
            steady_state(view, cluster, Reason::DivergenceUnknown { leader: leader.clone(), reason })
        }
        FormerUpstream::Gone => repoint_or_stay(view, cluster, leader, target, *found, reason),
    }
}

fn detach_first(view: &View<'_>, leader: &MemberName) -> Step {
    change_upstream(
        view,
        Upstream::None,
        Reason::DetachingFromUpstream { leader: leader.clone() },
        Repointing::ByReload,
    )
    .into()
}

fn repoint_or_stay(
    view: &View<'_>,
    cluster: &Cluster,
    leader: &MemberName,
    target: Upstream,
    found: RecoveryMatch,
    reason: Reason,
) -> Step {
    let permission = match found {
        RecoveryMatch::Same => may_keep_following(view, cluster, &target),
        RecoveryMatch::Reload(_) | RecoveryMatch::Restart => may_follow(view, cluster, &target),
    };
    let may_mix = matches!(target, Upstream::Member(_)) && is_on_other_timeline(view, cluster);
    match (permission, found) {
        (FollowPermission::Ask(fact), _) => Step::gather(fact),
        (FollowPermission::Allowed, RecoveryMatch::Same) if view.settings.pause && target == Upstream::None => {
            steady_state(view, cluster, Reason::PausedWithoutUpstream { ineligible: None })
        }
        // The restart moves aside the stale history file that PostgreSQL has followed.
        (FollowPermission::Allowed, RecoveryMatch::Same)
            if stale_history_file(view) == Some(StaleHistoryFile::Followed) =>
        {
            repoint(view, target, leader, Repointing::ByRestart)
        }
        // A standby on another timeline is detached until it has been compared with its upstream. The upstream may have
        // been rewound and promoted while this member was suspended, and PostgreSQL would reconnect and mix the
        // histories before the agent can compare them.
        (FollowPermission::NotYet(inconclusive), RecoveryMatch::Same) if may_mix => remove_upstream(view, inconclusive),
        (FollowPermission::Allowed | FollowPermission::NotYet(_), RecoveryMatch::Same) => {
            steady_state(view, cluster, reason)
        }
        (FollowPermission::Allowed, RecoveryMatch::Reload(_)) => repoint(view, target, leader, Repointing::ByReload),
        (FollowPermission::Allowed, RecoveryMatch::Restart) => repoint(view, target, leader, Repointing::ByRestart),
        (FollowPermission::NotYet(inconclusive), RecoveryMatch::Reload(_) | RecoveryMatch::Restart) => {
            steady_state(view, cluster, inconclusive)
        }
        (FollowPermission::Never(reason), RecoveryMatch::Reload(ConfiguredUpstream::None)) => {
            stay_detached(view, cluster, reason)
        }
        (FollowPermission::Never(reason), _) => {
            let (updates, notes) = detached_findings(view);
            with_findings(remove_upstream(view, reason), updates, notes)
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Repointing {
    ByReload,
    ByRestart,
}

fn repoint(view: &View<'_>, upstream: Upstream, leader: &MemberName, how: Repointing) -> Step {
    let restart = how == Repointing::ByRestart;
    let reason = Reason::Repointing { leader: leader.clone(), to: upstream.clone(), restart };
    change_upstream(view, upstream, reason, how).update(StateUpdate::SuspectDivergence).into()
}

fn change_upstream(view: &View<'_>, upstream: Upstream, reason: Reason, how: Repointing) -> Decision {
    let role = upstream::role(view);
    match how {
        Repointing::ByReload => Decision::new(Verdict::Repoint { upstream, role }, reason),
        Repointing::ByRestart => Decision::run(Job::ChangeUpstream { upstream, role }, reason),
    }
}

/// Removes the previous upstream too, because that member may be rewound or reinitialized at any time.
fn remove_upstream(view: &View<'_>, reason: Reason) -> Step {
    change_upstream(view, Upstream::None, reason, Repointing::ByReload).into()
}

fn without_upstream(view: &View<'_>, cluster: &Cluster, reason: Reason) -> Step {
    match view.observed.gathered.recovery_match.as_ref().filter(|(asked, _)| *asked == Upstream::None) {
        None => Step::gather(Fact::RecoveryMatch(Upstream::None)),
        Some((_, RecoveryMatch::Reload(_) | RecoveryMatch::Restart)) => remove_upstream(view, reason),
        Some((_, RecoveryMatch::Same)) => steady_state(view, cluster, reason),
    }
}

/// Keeps PostgreSQL without an upstream until it is reinitialized or the leader changes.
fn detach_until_reinit(view: &View<'_>, cluster: &Cluster, reason: Reason) -> Step {
    let (updates, notes) = detached_findings(view);
    with_findings(without_upstream(view, cluster, reason), updates, notes)
}

fn stay_detached(view: &View<'_>, cluster: &Cluster, reason: Reason) -> Step {
    let (updates, notes) = detached_findings(view);
    with_findings(steady_state(view, cluster, reason), updates, notes)
}

fn steady_state(view: &View<'_>, cluster: &Cluster, reason: Reason) -> Step {
    if let Some(step) = reclone::step(view) {
        return step;
    }
    let reason = match (view.state.race.lost, reason) {
        (true, Reason::Following { leader }) => Reason::FollowingAfterLostRace { leader, was_primary: false },
        (false, Reason::Following { leader }) if view.settings.standby_cluster.is_some() => {
            Reason::InStandbyCluster(InStandbyCluster::Following { leader })
        }
        (_, reason) => reason,
    };
    let plan = slots::plan(view, cluster);
    let is_healthy = matches!(reason, Reason::Following { .. });
    if let Some(copy) = plan.as_ref().filter(|_| is_healthy).and_then(|plan| slots::copy(view, cluster, plan)) {
        return copy.into();
    }
    let reason = fast_failover::standby::unless_between_attempts(view, cluster, unless_stuck(view, reason));
    let warning = stuck_warning(view, &reason);
    let mut decision = Decision::stay(reason).update(StateUpdate::RaceSettled).notes(warning);
    let role = upstream::role(view);
    if view.role() != role && view.live().is_some() && !view.is_promoting() {
        decision = decision.with_task(Housekeeping::SetRole(role));
        // Becoming the standby leader is a role change for callbacks.
        decision = decision.with_tasks((role == Role::StandbyLeader).then_some(Housekeeping::FireRoleChange(role)));
    }
    if replay_is_stuck(view) {
        decision = decision
            .with_task(Housekeeping::ResumeReplay)
            .note(Note::info("Resuming paused WAL replay for PostgreSQL 14+"));
    }
    decision = decision.with_tasks(
        (stale_history_file(view) == Some(StaleHistoryFile::Blocks)).then_some(Housekeeping::MoveHistoryFilesAside),
    );
    if let Some(plan) = plan {
        if let Some(turn) = slots::turn(view, cluster, &plan) {
            decision = decision.update(turn);
        }
        decision = decision.with_task(Housekeeping::SyncSlots(plan)).notes(slots::configuration_errors(view, cluster));
    }
    if !view.postgres().callback_called && view.live().is_some() {
        decision = decision.with_task(Housekeeping::FireOnStart);
    }
    decision.into()
}

/// A replica that can never catch up does not report that it follows. It keeps its upstream, because the WAL may yet
/// appear in the archive or on another leader.
fn unless_stuck(view: &View<'_>, reason: Reason) -> Reason {
    let cause = view.postgres().stuck().filter(|_| !view.has_lock());
    match (cause, reason) {
        (
            Some(cause),
            Reason::Following { leader }
            | Reason::DivergenceUnknown { leader, .. }
            | Reason::InStandbyCluster(InStandbyCluster::Following { leader }),
        ) => Reason::CannotCatchUp { leader, cause: cause.clone() },
        (_, reason) => reason,
    }
}

/// The status message has level INFO, so an alert on warnings would miss it.
fn stuck_warning(view: &View<'_>, reason: &Reason) -> Vec<Note> {
    let stuck = view.postgres().stuck();
    let text = match (view.has_lock(), catch_up::obstacle(reason, view.postgres(), view.settings)) {
        (false, Some((leader, cause))) => {
            Some(format!("this member cannot catch up with {leader}: {cause}; {}", catch_up_remedy(view)))
        }
        (false, None) => None,
        (true, _) => stuck.map(|cause| format!("this standby leader cannot catch up with its source: {cause}")),
    };
    text.map(Note::warning).into_iter().collect()
}

/// PostgreSQL 14 and later pause replay when a parameter is lower than on the primary. Replay is resumed once it has
/// been raised.
fn replay_is_stuck(view: &View<'_>) -> bool {
    let major = view.present().and_then(|present| present.major);
    let paused = match &view.postgres().probe {
        Probe::Live(live) => live.standby().is_some_and(|standby| standby.replay_paused),
        Probe::Skipped | Probe::Rejecting | Probe::Failed { .. } => false,
    };
    paused && !view.settings.pause && major >= Some(PgMajor::of(14))
}
