//! Clones a replica again if its data is of no use, and replacing it loses no commit (`auto_reinitialize`).
//!
//! Two kinds of data are removed. Data that is only too far behind is a prefix of the leader's, which a comparison in the
//! same cycle must show. Data that a rewind has ruined cannot be read any more. Data whose rewind shows no write
//! may be intact, and stays.
//!
//! Four kinds are intact and may hold the only copy of a commit, so they are set aside: data of a major version that the
//! cluster has left, data that cannot be rewound because its timeline has other WAL than the leader's, data with commits
//! that a rewind must not discard, and a former primary's whose WAL cannot be compared any more. Other diverged data stays.

use std::time::Duration;

use tamada_model::{
    CloneSource, Cluster, Comparison, DataState, Divergence, Job, Member, OldData, Probe, ReadError, Role, Standstill,
    Stuck, Upstream, WalSource,
};

use crate::rules::divergence::follow_check::detached_findings;
use crate::rules::divergence::rewind::{is_beyond_rewind, with_findings, would_remove_acknowledged};
use crate::rules::divergence::{DivergenceResult, classify_in_cluster, collision_beyond_rewind};
use crate::rules::{data, pitr, upstream};
use crate::types::decision::{Decision, Fact, Reason, Step, Unusable};
use crate::types::state::{Rewind, StateUpdate};
use crate::types::view::{CompareWith, View};

/// How long an archive may fail to deliver WAL before the data is given up. It may only be unreachable.
const ARCHIVE_GRACE: Duration = Duration::from_secs(30);
/// Each attempt to set the data aside measures both it and the source.
pub const SET_ASIDE_RETRY: Duration = Duration::from_secs(30);

/// Why unusable data is not replaced now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Hold {
    SettingOff,
    Paused,
    NoHealthyLeader,
    RecoveryNotComplete,
    UpgradeNotFinalized,
    /// The job could not set the data aside, for this reason.
    Deferred(String),
    /// The leader is not known to have all local WAL.
    MayHoldOnlyCopy,
    ArchiveMayReturn,
    /// The last clone has not led to a replica that streams. Carries the time between the two.
    Backoff(Duration),
}

/// The clone, or the comparison that precedes it.
pub fn step(view: &View<'_>) -> Option<Step> {
    plan(view)?.ok()
}

/// `None` if the data is usable, or can only be replaced by an operator.
pub fn plan(view: &View<'_>) -> Option<Result<Step, Hold>> {
    let cluster = view.cluster().filter(|_| !view.has_lock())?;
    Some(replace(view, cluster, unusable(view)?))
}

fn unusable(view: &View<'_>) -> Option<Unusable> {
    let rewind = view.state.divergence.rewind;
    if view.cluster().is_some_and(|cluster| data::state(view, cluster) == DataState::MissedUpgrade) {
        return Some(Unusable::MissedUpgrade);
    }
    if view.has_unfinished_rewind() {
        return (rewind == Rewind::Failed || is_beyond_rewind(view)).then_some(Unusable::PartlyRewound);
    }
    // A new leader brings a retry, because it may have these commits.
    if rewind == Rewind::Failed && view.state.divergence.holds_kept_commits {
        return view.state.divergence.retry_at.is_none().then_some(Unusable::KeptCommits);
    }
    if view.cluster().is_some_and(|cluster| would_remove_acknowledged(view, cluster)) {
        return Some(Unusable::KeptCommits);
    }
    // In a standby cluster, it may be the leader whose history is not the source's.
    if let Some(timeline) = collision_beyond_rewind(view).filter(|_| view.settings.standby_cluster.is_none()) {
        return Some(Unusable::TimelineIdCollision(timeline));
    }
    match view.postgres().stuck() {
        Some(Stuck::Diverged { .. }) => None,
        Some(stuck @ (Stuck::WalRemoved { .. } | Stuck::CannotRecover { .. })) => Some(Unusable::Behind(stuck.clone())),
        // It was rewound from a leader that failed before it had sent the WAL that makes the data consistent.
        None => {
            let waits =
                matches!(view.postgres().standstill, Some(Standstill::Waiting { source: WalSource::NoUpstream, .. }));
            (waits && view.postgres().probe == Probe::Rejecting && rewind.needs_reinitialize() && is_inconsistent(view))
                .then_some(Unusable::NeverConsistent)
        }
    }
}

/// PostgreSQL clears the backup start location when rewound or cloned data becomes consistent. That it accepts no
/// connections is not enough: an intact standby may only wait for a snapshot of the running transactions.
fn is_inconsistent(view: &View<'_>) -> bool {
    let control = view.present().and_then(|present| present.control.as_ref());
    control.is_some_and(|control| control.lines.iter().any(|(key, lsn)| key == "Backup start location" && lsn != "0/0"))
}

fn replace(view: &View<'_>, cluster: &Cluster, unusable: Unusable) -> Result<Step, Hold> {
    let is_unverified =
        matches!(view.divergence(CompareWith::Leader), Some(Divergence::Compared(facts)) if facts.has_unverified_wal);
    let old_data = match unusable {
        Unusable::Behind(_) if is_unverified && pitr::predated(view).is_none() => OldData::SetAside,
        Unusable::Behind(_) | Unusable::PartlyRewound | Unusable::NeverConsistent => OldData::Remove,
        Unusable::TimelineIdCollision(_) | Unusable::KeptCommits | Unusable::MissedUpgrade => OldData::SetAside,
    };
    let removes = old_data == OldData::Remove;
    // With a point-in-time recovery, the operator has agreed to replace all older data.
    let predates_pitr = removes && pitr::predated(view).is_some();
    // Kept commits are set aside in place of a rewind or a removal that the configuration allows.
    if !view.settings.auto_reinitialize && !predates_pitr && unusable != Unusable::KeptCommits {
        return Err(Hold::SettingOff);
    }
    if view.settings.pause {
        return Err(Hold::Paused);
    }
    if !removes {
        may_set_aside(view, cluster)?;
    }
    let leads =
        |leader: &&Member| leader.is_running() && matches!(leader.role, Some(Role::Primary | Role::StandbyLeader));
    let leader =
        cluster.leader_member().filter(leads).and(upstream::leader(view, cluster)).ok_or(Hold::NoHealthyLeader)?;
    let backoff = view.state.reclone.backoff;
    if let Some(backoff) = backoff.filter(|backoff| view.now.mono < backoff.next()) {
        return Err(Hold::Backoff(backoff.delay()));
    }
    if view.present().is_some_and(|present| present.rewind_shows_no_write) && removes && !predates_pitr {
        return Err(Hold::MayHoldOnlyCopy);
    }
    if let Unusable::Behind(stuck) = &unusable {
        let waited = view.state.reclone.stuck_since.map_or(Duration::ZERO, |since| view.now.mono.since(since));
        if waited < ARCHIVE_GRACE && !matches!(stuck, Stuck::WalRemoved { has_archive: false, .. }) {
            return Err(Hold::ArchiveMayReturn);
        }
        match view.divergence(CompareWith::Leader) {
            None => return Ok(Step::gather(Fact::Divergence(CompareWith::Leader, Upstream::Member(leader)))),
            Some(Divergence::ReadError(ReadError::Leader(_))) => return Err(Hold::NoHealthyLeader),
            Some(_) if predates_pitr => {}
            Some(Divergence::Compared(facts)) if leader_has_all(view, cluster, facts) => {}
            Some(Divergence::Compared(_) | Divergence::ReadError(_)) => return Err(Hold::MayHoldOnlyCopy),
        }
    }
    let streams = |source: &CloneSource| match source {
        CloneSource::Member { member, .. } => cluster.member(&member.name).is_some_and(Member::is_streaming),
        CloneSource::Remote(_) | CloneSource::WithoutLeader => false,
    };
    let source = upstream::clone_source(view, cluster).filter(streams);
    let job = Job::Reinitialize {
        source: source.unwrap_or(CloneSource::Member { member: leader, is_leader: true }),
        then_follow: upstream::after_clone(view, cluster),
        // A replica method may restore the backup that was just of no use, or one of an abandoned history.
        only_basebackup: backoff.is_some() || predates_pitr || !removes,
        old_data,
    };
    // The finding stays on record until the data has moved, because the job may find no room.
    let updates = match unusable {
        Unusable::TimelineIdCollision(_) | Unusable::KeptCommits => detached_findings(view).0,
        Unusable::Behind(_) | Unusable::PartlyRewound | Unusable::NeverConsistent | Unusable::MissedUpgrade => {
            vec![StateUpdate::Rewind(Rewind::Unchecked)]
        }
    };
    let decision = Decision::run(job, Reason::Recloning(unusable)).update(StateUpdate::Recloning);
    Ok(with_findings(decision.into(), updates, Vec::new()))
}

/// Intact data stays in place while the operator can still take the cluster back to an earlier state.
fn may_set_aside(view: &View<'_>, cluster: &Cluster) -> Result<(), Hold> {
    if cluster.active_pitr().is_some() {
        return Err(Hold::RecoveryNotComplete);
    }
    if cluster.upgrade.as_ref().is_some_and(|key| key.value.phase.is_unfinished()) {
        return Err(Hold::UpgradeNotFinalized);
    }
    match &view.state.reclone.deferred {
        Some((at, why)) if view.now.mono.since(*at) < SET_ASIDE_RETRY => Err(Hold::Deferred(why.clone())),
        Some(_) | None => Ok(()),
    }
}

/// Equal history files are not enough: two promotions at one position write the same file, and the leader no longer has
/// the WAL that would tell them apart.
fn leader_has_all(view: &View<'_>, cluster: &Cluster, facts: &Comparison) -> bool {
    let published = cluster.leader_member().and_then(|leader| leader.xlog_location).unwrap_or_default();
    let is_behind =
        facts.local_timeline < facts.leader_timeline || facts.local_lsn <= published.max(cluster.status.optime);
    let has_not_diverged = classify_in_cluster(view, facts) == DivergenceResult::NotDiverged;
    has_not_diverged && is_behind && !facts.ahead_of_leader && facts.fingerprints_match
}
