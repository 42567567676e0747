//! Determines whether the local data has diverged from the leader's timeline history.
//!
//! ```text
//! leader   tl 4 ──────────────┬ S                 local: tl 4 up to L
//!          tl 5               └────────────►
//! ```
//!
//! A member can follow the leader only if all its WAL is in the leader's history: L is not past the switch point S. A
//! former primary has also written a shutdown checkpoint, which is harmless only if the leader has that record too.
//!
//! A timeline ID does not identify a timeline:
//!
//! ```text
//! a   tl 1 ───────┬ 0/5000
//! b   tl 1 ────┬  └── tl 2          1. a is promoted, writes, and stops.
//!      0/4000  └───── tl 2          2. b has not seen that timeline, is promoted, and picks the same ID.
//! ```
//!
//! PostgreSQL compares only IDs, so a would stream from b and mix both histories in one WAL file. pg_rewind reports
//! that there is nothing to do when both servers are on the same ID. This module therefore compares the switch points
//! too, and where those are equal, the first WAL record of the timeline. The leader eventually recycles that WAL, so it
//! publishes the record's checksum in the DCS as the timeline fingerprint.
//!
//! A snapshot of a primary that runs again forks its timeline without any history file. So the last bytes of the local
//! WAL are compared too, on every timeline, and a difference counts as a collision that pg_rewind would miss.

pub mod follow_check;
mod kept;
pub mod rewind;

use std::borrow::Cow;
use std::sync::Arc;

use tamada_model::{
    Cluster, CommonTimeline, Comparison, Divergence, Lineage, Lsn, ReportedWal, Timeline, TimelineFingerprint,
};

use crate::types::state::Rewind;
use crate::types::view::{CompareWith, View};

/// The advice for data that has diverged. It names the loss before the step.
pub const DISCARD: &str = "to discard the commits that only it has, reinitialize this member";

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DivergenceResult {
    NotDiverged,
    /// PostgreSQL refuses to follow, and pg_rewind can repair that.
    Diverged,
    /// The two histories contain different timelines with this ID. PostgreSQL would not notice, but pg_rewind can
    /// repair it.
    DivergedWithCollision(Timeline),
    /// A collision on this timeline ID that pg_rewind would miss too: both servers are on the same ID now, or the two
    /// timelines have the same switch point. Also WAL of this timeline past the leader's point-in-time recovery.
    BeyondRewind(Timeline),
    /// The leader is not known to be a primary yet, or its history is unavailable.
    Undetermined {
        reason: String,
        meanwhile: Meanwhile,
    },
}

/// What a standby may do while the result is undetermined.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Meanwhile {
    /// The two histories are compatible so far.
    Follow,
    /// PostgreSQL might mix two histories without noticing.
    DoNotFollow,
}

/// Like [`classify`], but also uses the published fingerprint, earlier findings, and the rules for standby clusters.
///
/// A standby leader and its source may both be in recovery. Their history is still valid as far as it goes, but a
/// source in recovery cannot be rewound from. For a member on a later timeline than the standby leader the result stays
/// undetermined, because promoting the cluster could create the same timeline ID.
pub fn classify_in_cluster(view: &View<'_>, facts: &Comparison) -> DivergenceResult {
    let facts = with_published(view, facts);
    if let Some(timeline) = lost_evidence(view, &facts) {
        let reason = format!(
            "timeline {timeline} differed from the leader's, and the WAL that showed it has been recycled; if this persists, {DISCARD}"
        );
        return DivergenceResult::Undetermined { reason, meanwhile: Meanwhile::DoNotFollow };
    }
    let ahead = facts.newest_timeline > facts.leader_timeline;
    if view.settings.standby_cluster.is_none() || facts.leader_unready.is_none() || ahead {
        return classify(&facts);
    }
    match classify(&Comparison { leader_unready: None, ..facts.as_ref().clone() }) {
        DivergenceResult::NotDiverged => DivergenceResult::NotDiverged,
        DivergenceResult::Diverged
        | DivergenceResult::DivergedWithCollision(_)
        | DivergenceResult::BeyondRewind(_)
        | DivergenceResult::Undetermined { .. }
            if view.has_lock() =>
        {
            classify(&facts)
        }
        of_member => of_member,
    }
}

/// The timeline ID whose second use keeps the data from being rewound, by this cycle's comparison with the leader.
pub fn collision_beyond_rewind(view: &View<'_>) -> Option<Timeline> {
    let Divergence::Compared(facts) = view.divergence(CompareWith::Leader)? else { return None };
    let state = &view.state.divergence;
    match classify_in_cluster(view, facts) {
        _ if facts.leader_unready.is_some() => None,
        DivergenceResult::BeyondRewind(timeline) => passed_recovery_point(facts).is_none().then_some(timeline),
        // pg_rewind has reported success without an effect, so it is not tried again.
        DivergenceResult::DivergedWithCollision(timeline) => {
            (state.rewind == Rewind::Failed && state.retry_at.is_none()).then_some(timeline)
        }
        DivergenceResult::Undetermined { .. } => lost_evidence(view, &with_published(view, facts)),
        DivergenceResult::NotDiverged | DivergenceResult::Diverged => None,
    }
}

/// Uses the published fingerprint when the leader has recycled the WAL to compare. Otherwise a colliding timeline with
/// the same switch point would pass as matching.
fn with_published<'f>(view: &View<'_>, facts: &'f Comparison) -> Cow<'f, Comparison> {
    // Until the leader's member key shows this timeline, the fingerprint may be the former leader's.
    let member_timeline = |cluster: &Cluster| cluster.leader_member().and_then(|leader| leader.timeline);
    let is_current = |cluster: &&Arc<Cluster>| member_timeline(cluster) == Some(facts.leader_timeline);
    let published = view.cluster().filter(is_current).and_then(|cluster| cluster.status.fingerprint);
    match facts.common_timeline {
        CommonTimeline::Unknown if timelines_collide(facts.local_fingerprint, published) => {
            Cow::Owned(Comparison { common_timeline: CommonTimeline::Other(facts.newest_timeline), ..facts.clone() })
        }
        CommonTimeline::Unknown | CommonTimeline::Same | CommonTimeline::Other(_) => Cow::Borrowed(facts),
    }
}

/// A collision that was found by comparing WAL stays in effect after the leader has recycled that WAL, although the
/// history files alone then match.
fn lost_evidence(view: &View<'_>, facts: &Comparison) -> Option<Timeline> {
    let is_all_known = facts.common_timeline != CommonTimeline::Unknown || find_collision(facts).is_some();
    if view.state.divergence.rewind != Rewind::Impossible || is_all_known {
        return None;
    }
    let (ours, theirs) = facts.local_history.as_ref()?.common_spans(facts.leader_history.as_ref()?).last()?;
    // A later timeline whose only link to the leader's is timeline 1 has diverged in the ordinary way.
    (ours.fork.and(theirs.fork).is_some() || facts.newest_timeline == Timeline::FIRST).then_some(ours.timeline)
}

/// The fingerprint of the leader's timeline, from its member key or from `/status`.
pub fn leader_fingerprint(cluster: &Cluster) -> Option<TimelineFingerprint> {
    cluster.leader_member().and_then(|leader| leader.fingerprint).or(cluster.status.fingerprint)
}

/// Whether the last promotion in `/history` is also in a member's history; `None` if either is unknown.
pub fn shares_last_promotion(wal: ReportedWal<'_>, cluster: &Cluster) -> Option<bool> {
    let last = cluster.history.as_ref()?.value.last()?;
    let ours = Some(wal.history).filter(|ours| !ours.is_empty())?;
    Some(ours.iter().any(|point| (point.timeline.number(), point.lsn) == (last.timeline, last.lsn)))
}

/// The two timelines have the same ID but different first records.
pub fn timelines_collide(one: Option<TimelineFingerprint>, other: Option<TimelineFingerprint>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one.collides_with(other))
}

pub fn classify(facts: &Comparison) -> DivergenceResult {
    // pg_rewind misses a collision that the history files do not show.
    let (collision, is_hidden) = match facts.common_timeline {
        CommonTimeline::Other(number) => (Some(number), true),
        CommonTimeline::Same | CommonTimeline::Unknown => (find_collision(facts), false),
    };
    if let Some(reason) = &facts.leader_unready {
        // A leader on an earlier timeline may be about to create one with the local ID. It may also be a primary
        // already, which cannot be queried.
        let has_diverged =
            matches!(by_timeline_ids(facts), DivergenceResult::Diverged | DivergenceResult::BeyondRewind(_));
        let meanwhile = if collision.is_some() || has_diverged { Meanwhile::DoNotFollow } else { Meanwhile::Follow };
        return DivergenceResult::Undetermined { reason: reason.clone(), meanwhile };
    }
    let ours = facts.local_timeline;
    match collision {
        Some(number) if number > ours => not_replayed(facts, number),
        Some(number) if is_hidden || ours == facts.leader_timeline => DivergenceResult::BeyondRewind(number),
        Some(number) => DivergenceResult::DivergedWithCollision(number),
        None => by_timeline_ids(facts),
    }
}

/// WAL of a colliding timeline was received but not replayed yet. pg_rewind ignores that WAL, and replaces it only if
/// the replayed WAL has diverged too.
fn not_replayed(facts: &Comparison, number: Timeline) -> DivergenceResult {
    let replayed = Comparison { newest_timeline: facts.local_timeline, ..facts.clone() };
    match by_timeline_ids(&replayed) {
        DivergenceResult::Diverged => DivergenceResult::DivergedWithCollision(number),
        DivergenceResult::NotDiverged
        | DivergenceResult::DivergedWithCollision(_)
        | DivergenceResult::BeyondRewind(_)
        | DivergenceResult::Undetermined { .. } => DivergenceResult::BeyondRewind(number),
    }
}

/// The timeline ID collision that the two history files show.
fn find_collision(facts: &Comparison) -> Option<Timeline> {
    facts.local_history.as_ref()?.collision_with(facts.leader_history.as_ref()?)
}

fn by_timeline_ids(facts: &Comparison) -> DivergenceResult {
    use std::cmp::Ordering::{Equal, Greater, Less};
    match (facts.local_timeline.cmp(&facts.leader_timeline), &facts.leader_history) {
        (Greater, _) => DivergenceResult::Diverged,
        // PostgreSQL targets the newest timeline that it has a history file for, and does not stream from a server on
        // an earlier one.
        _ if facts.newest_timeline > facts.leader_timeline => DivergenceResult::Diverged,
        // Without the leader's history file, neither a collision nor the switch point can be determined.
        (Equal | Less, None) if facts.leader_timeline != Timeline::FIRST => DivergenceResult::Undetermined {
            reason: no_history(facts.leader_timeline),
            meanwhile: Meanwhile::DoNotFollow,
        },
        (Equal, _) | (_, None) => DivergenceResult::NotDiverged,
        (Less, Some(history)) => by_fork(facts, history),
    }
}

/// PostgreSQL needs this file too: no standby can switch to the timeline without it.
fn no_history(timeline: Timeline) -> String {
    let file = format!("{:08X}.history", timeline.number());
    format!("the leader did not return the history of timeline {timeline}; check that {file} is in its pg_wal")
}

/// The point to which the leader was recovered, if the local WAL goes beyond it and the history file hides that.
fn passed_recovery_point(facts: &Comparison) -> Option<Lsn> {
    let leader = facts.leader_history.as_ref()?;
    let shared = Lineage::up_to(facts.local_timeline, facts.local_lsn).shared_with(leader)?.lsn;
    (shared < facts.local_lsn.min(leader.switch_point(facts.local_timeline)?)).then_some(shared)
}

fn by_fork(facts: &Comparison, leader: &Lineage) -> DivergenceResult {
    // A snapshot of a stopped primary ends before the fork, if that primary was started again.
    let has_checkpoint = |(end, fork)| end == fork || end < fork && facts.common_timeline == CommonTimeline::Same;
    let end_and_fork = facts.shutdown_checkpoint_end.zip(leader.switch_point(facts.local_timeline));
    let can_continue = facts.in_recovery || end_and_fork.is_some_and(has_checkpoint);
    match Lineage::up_to(facts.local_timeline, facts.local_lsn).is_within(leader) {
        true if can_continue => DivergenceResult::NotDiverged,
        false if passed_recovery_point(facts).is_some() => DivergenceResult::BeyondRewind(facts.local_timeline),
        true | false => DivergenceResult::Diverged,
    }
}
