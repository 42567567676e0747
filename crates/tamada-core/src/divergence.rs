//! Has our data left the leader's history? (ha-loop.md 23.5)
//!
//! ```text
//! leader   tl 4 ──────────────┬ S                 we: tl 4 up to L
//!          tl 5               └────────────►
//! ```
//!
//! Following is possible exactly if everything we have was also in the leader's past: L lies before the fork S. A standby
//! has only what it received; a former primary also wrote a shutdown checkpoint of its own, which is harmless only when
//! the fork lies right behind it.
//!
//! The number of a timeline does not say which timeline it is:
//!
//! ```text
//! a   tl 1 ───────┬ 0/5000
//! b   tl 1 ────┬  └── tl 2          1. a is promoted, writes, and stops.
//!      0/4000  └───── tl 2          2. b has not heard of that timeline, is promoted, and takes the same number.
//! ```
//!
//! PostgreSQL compares numbers: a would stream from b, and end with WAL of both in one file. pg_rewind finds the fork by
//! the histories, but not when both are on timelines of one number: it says that there is nothing to do. Therefore we
//! compare where each timeline began; and where two began at the same place, the WAL that was written there. A leader
//! keeps that for a while only; with what its timeline began is told in the store for as long as it leads.

use std::borrow::Cow;
use std::sync::Arc;

use tamada_model::{
    Cluster, CommonTimeline, Comparison, Lsn, Timeline, TimelineFingerprint, TimelineStart, timeline_starts,
};

use crate::View;
use crate::agent_state::Rewind;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DivergenceResult {
    NotDiverged,
    /// PostgreSQL refuses to follow; pg_rewind helps.
    Diverged,
    /// Behind us and the leader are two timelines of this number: PostgreSQL would not notice; pg_rewind helps.
    DivergedWithCollision(Timeline),
    /// Two timelines of this number, and neither would notice: the leader and we are on timelines of one number, or the
    /// two began at the same place.
    BeyondRewind(Timeline),
    /// The leader is no primary yet, as far as is known.
    Undetermined {
        reason: String,
        meanwhile: Meanwhile,
    },
}

/// What may be done with data of which is not known yet whether it fits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Meanwhile {
    /// Nothing in the two histories speaks against it.
    Follow,
    /// It may not notice.
    DoNotFollow,
}

/// The leader of a standby cluster is no primary, and its source may follow another as well. What they have is the history
/// all the same, as far as they have come. Only a source that is no primary cannot be rewound from.
///
/// Whoever is on a later timeline than such a leader knows no more than with any other: it may be about to begin one of
/// the same number, if the cluster is promoted.
pub fn classify_in_cluster(view: &View<'_>, facts: &Comparison) -> DivergenceResult {
    let facts = with_published(view, facts);
    if let Some(timeline) = lost_evidence(view, &facts) {
        let reason = format!(
            "our timeline {timeline} was another one, and what would show it is gone there; if this stays, reinitialize \
             this member"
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

/// 1. b leads on a timeline 2; c has WAL of another 2, which began at the same place, and waits for a new copy.
/// 2. b removes its WAL of that time, and nothing is left there that could be compared.
/// 3. By the histories c fits: it is pointed at b, and mixes the two.
///
/// Therefore what was published of the leader's timeline counts, too. (Found by the simulator, seed 7040095149.)
fn with_published<'f>(view: &View<'_>, facts: &'f Comparison) -> Cow<'f, Comparison> {
    // Until its record tells the timeline, what is published may be its predecessor's.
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

/// 1. c crashed on a timeline 4, and is compared with a, which leads on another 4 that began at the same place.
/// 2. a removes its WAL of that time, before c runs and can tell where its own ends.
/// 3. By the histories c fits: it is pointed at a, and mixes the two.
///
/// Therefore what was found by the WAL is not forgotten because there is none left. (Found by the simulator, seed
/// 7100439477.)
fn lost_evidence(view: &View<'_>, facts: &Comparison) -> Option<Timeline> {
    let is_all_known = facts.common_timeline != CommonTimeline::Unknown || find_collision(facts) != Collision::Unknown;
    if view.state.rewind != Rewind::Impossible || is_all_known {
        return None;
    }
    let theirs: Vec<TimelineStart> = timeline_starts(facts.leader_history.as_ref()?, facts.leader_timeline).collect();
    let shared =
        timeline_starts(facts.local_history.as_ref()?, facts.newest_timeline).filter(|our| theirs.contains(our));
    shared.last().map(|our| our.timeline)
}

/// With what the timeline began on which the cluster is led, as far as the store tells.
pub fn leader_fingerprint(cluster: &Cluster) -> Option<TimelineFingerprint> {
    cluster.leader_member().and_then(|leader| leader.fingerprint).or(cluster.status.fingerprint)
}

/// Whether the last promotion that the key `history` tells of is one in our own history; `None`: not known here or there.
pub fn shares_last_promotion(view: &View<'_>, cluster: &Cluster) -> Option<bool> {
    let last = cluster.history.as_ref()?.value.last()?;
    let ours = Some(view.history()).filter(|ours| !ours.is_empty())?;
    Some(ours.iter().any(|(parent, left)| (parent.number(), *left) == (last.timeline, last.lsn)))
}

/// Two timelines of one number that began with different records.
pub fn timelines_collide(one: Option<TimelineFingerprint>, other: Option<TimelineFingerprint>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one.timeline == other.timeline && one != other)
}

pub fn classify(facts: &Comparison) -> DivergenceResult {
    let collision = find_collision(facts);
    if let Some(reason) = &facts.leader_unready {
        return DivergenceResult::Undetermined {
            reason: reason.clone(),
            meanwhile: before_leader_promotion(facts, collision),
        };
    }
    let ours = facts.local_timeline;
    match (facts.common_timeline, collision) {
        // Where they began, the histories do not show it, which misleads pg_rewind, too.
        (CommonTimeline::Other(number), _) if number <= ours => DivergenceResult::BeyondRewind(number),
        (CommonTimeline::Other(number), _) => not_replayed(facts, number),
        (CommonTimeline::Same | CommonTimeline::Unknown, Collision::SameId(number)) if number > ours => {
            not_replayed(facts, number)
        }
        (CommonTimeline::Same | CommonTimeline::Unknown, Collision::SameId(number))
            if ours == facts.leader_timeline =>
        {
            DivergenceResult::BeyondRewind(number)
        }
        (CommonTimeline::Same | CommonTimeline::Unknown, Collision::SameId(number)) => {
            DivergenceResult::DivergedWithCollision(number)
        }
        (CommonTimeline::Same | CommonTimeline::Unknown, Collision::Unknown) => by_timeline_ids(facts),
    }
}

/// What was received of the other timeline would be replayed by the next start. pg_rewind does not look at it, and
/// replaces it together with everything else if it finds something to do. (Found by the simulator, seed 1108711731128.)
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

/// A leader behind our timeline may be about to begin one of the same number.
fn before_leader_promotion(facts: &Comparison, collision: Collision) -> Meanwhile {
    match (collision, facts.common_timeline) {
        (Collision::SameId(_), _) | (_, CommonTimeline::Other(_)) => Meanwhile::DoNotFollow,
        (Collision::Unknown, _) if facts.newest_timeline > facts.leader_timeline => Meanwhile::DoNotFollow,
        // It may be one already, and not let us ask.
        (Collision::Unknown, _) if by_timeline_ids(facts) == DivergenceResult::Diverged => Meanwhile::DoNotFollow,
        (Collision::Unknown, CommonTimeline::Same | CommonTimeline::Unknown) => Meanwhile::Follow,
    }
}

/// What the histories say besides what the numbers do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Collision {
    /// This number was begun at two places.
    SameId(Timeline),
    /// No such thing is known.
    Unknown,
}

fn find_collision(facts: &Comparison) -> Collision {
    let (Some(ours), Some(theirs)) = (&facts.local_history, &facts.leader_history) else {
        return Collision::Unknown;
    };
    let theirs: Vec<TimelineStart> = timeline_starts(theirs, facts.leader_timeline).collect();
    let collides = |our: &TimelineStart| theirs.iter().any(|their| their.timeline == our.timeline && their != our);
    match timeline_starts(ours, facts.newest_timeline).find(collides) {
        Some(our) => Collision::SameId(our.timeline),
        None => Collision::Unknown,
    }
}

fn by_timeline_ids(facts: &Comparison) -> DivergenceResult {
    use std::cmp::Ordering::{Equal, Greater, Less};
    match (facts.local_timeline.cmp(&facts.leader_timeline), &facts.leader_history) {
        (Greater, _) => DivergenceResult::Diverged,
        // PostgreSQL will go on to the newest timeline that it knows to come from here, and stream from nobody behind that.
        _ if facts.newest_timeline > facts.leader_timeline => DivergenceResult::Diverged,
        // By their numbers alone two may look like one, and nobody knows where ours was left.
        (Equal | Less, None) if facts.leader_timeline != Timeline::FIRST => DivergenceResult::Undetermined {
            reason: no_history(facts.leader_timeline),
            meanwhile: Meanwhile::DoNotFollow,
        },
        (Equal, _) | (_, None) => DivergenceResult::NotDiverged,
        (Less, Some(history)) => by_fork(facts, history),
    }
}

/// PostgreSQL needs that file there as much as we do: no standby gets to the timeline without it.
fn no_history(timeline: Timeline) -> String {
    let file = format!("{:08X}.history", timeline.number());
    format!("the leader does not show the history of its timeline {timeline}: is {file} in its pg_wal?")
}

fn by_fork(facts: &Comparison, history: &[(Timeline, Lsn)]) -> DivergenceResult {
    let fork = history
        .iter()
        .take_while(|(parent, _)| *parent <= facts.local_timeline)
        .find(|(parent, _)| *parent == facts.local_timeline);
    let Some((_, fork)) = fork else {
        return DivergenceResult::Diverged;
    };
    let diverged = if facts.in_recovery {
        facts.local_lsn > *fork
    } else {
        facts.local_lsn >= *fork || facts.shutdown_checkpoint_end != Some(*fork)
    };
    if diverged { DivergenceResult::Diverged } else { DivergenceResult::NotDiverged }
}
