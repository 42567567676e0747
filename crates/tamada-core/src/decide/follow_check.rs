//! May our data be pointed at the leader? PostgreSQL refuses what does not fit, but not well enough.
//!
//! 1. a crashes with WAL up to 900. c is promoted from 500, and makes its commits wait for a.
//! 2. a is back as c's standby. c sends the rest of the segment in which it left a's timeline, which is nothing. Before a sees
//!    that it cannot follow, it confirms what it has: 900.
//! 3. c acknowledges its commits up to 900, and nobody else has them. (Tried with PostgreSQL 15, which does so every 5 s.)
//!
//! Therefore data that has left the leader's history is not pointed at it.
//!
//! Where the leader and we were on two timelines of one number (see [`crate::divergence`]), PostgreSQL sees only the number,
//! streams, and mixes them.
//!
//! 1. a is promoted to timeline 2, writes, and is stopped; its last WAL reached nobody.
//! 2. b was behind, though not too far. It is promoted from an earlier place, and its timeline is a 2 as well.
//! 3. a comes back, finds itself on the leader's timeline, and starts as its standby.
//!
//! Therefore we look before data that has left the first timeline, or has received WAL of another, is pointed at a
//! leader, allowed to rewind or not.
//!
//! 1. a is promoted to timeline 2 and dies; b stood still, and is still to hear of that. c leads, on a timeline 2 as well.
//! 2. b wakes. We look: it is on timeline 1, and fits. Then what a had sent arrives.
//! 3. b is pointed at c, and mixes the two timelines 2.
//!
//! Therefore it is first pointed at nobody; then we look; then it is pointed at the leader. Nor does it stay with the
//! former upstream if the leader cannot be asked: that one may be given the leader's data at any time.
//!
//! 1. b is on a timeline 6 of its own; a leads on 5. b is pointed at a, which PostgreSQL refuses, and waits for a rewind.
//! 2. a's PostgreSQL dies, and is promoted again, to a timeline 6. b's asks once more, streams, and mixes the two.
//!
//! Therefore who left the leader's history for a timeline that the leader has not come to is not pointed at it either.
//!
//! 1. b follows a to timeline 2, and its agent dies. c leads on another 2, and a is rewound to that.
//! 2. c dies, and a is elected. b's agent is back, and finds b pointed at a.
//! 3. a is promoted. b asks once more, streams, and mixes the two timelines 2. (Found by the simulator, seed 7080227555.)
//!
//! Therefore who is pointed at the leader, and on another timeline, looks as well, and is parted from it if need be.

use tamada_model::{
    Cluster, ConfiguredUpstream, Control, Divergence, Live, Member, MemberName, ReadError, RecoveryMatch, Role,
    Timeline, Upstream,
};

use crate::agent_state::{Rewind, StateUpdate};
use crate::decision::{CompareWith, Fact, Note, Reason};
use crate::divergence::{DivergenceResult, Meanwhile, classify_in_cluster};
use crate::upstream;
use crate::view::View;

use super::rewind::{self, is_on_other_timeline};

pub enum FollowPermission {
    Allowed,
    Ask(Fact),
    /// Until more is known.
    NotYet(Reason),
    /// As long as we have this data.
    Never(Reason),
}

/// Whom a standby follows until it is pointed at the leader.
pub enum FormerUpstream {
    Configured,
    /// No more, but WAL may still arrive from there.
    StillStreaming,
    Gone,
}

/// What only a restart can change stands still meanwhile.
pub fn former_upstream(
    view: &View<'_>,
    cluster: &Cluster,
    upstream: &Upstream,
    found: RecoveryMatch,
) -> FormerUpstream {
    let receives = view.live().and_then(|live| live.standby()).is_some_and(|standby| standby.receiver.is_some());
    match found {
        _ if UpstreamCheck::at(view, cluster, upstream).is_none() => FormerUpstream::Gone,
        RecoveryMatch::Reload(ConfiguredUpstream::Another) => FormerUpstream::Configured,
        RecoveryMatch::Reload(ConfiguredUpstream::None) if receives => FormerUpstream::StillStreaming,
        RecoveryMatch::Same
        | RecoveryMatch::Reload(ConfiguredUpstream::None | ConfiguredUpstream::Wanted)
        | RecoveryMatch::Restart => FormerUpstream::Gone,
    }
}

pub fn may_follow(view: &View<'_>, cluster: &Cluster, upstream: &Upstream) -> FollowPermission {
    let Some(check) = UpstreamCheck::at(view, cluster, upstream) else {
        return FollowPermission::Allowed;
    };
    match (check.found, may_have_timeline_collision(view) || may_have_diverged(view, cluster, upstream)) {
        (None, false) => FollowPermission::Allowed,
        (None, true) => FollowPermission::Ask(check.question),
        (Some(found), true) => check.permission(view, found),
        // 1. a has won, and PostgreSQL is about to be a primary. The host sleeps; d leads.
        // 2. a wakes, and looks: a standby on the first timeline. Then PostgreSQL is a primary, and answers no standby's
        //    question.
        // 3. a restarts it as d's standby, with a timeline 2 of its own.
        (Some(found @ Divergence::ReadError(ReadError::Local(_))), false) if view.is_running() => {
            check.permission(view, found)
        }
        // What we know of our timeline may be older than the look.
        (Some(found), false) => match check.permission(view, found) {
            FollowPermission::Never(reason) => FollowPermission::Never(reason),
            FollowPermission::Allowed | FollowPermission::Ask(_) | FollowPermission::NotYet(_) => {
                FollowPermission::Allowed
            }
        },
    }
}

/// What a look that was made for another reason says; nobody is asked, unless we are on another timeline than the leader.
pub fn may_keep_following(view: &View<'_>, cluster: &Cluster, upstream: &Upstream) -> FollowPermission {
    let differs = matches!(upstream, Upstream::Member(_)) && is_on_other_timeline(view, cluster);
    match UpstreamCheck::at(view, cluster, upstream) {
        Some(UpstreamCheck { found: None, question, .. }) if differs => FollowPermission::Ask(question),
        Some(check) => check.found.map_or(FollowPermission::Allowed, |found| check.permission(view, found)),
        None => FollowPermission::Allowed,
    }
}

/// As far as this pass has looked, we left the leader's history for a timeline that it has not come to, or may mix ours
/// with its own once it is promoted.
pub fn reason_to_detach(view: &View<'_>, cluster: &Cluster, upstream: &Upstream) -> Option<Reason> {
    let check = UpstreamCheck::at(view, cluster, upstream)?;
    match (check.found?, check.permission(view, check.found?)) {
        (Divergence::Compared(_), FollowPermission::NotYet(reason)) => Some(reason),
        (Divergence::Compared(_) | Divergence::ReadError(_), _) => None,
    }
}

/// Our data beside that of whom we would follow, as far as this pass has asked.
struct UpstreamCheck<'v> {
    name: MemberName,
    found: Option<&'v Divergence>,
    question: Fact,
    /// A member chosen by tag `replicatefrom`, which follows the leader in its turn.
    cascades: bool,
}

impl<'v> UpstreamCheck<'v> {
    /// `None`: an archive cannot be asked.
    fn at(view: &'v View<'_>, cluster: &Cluster, upstream: &Upstream) -> Option<Self> {
        let (name, cascades) = match upstream {
            Upstream::None => return None,
            Upstream::Member(member) => (member.name.clone(), cluster.leader_name() != Some(&member.name)),
            Upstream::Remote(source) => (source.host.as_ref().map(|_| source.name())?, false),
        };
        let target = if cascades { CompareWith::CascadeUpstream } else { CompareWith::Leader };
        let question = Fact::Divergence(target, upstream.clone());
        Some(Self { name, found: view.divergence(target), question, cascades })
    }

    fn permission(&self, view: &View<'_>, found: &Divergence) -> FollowPermission {
        let leader = &self.name;
        let will_be_promoted = !self.cascades && view.settings.standby_cluster.is_none();
        let not_yet = |reason| FollowPermission::NotYet(Reason::NotYetFollowing { leader: leader.clone(), reason });
        match found {
            Divergence::ReadError(unread) => not_yet(unread.to_string()),
            Divergence::Compared(facts) => match classify_in_cluster(view, facts) {
                DivergenceResult::Diverged if facts.newest_timeline > facts.leader_timeline => {
                    FollowPermission::NotYet(Reason::TimelineAheadOfLeader {
                        leader: leader.clone(),
                        timeline: facts.newest_timeline,
                    })
                }
                DivergenceResult::NotDiverged => FollowPermission::Allowed,
                DivergenceResult::Diverged => {
                    FollowPermission::NotYet(Reason::AheadOfLeadersFork { leader: leader.clone() })
                }
                DivergenceResult::Undetermined { reason, meanwhile: Meanwhile::Follow }
                    if will_be_promoted && facts.ahead_of_leader =>
                {
                    not_yet(reason)
                }
                DivergenceResult::Undetermined { meanwhile: Meanwhile::Follow, .. } => FollowPermission::Allowed,
                // It may be the one that is wrong.
                _ if self.cascades => not_yet("it has not come the way that we have".to_owned()),
                DivergenceResult::Undetermined { reason, meanwhile: Meanwhile::DoNotFollow } => not_yet(reason),
                DivergenceResult::DivergedWithCollision(timeline) | DivergenceResult::BeyondRewind(timeline) => {
                    FollowPermission::Never(Reason::TimelineIdCollision { leader: leader.clone(), timeline })
                }
            },
        }
    }
}

pub enum Target {
    Ask(Fact),
    Is(Upstream),
}

/// Whom to follow: who was chosen by tag `replicatefrom`, if we follow it already, or have found it to fit; else the leader.
///
/// 1. c follows a, which leads, because b was away. b is back; c cannot reach it, or one of the two has left the history.
/// 2. c is pointed at b, or at nobody for as long as it cannot tell, and gets nothing.
///
/// Therefore it looks at b before it lets go of a.
pub fn target(view: &View<'_>, cluster: &Cluster) -> Target {
    let wanted = upstream::wanted(view, cluster);
    let Some(check) = UpstreamCheck::at(view, cluster, &wanted).filter(|check| check.cascades) else {
        return Target::Is(wanted);
    };
    let asked = view.observed.gathered.recovery_match.as_ref().filter(|(asked, _)| *asked == wanted);
    let streams = cluster.member(&check.name).is_some_and(Member::is_streaming);
    let is_usable = match (check.found, asked) {
        // It has less than we, and gets no more.
        (Some(Divergence::Compared(facts)), _) if facts.ahead_of_leader && !streams => false,
        (Some(found), _) => matches!(check.permission(view, found), FollowPermission::Allowed),
        (None, None) if view.is_running() => return Target::Ask(Fact::RecoveryMatch(wanted)),
        (None, Some((_, RecoveryMatch::Same))) if view.live().is_none_or(Live::is_streaming) => true,
        (None, _) => return Target::Ask(check.question),
    };
    let leader = || upstream::leader(view, cluster).map_or(Upstream::None, Upstream::Member);
    Target::Is(if is_usable { wanted } else { leader() })
}

/// Whoever leads was promoted, or may be any moment, and our data may go on where it left.
fn may_have_diverged(view: &View<'_>, cluster: &Cluster, upstream: &Upstream) -> bool {
    let leader = cluster.leader_member().filter(|_| matches!(upstream, Upstream::Member(_)));
    let on_first_timeline =
        |leader: &Member| leader.role == Some(Role::Primary) && leader.timeline == Some(Timeline::FIRST);
    let was_rewound = view.state.rewind == Rewind::Done;
    view.settings.standby_cluster.is_none() && !was_rewound && leader.is_some_and(|leader| !on_first_timeline(leader))
}

/// The first timeline of a cluster began with it: there is one only. WAL of another may have been received, though, and
/// not replayed.
pub fn may_have_timeline_collision(view: &View<'_>) -> bool {
    let Some(present) = view.present() else { return true };
    let recorded = present.control.as_ref().and_then(Control::timeline);
    [view.timeline().or(recorded), present.newest_timeline] != [Some(Timeline::FIRST); 2]
}

/// What goes with staying as it is, without the leader, until the operator has it copied. Nothing is open then: there will
/// be another look whenever it would be pointed at a leader. A rewind that has just ended well, and changed nothing, is
/// not begun again: pg_rewind does not see what we see.
pub fn detached_findings(view: &View<'_>) -> (Vec<StateUpdate>, Vec<Note>) {
    let settled = match view.state.rewind {
        Rewind::Failed => Vec::new(),
        Rewind::Done => vec![StateUpdate::Rewind(Rewind::Failed)],
        Rewind::Unchecked | Rewind::CheckNeeded | Rewind::Needed | Rewind::NotNeeded | Rewind::Impossible => {
            vec![StateUpdate::Rewind(Rewind::Impossible)]
        }
    };
    (settled, leader_comparison_notes(view))
}

fn leader_comparison_notes(view: &View<'_>) -> Vec<Note> {
    match view.divergence(CompareWith::Leader) {
        Some(Divergence::Compared(facts)) => rewind::comparison_notes(facts).into(),
        Some(Divergence::ReadError(_)) | None => Vec::new(),
    }
}
