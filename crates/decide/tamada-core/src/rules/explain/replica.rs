//! Explanations for a member that follows the leader or a standby cluster's source, or has diverged from it.

use tamada_model::{Divergence, Job, MemberName, ReadError, Role, Upstream};

use crate::rules::divergence::collision_beyond_rewind;
use crate::types::decision::{InStandbyCluster, Reason, RewindResumes, Unusable};
use crate::types::view::{CompareWith, View};

use super::remedy::{clone_remedy, discard};
use super::{Text, catch_up_remedy, standstill, why};

pub(super) fn explain(reason: &Reason, view: &View<'_>) -> Option<Text> {
    let unless_rewound = || format!("if no pg_rewind follows, {}", clone_remedy(view));
    Some(match reason {
        Reason::Repointing { leader, to, restart } => why(repointing(leader, to, *restart)),
        Reason::Diverged { from } => {
            why(format!("this member has WAL past the point where the timeline of {from} forked"))
        }
        Reason::DivergedBeyondRewind => why(
            "this member has diverged from the leader, pg_rewind cannot repair it, and a remove_data_directory_on_* \
             setting is on",
        ),
        Reason::Recloning(unusable) => why(match unusable {
            Unusable::Behind(stuck) => stuck.to_string(),
            Unusable::PartlyRewound => format!("pg_rewind left the data directory inconsistent{}", rewind_error(view)),
            Unusable::NeverConsistent => "the data needs WAL of an abandoned timeline to become consistent".into(),
            Unusable::TimelineIdCollision(timeline) => format!(
                "this member and the leader have different WAL on timeline {timeline}, so the data is set aside"
            ),
            Unusable::KeptCommits => format!("{KEPT_COMMITS}, so the data is set aside"),
            Unusable::MissedUpgrade => {
                "this member was absent when the cluster changed its major version, so the data is set aside".into()
            }
        }),
        Reason::DivergenceUnknown { leader, reason } | Reason::NotYetFollowing { leader, reason } => {
            inconclusive_check(leader, reason, view)
        }
        Reason::AheadOfLeadersFork { leader } => {
            why(format!("as a standby of {leader}, this member would confirm commits that it does not have"))
                .hint(unless_rewound())
        }
        Reason::TimelineAheadOfLeader { leader, timeline } => {
            why(format!("{leader} may later create a different timeline {timeline}, and PostgreSQL would mix the two"))
                .hint(unless_rewound())
        }
        Reason::TimelineIdCollision { leader, .. } => why(format!(
            "PostgreSQL would mix the two histories if it followed {leader}, and no rewind is possible; this member has no \
             upstream until it is reinitialized"
        ))
        .hint(clone_remedy(view)),
        Reason::PastLeadersRecovery { leader, point } => why(format!(
            "{leader} was recovered to {point}, which is before an earlier promotion, so neither PostgreSQL nor \
             pg_rewind sees the divergence; this member has no upstream until it is reinitialized"
        ))
        .hint(discard(view)),
        Reason::RewindInterrupted(resumes) => interrupted_rewind(resumes, view),
        Reason::WaitingForLeadersCheckpoint { leader } => {
            why(format!("pg_rewind starts when {leader} has finished its checkpoint after promotion"))
        }
        Reason::CopyingSlots { leader, .. } => why(format!(
            "these logical slots are missing or invalid on this member; PostgreSQL restarts to load copies from {leader}"
        )),
        Reason::RewindFailed { .. } if view.state.divergence.holds_kept_commits => {
            why(format!("{KEPT_COMMITS}, so it is not rewound")).hint(catch_up_remedy(view))
        }
        Reason::RewindFailed { leader } => {
            why(format!("this member has diverged from {leader}, and pg_rewind failed{}", rewind_error(view))).hint(catch_up_remedy(view))
        }
        Reason::CannotCatchUp { cause, .. } => why(cause.to_string()).hint(catch_up_remedy(view)),
        Reason::InStandbyCluster(reason) => return in_standby_cluster(reason),
        _ => return None,
    })
}

const KEPT_COMMITS: &str = "this member may hold the only copy of acknowledged commits that the leader lacks";

/// No check is conclusive until the leader is a primary. If that takes long, the leader reports why.
pub(super) fn awaits_promotion(view: &View<'_>) -> bool {
    let role = view.cluster().and_then(|cluster| cluster.leader_member()?.role);
    matches!(role, Some(Role::Replica | Role::Promoted))
        && view.settings.standby_cluster.is_none()
        && !matches!(view.divergence(CompareWith::Leader), Some(Divergence::ReadError(_)))
}

/// The connection is to blame only if the leader's side of the comparison failed.
fn inconclusive_check(leader: &MemberName, reason: &str, view: &View<'_>) -> Text {
    let text = why(format!("divergence check against {leader}: {reason}"));
    let is_primary = view.cluster().and_then(|cluster| cluster.leader_member()?.role) == Some(Role::Primary);
    let leader_failed = match view.divergence(CompareWith::Leader) {
        Some(Divergence::ReadError(ReadError::Leader(_))) => true,
        Some(Divergence::Compared(facts)) => is_primary && facts.leader_unready.is_some(),
        Some(Divergence::ReadError(ReadError::Local(_) | ReadError::CrashedAtFork)) | None => false,
    };
    match standstill::held_replay(view) {
        _ if collision_beyond_rewind(view).is_some() => text.hint(clone_remedy(view)),
        _ if leader_failed => text.hint("if this lasts, correct the quoted error; the check is retried"),
        Some(Text { cause, hint, lasted }) => Text { cause: format!("{}; {cause}", text.cause), hint, lasted },
        None => match crate::rules::stall::longest_wait(view.postgres()) {
            Some(check) if check.awaited.may_replicate() => text.hint(super::stall::advice(&check.awaited, view)),
            Some(_) | None => text,
        },
    }
}

/// The last error of a rewind, as the end of a sentence; empty if there is none.
fn rewind_error(view: &View<'_>) -> String {
    let failure = view.state.last_failure.as_ref().filter(|failure| matches!(failure.job, Job::Rewind { .. }));
    failure.map(|failure| format!(": {}", failure.error)).unwrap_or_default()
}

fn repointing(leader: &MemberName, to: &Upstream, restart: bool) -> String {
    let how = if restart { "restart" } else { "reload" };
    match to {
        Upstream::Member(member) if member.name != *leader => {
            format!("changing the upstream to {} (tag replicatefrom) with a {how}", member.name)
        }
        Upstream::Member(_) | Upstream::Remote(_) => format!("changing the upstream to {leader} with a {how}"),
        Upstream::None => format!("removing primary_conninfo with a {how}"),
    }
}

fn interrupted_rewind(resumes: &RewindResumes, view: &View<'_>) -> Text {
    let when = match resumes {
        RewindResumes::Never => {
            return why(format!(
                "pg_rewind left the data directory inconsistent, and cannot finish{}",
                rewind_error(view)
            ))
            .hint(catch_up_remedy(view));
        }
        RewindResumes::OnceLeaderIsPrimary { leader } => format!("{leader} is a running primary"),
        RewindResumes::OnceLeaderIsReachable { leader, reason } => format!("{leader} can be queried ({reason})"),
        RewindResumes::OnceThereIsALeader => "another member is the leader".into(),
    };
    why(format!("pg_rewind was interrupted; it runs again when {when}"))
}

fn in_standby_cluster(reason: &InStandbyCluster) -> Option<Text> {
    Some(match reason {
        InStandbyCluster::LeaderWithLock { .. } | InStandbyCluster::Following { .. } => return None,
        InStandbyCluster::LeaderMayHaveDiverged { reason, .. } => why(reason),
        InStandbyCluster::Primary { .. } => why("standby_cluster is set in the dynamic configuration"),
        InStandbyCluster::NewLeader { source, .. }
        | InStandbyCluster::Bootstrapping { source }
        | InStandbyCluster::StartingAsLeader { source } => {
            why(format!("this standby cluster replicates from {source}"))
        }
        InStandbyCluster::StartingFromSource { source } => {
            why(format!("the standby cluster has no leader, so this member replicates directly from {source}"))
        }
    })
}
