//! No member holds the lock. An eligible member takes it, an ineligible primary stops, and an ineligible standby keeps
//! its upstream until there is a new leader.
//!
//! Patroni removes `primary_conninfo` on the losers at once and sets it again for the winner. Tamada leaves it, unless
//! the agent has just started: the former primary has stopped by the time its lock is free.

use std::sync::Arc;

use tamada_model::{
    Cluster, CrossSite, FailoverKind, Job, Live, Lsn, MemberName, PeerResponse, PeerStatus, PotentialLoss, Role,
    Upstream,
};

use crate::rules::divergence::rewind::{timeline_differs, with_findings};
use crate::rules::race::{Candidacy, Election, backoff, candidacy, own_effective_position};
use crate::rules::switchover::{request_for_now, request_in_race};
use crate::rules::{bootstrap, synchronous, upstream};
use crate::types::decision::{Decision, Exit, Housekeeping, Ineligible, Note, Reason, Step, Verdict};
use crate::types::state::{CaughtUp, DemotionMode, Rewind, StateUpdate};
use crate::types::view::View;

pub fn decide(view: &View<'_>, cluster: &Arc<Cluster>) -> Step {
    if let Some(step) = claim_initialize(view, cluster) {
        return step;
    }
    if let Some(step) = primary_failed_to_acquire(view) {
        return step;
    }
    if let Some(seconds) = backoff(view, cluster) {
        return Decision::stay(Reason::RaceBackoff { seconds }).update(StateUpdate::RaceOpened).into();
    }
    match candidacy(view, cluster) {
        Candidacy::Ask(fact) => Step::gather(fact),
        Candidacy::Eligible(notes) => {
            let potential_loss = potential_loss(view, cluster);
            let has_changed = potential_loss != view.state.leader.potential_loss;
            let mut acquire = Decision::new(Verdict::Acquire, Reason::LockIsFree).notes(notes);
            acquire.updates.extend(has_changed.then_some(StateUpdate::PotentialLoss(potential_loss)));
            acquire.into()
        }
        Candidacy::Ineligible(reason, notes) => when_ineligible(view, cluster, reason, notes),
    }
}

/// The WAL that promoting this member may lose, unless it is a synchronous standby. The exact loss is known when the
/// former primary returns ([`crate::rules::history::with_losses`]). A switchover to a member that has reached the
/// published position counts as lossless. A manual failover does not, because the former leader may be dead.
fn potential_loss(view: &View<'_>, cluster: &Cluster) -> Option<PotentialLoss> {
    let (mine, published) = (own_effective_position(view, cluster)?, cluster.status.optime);
    let leader = view.state.race.cluster_with_leader.as_ref().and_then(|before| before.leader_name()).cloned();
    let request = request_for_now(view, cluster).map(|request| request.value.kind());
    let is_manual = request == Some(FailoverKind::ManualFailover);
    let asked_for = !is_manual && (request.is_some() || view.settings.pause);
    let has_all = mine >= published
        && (asked_for
            || former_leader_has_shut_down(view, cluster)
            || former_leader_has_no_more(view, leader.as_ref(), mine));
    // In a standby cluster the source has all WAL.
    let follows = view.settings.standby_cluster.is_some();
    // A manual failover overrides the votes, and the exclusion of data that was replaced after it confirmed commits.
    let is_replaced = matches!(view.state.postgres.caught_up, CaughtUp::NotSinceCloned | CaughtUp::NotSinceRestored);
    let is_synchronous = synchronous::active(view.settings, cluster).is_some_and(|sync| {
        let is_unproven = is_manual && sync.lists(&view.me.name) && (sync.quorum > 0 || is_replaced);
        sync.includes(&view.me.name) && !is_unproven
    });
    // `synchronous_cross_site` keeps healthy members out of `/sync`. The votes for one prove that it has all commits.
    let has_votes = view.settings.synchronous_cross_site != CrossSite::Any
        && request_in_race(view, cluster).is_none()
        && Election::of(view, cluster).is_quorum();
    let is_proven = has_all || has_votes || view.is_primary() || is_synchronous;
    if !follows && (!is_proven || voids_proof(view, cluster, mine, is_manual)) {
        let leader = leader.filter(|leader| !is_proven || *leader != view.me.name);
        return Some(PotentialLoss { leader, from: mine, last_reported: published });
    }
    // `/sync` names the winner before its promotion, which proves nothing if it has to race again.
    view.state.leader.potential_loss.clone().filter(|loss| loss.from == mine && !view.state.race.another_has_led)
}

/// Whether a synchronous cluster may have acknowledged commits that this member lacks, whatever the keys say of it.
fn voids_proof(view: &View<'_>, cluster: &Cluster, mine: Lsn, is_manual: bool) -> bool {
    let Some(sync) = synchronous::active(view.settings, cluster) else { return false };
    let Some(standby) = view.live().and_then(Live::standby) else {
        // It was promoted by hand.
        return view.settings.pause && !sync.includes(&view.me.name);
    };
    // Its slot shows what it had confirmed, so it was put back to a snapshot. A torn record holds no commit.
    let has_gone_back =
        cluster.status.slots.get(&view.me.name.slot_name()).copied() > standby.torn_record_end.max(Some(mine));
    has_gone_back || cluster.status.recovered || is_manual && cluster.is_sync_outdated()
}

fn former_leader_has_shut_down(view: &View<'_>, cluster: &Cluster) -> bool {
    !view.state.race.saw_status_under_lock(cluster)
        && cluster.shutdown_timeline().is_some_and(|timeline| view.timeline() <= Some(timeline))
}

/// The former leader is this member, or has answered as a standby with no more WAL than this member.
fn former_leader_has_no_more(view: &View<'_>, leader: Option<&MemberName>, mine: Lsn) -> bool {
    let answer = leader.and_then(|leader| view.observed.gathered.peers.as_ref()?.get(leader));
    let is_behind = |status: &PeerStatus| {
        let reports_all_wal = status.in_recovery && !status.replays_local_wal;
        reports_all_wal && status.timeline == view.timeline() && (Lsn::new(1)..=mine).contains(&status.position)
    };
    leader == Some(&view.me.name) || matches!(answer, Some(PeerResponse::Answered(status)) if is_behind(status))
}

/// Adopts existing data when the DCS has no `initialize` key. A primary or a stopped instance writes its system ID. A
/// running replica makes the agent exit, because its primary is unknown. An instance that cannot be queried yet is
/// handled in a later cycle.
pub fn claim_initialize(view: &View<'_>, cluster: &Cluster) -> Option<Step> {
    let unlocked = cluster.is_unlocked() && cluster.system_id().is_none();
    if !unlocked || view.settings.pause || view.postgres().callback_called {
        return None;
    }
    let id = view.system_id()?;
    let standby = match view.live() {
        Some(live) => !live.is_primary(),
        None if view.is_running() && !view.is_primary() => return None,
        None => false,
    };
    // In a standby cluster every member is a replica of the source.
    if standby && !view.state.start.outcome_pending && view.settings.standby_cluster.is_none() {
        // The cluster exists if another member reports that its keys were lost, and its leader race needs this member.
        if cluster.is_sync_outdated() {
            return None;
        }
        return Some(
            Decision::new(Verdict::Exit(Exit::Failure), Reason::ReplicaInUninitializedCluster)
                .update(StateUpdate::JoinAborted)
                .note(Note::error("No initialize key in DCS and PostgreSQL is running as replica, aborting start"))
                .note(Note::error("Please first start Patroni on the node running as primary"))
                .into(),
        );
    }
    let skipped = bootstrap::skipped_method(view).map(Note::error);
    Some(Decision::new(Verdict::ClaimInitialize(id), Reason::ClaimingInitialize).notes(skipped).into())
}

/// A running primary gets one attempt to retake a free lock, and then stops, unless it still has a lease. While
/// the DCS does not answer or refuses this member, another one could take the lock, and there would be two primaries.
fn primary_failed_to_acquire(view: &View<'_>) -> Option<Step> {
    if !view.is_primary() || view.settings.pause {
        return None;
    }
    if let Some(reason) = &view.state.leaderless.acquire_failed {
        return Some(match view.state.valid_lease(view.now.mono).is_some() {
            true => with_findings(
                super::dcs_unreachable::decide(view, reason, None),
                vec![StateUpdate::AcquireAgain],
                Vec::new(),
            ),
            false => super::dcs_unreachable::demote(reason),
        });
    }
    view.state.race.lost.then(|| {
        let verdict = Verdict::Demote(DemotionMode::ImmediateNoLock);
        Decision::new(verdict, Reason::LockNotObtained).update(StateUpdate::RaceSettled).into()
    })
}

fn when_ineligible(view: &View<'_>, cluster: &Cluster, cause: Ineligible, notes: Vec<Note>) -> Step {
    let was_primary = view.is_primary() || (view.is_promoting() && !view.settings.pause);
    let outlook = race_outlook(&cause);
    let awaits_repository = matches!(cause, Ineligible::RepositoryUnread { .. });
    if view.settings.pause && outlook != RaceOutlook::NamedButLagging {
        return paused(view, was_primary, cause, notes);
    }
    let reason = match cause {
        Ineligible::NoFailover => Reason::NotAllowedToPromote { was_primary },
        cause => Reason::NotHealthiest { was_primary, reason: cause },
    };
    if was_primary {
        let verdict = Verdict::Demote(DemotionMode::ImmediateNoLock);
        return Decision::new(verdict, reason).update(StateUpdate::RaceOpened).notes(notes).into();
    }
    let is_adopted = !view.postgres().callback_called && view.live().is_some();
    let verdict = if is_adopted {
        adopted(view, cluster)
    } else if awaits_repository {
        // The lock stays free meanwhile, so that an operator can request a manual failover.
        Verdict::Run(Job::ReadArchive { replays: false })
    } else {
        Verdict::Stay
    };
    // If the winner may be behind this member, check for divergence before following it.
    let mut decision = Decision::new(verdict, reason).update(StateUpdate::RaceOpened).notes(notes);
    match outlook {
        RaceOutlook::WinnerMayBeBehind => decision = decision.update(StateUpdate::SuspectDivergence),
        // This state is published, so that the other members do not defer to this one.
        RaceOutlook::OnAnotherTimeline => decision = decision.update(StateUpdate::Rewind(Rewind::Impossible)),
        RaceOutlook::NamedButLagging | RaceOutlook::Outranked => {}
    }
    if is_adopted {
        // The agent does not know what happened to an instance before it adopted it.
        decision = decision.with_task(Housekeeping::FireOnStart).update(StateUpdate::SuspectDivergence);
    }
    decision.into()
}

/// Detaches a newly adopted standby until there is a leader, if its history could mix with its upstream's. In a standby
/// cluster the source may have failed over to a server that lacks some local WAL while the agent was down. Elsewhere
/// this applies to a standby that is not on the cluster's timeline, unless it is streaming, possibly from a failsafe
/// leader.
fn adopted(view: &View<'_>, cluster: &Cluster) -> Verdict {
    let streams = view.live().is_some_and(Live::is_streaming);
    let on_other_timeline = !streams && timeline_differs(view, cluster.latest_timeline(), cluster.status.fingerprint);
    let may_mix = view.settings.standby_cluster.is_some() || on_other_timeline;
    match may_mix {
        true => Verdict::Repoint { upstream: Upstream::None, role: upstream::role(view) },
        false => Verdict::Stay,
    }
}

/// How an ineligible member relates to the future leader.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RaceOutlook {
    /// It is the requested candidate, but has not received the last WAL yet.
    NamedButLagging,
    /// The winner is chosen for a reason other than its WAL position.
    WinnerMayBeBehind,
    /// It is not on the cluster's timeline, so its position is not comparable with the others'.
    OnAnotherTimeline,
    Outranked,
}

fn race_outlook(reason: &Ineligible) -> RaceOutlook {
    match reason {
        Ineligible::BehindPublishedPosition { .. } => RaceOutlook::NamedButLagging,
        Ineligible::CandidateIsAnother { .. } | Ineligible::NoFailover | Ineligible::Stalled => {
            RaceOutlook::WinnerMayBeBehind
        }
        Ineligible::TimelineForkDiffers { .. }
        | Ineligible::TimelineFingerprintDiffers { .. }
        | Ineligible::TimelineNotFromCluster { .. }
        | Ineligible::ForkedBeforeLeadersPosition { .. } => RaceOutlook::OnAnotherTimeline,
        Ineligible::PredatesRecovery { .. }
        | Ineligible::PrePromoteFailedRecently { .. }
        | Ineligible::Starting
        | Ineligible::ForeignSystemId
        | Ineligible::TimelineBehindCluster { .. }
        | Ineligible::SupersededBy { .. }
        | Ineligible::Paused
        | Ineligible::NotInFailsafe { .. }
        | Ineligible::PeerAckedFailsafe { .. }
        | Ineligible::MayHaveAckedFailsafe { .. }
        | Ineligible::ListedMemberMayStart { .. }
        | Ineligible::FencingUnavailable { .. }
        | Ineligible::LagsBehindLeader { .. }
        | Ineligible::PositionUnknown
        | Ineligible::TimelineUnknown
        | Ineligible::FingerprintUnreadable
        | Ineligible::PrimaryAlive { .. }
        | Ineligible::LeaseMayRun { .. }
        | Ineligible::SyncKeyOutdated { .. }
        | Ineligible::LacksFlushedWal { .. }
        | Ineligible::LacksArchivedCommits(_)
        | Ineligible::RepositoryUnread { .. }
        | Ineligible::PeersMayReturn { .. }
        | Ineligible::NeedsReinitialize
        | Ineligible::OutrankedByTimeline { .. }
        | Ineligible::OutrankedByPosition { .. }
        | Ineligible::OutrankedByPriority { .. }
        | Ineligible::OtherPreferred { .. }
        | Ineligible::NotEquivalent { .. }
        | Ineligible::NotSynchronous { .. }
        | Ineligible::NotCaughtUpSinceClone
        | Ineligible::QuorumNotReached { .. }
        | Ineligible::OldLeaderOfSwitchover { .. } => RaceOutlook::Outranked,
    }
}

/// In pause PostgreSQL is neither stopped nor given a new upstream.
fn paused(view: &View<'_>, was_primary: bool, ineligible: Ineligible, notes: Vec<Note>) -> Step {
    let ineligible = Some(ineligible);
    let (reason, role) = match was_primary {
        true => (Reason::PausedPrimaryWithoutLock { ineligible }, Role::Primary),
        false => (Reason::PausedWithoutUpstream { ineligible }, Role::Replica),
    };
    let mut decision = Decision::stay(reason).notes(notes);
    if view.role() != role && view.live().is_some() && !view.is_promoting() {
        decision = decision.with_task(Housekeeping::SetRole(role));
    }
    decision.into()
}
