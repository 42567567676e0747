//! Explanations for a member that follows the leader or a standby cluster's source, or has diverged from it.

use std::time::Duration;

use tamada_model::{Code, Job, MemberName, Upstream};

use crate::rules::upstream;
use crate::types::decision::{InStandbyCluster, Reason, RewindResumes};
use crate::types::view::View;

use super::{Text, behind, reinitialize, why};

const CHECK_CONNECTION: &str = "if this lasts, check the replication user, its password and pg_hba on both servers";

/// Three of PostgreSQL's attempts to connect, at the default `wal_retrieve_retry_interval`.
const RECONNECT_TIME: Duration = Duration::from_secs(15);

pub(super) fn explain(reason: &Reason, view: &View<'_>) -> Option<Text> {
    let unless_rewound = || format!("if no pg_rewind follows, {}", reinitialize(view));
    Some(match reason {
        Reason::Repointing { leader, to, restart } => why(repointing(leader, to, *restart)),
        Reason::Diverged { from } => {
            why(format!("this member has WAL past the point where the timeline of {from} forked"))
        }
        Reason::DivergedBeyondRewind => why(
            "this member has diverged from the leader, pg_rewind cannot repair it, and a remove_data_directory_on_* \
             setting is on",
        ),
        Reason::DivergenceUnknown { leader, reason } => {
            why(format!("divergence check against {leader}: {reason}")).hint(CHECK_CONNECTION)
        }
        Reason::NotYetFollowing { .. } => {
            why("PostgreSQL could mix two timeline histories if it followed unchecked; the check is retried")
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
            "PostgreSQL would mix the two timelines if it followed {leader}, and no rewind is possible; this member has no \
             upstream until it is reinitialized"
        ))
        .hint(reinitialize(view)),
        Reason::PastLeadersRecovery { leader, point } => why(format!(
            "{leader} was recovered to {point}, which is before an earlier promotion, so neither PostgreSQL nor \
             pg_rewind sees the divergence; this member has no upstream until it is reinitialized"
        ))
        .hint(reinitialize(view)),
        Reason::RewindInterrupted(resumes) => interrupted_rewind(resumes, view),
        Reason::WaitingForLeadersCheckpoint { leader } => {
            why(format!("pg_rewind starts when {leader} has finished its checkpoint after promotion"))
        }
        Reason::CopyingSlots { leader, .. } => why(format!(
            "these permanent slots are missing or invalid on this member; PostgreSQL restarts to load copies from {leader}"
        )),
        Reason::RewindFailed { leader } => {
            let failure = view.state.last_failure.as_ref().filter(|failure| matches!(failure.job, Job::Rewind { .. }));
            let error = failure.map(|failure| format!(": {}", failure.error)).unwrap_or_default();
            why(format!("this member has diverged from {leader}, and pg_rewind failed{error}")).hint(reinitialize(view))
        }
        Reason::CannotCatchUp { cause, .. } => why(cause.to_string()).hint(super::catch_up_remedy(Some(cause), view)),
        Reason::InStandbyCluster(reason) => return in_standby_cluster(reason),
        _ => return None,
    })
}

/// A standby that the agent has nothing to do for, but that does not stream. An archive is enough only for a member that
/// is not meant to stream.
pub(super) fn not_streaming(view: &View<'_>) -> Option<(Code, Text)> {
    view.state.postgres.not_streaming_since.filter(|since| view.now.mono.since(*since) >= RECONNECT_TIME)?;
    let has_archive = !view.live()?.restore_command.is_empty();
    if has_archive && !should_stream(view) {
        return None;
    }
    let positions = view.wal_position().zip(view.cluster().map(|cluster| cluster.status.optime));
    let lag = positions.filter(|(mine, leader)| mine < leader);
    let lag = lag.map(|(mine, leader)| format!(", and is {}", behind("the leader", mine, leader))).unwrap_or_default();
    let (archive, unless) = match has_archive {
        true => ("; its only source of WAL is restore_command", "unless it is still catching up from the archive, "),
        false => ("", ""),
    };
    let slot = source_slot(view).map(|slot| format!("that the source has the slot {slot} (primary_slot_name), "));
    let slot = slot.unwrap_or_default();
    let text = why(format!("PostgreSQL does not stream from its upstream{lag}{archive}")).hint(format!(
        "{unless}the WAL receiver's error is in PostgreSQL's log; check {slot}the replication password, and pg_hba and \
         max_wal_senders on the upstream"
    ));
    Some((Code::NotStreaming, text))
}

/// The agent does not create the slot that a standby leader uses on its source.
fn source_slot(view: &View<'_>) -> Option<String> {
    match upstream::wanted(view, view.cluster()?) {
        Upstream::Remote(source) => source.primary_slot_name.clone(),
        Upstream::Member(_) | Upstream::None => None,
    }
}

fn should_stream(view: &View<'_>) -> bool {
    view.cluster().is_some_and(|cluster| match upstream::wanted(view, cluster) {
        Upstream::Member(_) => true,
        Upstream::Remote(source) => source.host.is_some(),
        Upstream::None => false,
    })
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
            return why("pg_rewind left the data directory inconsistent, and running it again would not help")
                .hint(reinitialize(view));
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
