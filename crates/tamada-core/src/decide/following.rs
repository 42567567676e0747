//! The lock is another's (ha-loop.md 11, 23). A primary without the lock stops at once; a standby follows the leader, or
//! its configured upstream, and finds out whether its data still fits whenever that is in doubt.

use std::sync::Arc;

use tamada_model::{
    Cluster, ConfiguredUpstream, Job, MemberName, PgMajor, Probe, RecoveryMatch, Role, StaleHistoryFile, Upstream,
};

use crate::agent_state::{DemotionMode, Rewind, StateUpdate};
use crate::decision::{Decision, Fact, Housekeeping, InStandbyCluster, Note, Reason, Step, Verdict};
use crate::plant::{Plant, is_planted};
use crate::restart::ScheduledRestartStep;
use crate::view::View;
use crate::{restart, slots, upstream};

use super::follow_check::{
    FollowPermission, FormerUpstream, Target, detached_findings, former_upstream, may_follow, may_keep_following,
    reason_to_detach, target,
};
use super::rewind::{
    DivergenceCheck, check_divergence, has_not_diverged, is_on_other_timeline, stale_history_file, with_findings,
};

pub fn decide(view: &View<'_>, cluster: &Arc<Cluster>) -> Step {
    let Some(leader) = cluster.leader_name() else {
        return Decision::stay(Reason::PausedWithoutUpstream { ineligible: None }).into();
    };
    let promotes = view.is_promoting() && !view.settings.pause;
    if view.is_primary() || promotes {
        return primary_without_lock(view, leader);
    }
    // 19.4
    match restart::scheduled_step(view) {
        ScheduledRestartStep::NoRestart(marks, notes) => with_findings(as_standby(view, cluster, leader), marks, notes),
        ScheduledRestartStep::Restart(restart) => Step::Decided(*restart),
    }
}

/// `leader`: whom we follow as what is to be followed: the source of a standby cluster, where we lead that.
pub fn as_standby(view: &View<'_>, cluster: &Arc<Cluster>, leader: &MemberName) -> Step {
    let check =
        if needs_divergence_check(view, cluster) { check_divergence(view, cluster) } else { DivergenceCheck::None };
    let following = match view.state.rewind {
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
        // Look again in a later pass; whether it is pointed at the leader meanwhile is a question of its own.
        DivergenceCheck::Inconclusive(reason) => {
            let inconclusive = Reason::DivergenceUnknown { leader: leader.clone(), reason };
            with_findings(follow(view, cluster, leader, inconclusive), vec![StateUpdate::SuspectDivergence], Vec::new())
        }
        DivergenceCheck::Decided(step) => step,
    }
}

/// 11.3, 11.4. In pause the original rewinds such a primary if a rewind is found necessary; we leave it running: in pause
/// what an operator left running is not taken from him.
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
    if is_planted(Plant::RefusalSaved) && view.settings.failsafe_mode.is_on() {
        return super::dcs_unreachable::decide(view, "the lock is another's", None);
    }
    let reason = match view.state.lost_race {
        true => Reason::FollowingAfterLostRace { leader: leader.clone(), was_primary: true },
        false if view.settings.standby_cluster.is_some() => {
            Reason::InStandbyCluster(InStandbyCluster::Primary { has_lock: false })
        }
        false => Reason::PrimaryWithoutLock { leader: leader.clone() },
    };
    Decision::new(Verdict::Demote(DemotionMode::ImmediateNoLock), reason).update(StateUpdate::RaceSettled).into()
}

/// 11.10 and 23.2: a doubt is open, our timeline is not the leader's, or this instance was just adopted.
fn needs_divergence_check(view: &View<'_>, cluster: &Cluster) -> bool {
    let rewind = view.state.rewind;
    match rewind {
        Rewind::CheckNeeded | Rewind::Needed | Rewind::Failed => return true,
        Rewind::Done => return false,
        // It may be copied anew.
        Rewind::Impossible if view.settings.remove_data_directory_on_diverged_timelines => return true,
        // The source may have gone on to a timeline that shows the fork; nobody tells us of it.
        Rewind::Impossible if upstream::leads_standby_cluster(view) => return true,
        Rewind::Unchecked | Rewind::NotNeeded | Rewind::Impossible => {}
    }
    let adopted = !view.postgres().callback_called && matches!(rewind, Rewind::Unchecked | Rewind::Impossible);
    adopted || is_on_other_timeline(view, cluster)
}

/// 11.7–11.11: the recovery configuration points where it should.
fn follow(view: &View<'_>, cluster: &Cluster, leader: &MemberName, reason: Reason) -> Step {
    let target = match target(view, cluster) {
        Target::Ask(fact) => return Step::gather(fact),
        Target::Is(upstream) => upstream,
    };
    if let Some(detach) = reason_to_detach(view, cluster, &target) {
        // That a rewind has failed says more.
        let reason = if matches!(reason, Reason::RewindFailed { .. }) { reason } else { detach };
        return without_upstream(view, cluster, reason);
    }
    if view.state.rewind.needs_reinitialize() {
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
            let reason = "WAL may still arrive from whom we followed before".to_owned();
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
    let on_other_timeline = matches!(target, Upstream::Member(_)) && is_on_other_timeline(view, cluster);
    let may_mix = on_other_timeline && upstream::changes_by_reload(view);
    match (permission, found) {
        (FollowPermission::Ask(fact), _) => Step::gather(fact),
        (FollowPermission::Allowed, RecoveryMatch::Same) if view.settings.pause && target == Upstream::None => {
            steady_state(view, cluster, Reason::PausedWithoutUpstream { ineligible: None })
        }
        // At its start the history file is put aside that it has gone by.
        (FollowPermission::Allowed, RecoveryMatch::Same)
            if stale_history_file(view) == Some(StaleHistoryFile::Followed) =>
        {
            repoint(view, target, leader, Repointing::ByRestart)
        }
        // 1. c follows b, and its host sleeps. a is promoted from before that, then b again, which was rewound to a. Then b's host
        //    sleeps, too.
        // 2. c wakes, and still follows b, which cannot be asked. The numbers of their timelines fit.
        // 3. b wakes. PostgreSQL asks it before we can, streams, and mixes two histories.
        // Therefore it follows nobody until they are compared. (Found by the simulator, seed 43990185144955.)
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
            let (marks, notes) = detached_findings(view);
            with_findings(remove_upstream(view, reason), marks, notes)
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

/// Not with the upstream it had before either: that one may be given the leader's data at any time.
fn remove_upstream(view: &View<'_>, reason: Reason) -> Step {
    let how = if upstream::changes_by_reload(view) { Repointing::ByReload } else { Repointing::ByRestart };
    change_upstream(view, Upstream::None, reason, how).into()
}

fn without_upstream(view: &View<'_>, cluster: &Cluster, reason: Reason) -> Step {
    match view.observed.gathered.recovery_match.as_ref().filter(|(asked, _)| *asked == Upstream::None) {
        None => Step::gather(Fact::RecoveryMatch(Upstream::None)),
        Some((_, RecoveryMatch::Reload(_) | RecoveryMatch::Restart)) => remove_upstream(view, reason),
        Some((_, RecoveryMatch::Same)) => steady_state(view, cluster, reason),
    }
}

/// It stays without an upstream until it is copied, or another leads.
fn detach_until_reinit(view: &View<'_>, cluster: &Cluster, reason: Reason) -> Step {
    let (marks, notes) = detached_findings(view);
    with_findings(without_upstream(view, cluster, reason), marks, notes)
}

fn stay_detached(view: &View<'_>, cluster: &Cluster, reason: Reason) -> Step {
    let (marks, notes) = detached_findings(view);
    with_findings(steady_state(view, cluster, reason), marks, notes)
}

fn steady_state(view: &View<'_>, cluster: &Cluster, reason: Reason) -> Step {
    let reason = match (view.state.lost_race, reason) {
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
    let mut decision = Decision::stay(reason).update(StateUpdate::RaceSettled);
    let role = upstream::role(view);
    if view.role() != role && view.live().is_some() && !view.is_promoting() {
        decision = decision.with_task(Housekeeping::SetRole(role));
        // 11.10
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
        decision = decision.with_task(Housekeeping::SyncSlots(plan)).notes(slots::configuration_errors(view, cluster));
    }
    if !view.postgres().callback_called && view.live().is_some() {
        decision = decision.with_task(Housekeeping::FireOnStart);
    }
    decision.into()
}

/// 11.7: replay that paused because a parameter was too small goes on once it has grown.
fn replay_is_stuck(view: &View<'_>) -> bool {
    let major = view.present().and_then(|present| present.major);
    let paused = match &view.postgres().probe {
        Probe::Live(live) => live.standby().is_some_and(|standby| standby.replay_paused),
        Probe::Skipped | Probe::Rejecting | Probe::Failed { .. } => false,
    };
    paused && !view.settings.pause && major >= Some(PgMajor::of(14))
}
