//! Decides whether a standby may be configured to follow an upstream. PostgreSQL's own checks are not enough.
//!
//! **Diverged data never follows the leader.** Suppose a crashes with WAL up to 900, and c is promoted at 500 with a as
//! its synchronous standby. c lets a stream until the end of the segment that holds the fork, and a reports 900 as
//! flushed before it notices the divergence. c then acknowledges commits up to 900 that no standby has. PostgreSQL 15
//! repeats this every 5 s.
//!
//! **Data beyond the first timeline is compared before it follows a leader**, whether or not pg_rewind is allowed. Two
//! promotions can choose the same timeline ID (see [`crate::rules::divergence`]), and PostgreSQL would stream and mix the two
//! histories.
//!
//! **The standby is detached from its previous upstream before the comparison.** WAL of a colliding timeline could
//! still arrive from there afterwards. It also stays detached while the leader cannot be queried, because the previous
//! upstream may be rewound or reinitialized at any time.
//!
//! **A standby on a later timeline than the leader does not follow it.** PostgreSQL refuses at first, but retries, and
//! mixes the histories once the leader is promoted again to the same timeline ID.
//!
//! **A standby that already follows the leader is compared too if its timeline differs**, and is detached if necessary.
//! Its upstream may have been rewound to a colliding timeline and elected while the local agent was down.

use tamada_model::{
    Cluster, ConfiguredUpstream, Control, Divergence, Live, Member, MemberName, Probe, ReadError, RecoveryMatch, Role,
    Timeline, Upstream,
};

use crate::rules::upstream;
use crate::types::decision::{Fact, Note, Reason};
use crate::types::state::{Rewind, StateUpdate};
use crate::types::view::{CompareWith, View};

use super::rewind::is_on_other_timeline;
use super::{DivergenceResult, Meanwhile, classify_in_cluster, leader_fingerprint, rewind, timelines_collide};

pub enum FollowPermission {
    Allowed,
    Ask(Fact),
    /// Not now. The check is repeated, and a rewind or the leader's promotion may change the result.
    NotYet(Reason),
    /// A timeline ID collides with the leader's.
    Never(Reason),
}

pub enum FormerUpstream {
    Configured,
    /// It is no longer configured, but WAL may still arrive from it.
    StillStreaming,
    Gone,
}

/// If changing the upstream needs a restart, no WAL arrives during the change, so there is no need to detach first.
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
        // A running PostgreSQL that fails a standby's query may just have finished a promotion, for example after the
        // host was suspended. It must not be restarted as a standby with an unnoticed timeline of its own.
        (Some(found @ Divergence::ReadError(ReadError::Local(_))), false) if view.is_running() => {
            check.permission(view, found)
        }
        // No check was required, but this cycle made one. It may be newer than the known local timeline, so a collision
        // counts.
        (Some(found), false) => match check.permission(view, found) {
            FollowPermission::Never(reason) => FollowPermission::Never(reason),
            FollowPermission::Allowed | FollowPermission::Ask(_) | FollowPermission::NotYet(_) => {
                FollowPermission::Allowed
            }
        },
    }
}

/// For a standby that already follows `upstream`. Requests a divergence check only if the timelines differ.
pub fn may_keep_following(view: &View<'_>, cluster: &Cluster, upstream: &Upstream) -> FollowPermission {
    let differs = matches!(upstream, Upstream::Member(_))
        && (is_on_other_timeline(view, cluster) || starts_on_other_timeline(view, cluster));
    match UpstreamCheck::at(view, cluster, upstream) {
        Some(UpstreamCheck { found: None, question, .. }) if differs => FollowPermission::Ask(question),
        Some(check) => check.found.map_or(FollowPermission::Allowed, |found| check.permission(view, found)),
        None => FollowPermission::Allowed,
    }
}

/// A server that accepts no connections reports no timeline, so `pg_control` stands in once its recovery does not
/// advance. That file lags, so only the comparison can detach the server, which may need WAL to become consistent.
fn starts_on_other_timeline(view: &View<'_>, cluster: &Cluster) -> bool {
    let is_held_up = matches!(view.postgres().probe, Probe::Rejecting) && view.postgres().standstill.is_some();
    let recorded = view.present().and_then(|present| present.control.as_ref()?.timeline());
    let leaders = cluster.leader_member().and_then(|leader| leader.timeline);
    let differs = recorded.zip(leaders).is_some_and(|(mine, leaders)| mine != leaders);
    is_held_up && (differs || timelines_collide(view.fingerprint(), leader_fingerprint(cluster)))
}

/// This cycle's comparison shows that the data has diverged, or could mix with the leader's history once the leader is
/// promoted.
pub fn reason_to_detach(view: &View<'_>, cluster: &Cluster, upstream: &Upstream) -> Option<Reason> {
    let check = UpstreamCheck::at(view, cluster, upstream)?;
    match (check.found?, check.permission(view, check.found?)) {
        (Divergence::Compared(_), FollowPermission::NotYet(reason)) => Some(reason),
        (Divergence::Compared(_) | Divergence::ReadError(_), _) => None,
    }
}

/// The comparison of the local data with an upstream, if this cycle has made it.
struct UpstreamCheck<'v> {
    name: MemberName,
    found: Option<&'v Divergence>,
    question: Fact,
    /// The upstream is a replica, chosen by the `replicatefrom` tag.
    cascades: bool,
}

impl<'v> UpstreamCheck<'v> {
    /// `None` if there is no server to query: no upstream, or an archive.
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
                // The cascading upstream may be the one that has diverged.
                _ if self.cascades => not_yet("its timeline history differs from this member's".to_owned()),
                DivergenceResult::Undetermined { reason, meanwhile: Meanwhile::DoNotFollow } => not_yet(reason),
                DivergenceResult::BeyondRewind(_) if let Some(point) = super::passed_recovery_point(facts) => {
                    FollowPermission::Never(Reason::PastLeadersRecovery { leader: leader.clone(), point })
                }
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

/// Chooses the upstream: the `replicatefrom` member if PostgreSQL already follows it or their histories match, and
/// otherwise the leader. The comparison comes before leaving the leader, or an unreachable or diverged `replicatefrom`
/// member would leave this one without WAL.
pub fn target(view: &View<'_>, cluster: &Cluster) -> Target {
    let wanted = upstream::wanted(view, cluster);
    let Some(check) = UpstreamCheck::at(view, cluster, &wanted).filter(|check| check.cascades) else {
        return Target::Is(wanted);
    };
    let asked = view.observed.gathered.recovery_match.as_ref().filter(|(asked, _)| *asked == wanted);
    let streams = cluster.member(&check.name).is_some_and(Member::is_streaming);
    let is_usable = match (check.found, asked) {
        // The upstream is behind this member and is not receiving WAL.
        (Some(Divergence::Compared(facts)), _) if facts.ahead_of_leader && !streams => false,
        (Some(found), _) => matches!(check.permission(view, found), FollowPermission::Allowed),
        (None, None) if view.is_running() => return Target::Ask(Fact::RecoveryMatch(wanted)),
        (None, Some((_, RecoveryMatch::Same))) if view.live().is_none_or(Live::is_streaming) => true,
        (None, _) => return Target::Ask(check.question),
    };
    let leader = || upstream::leader(view, cluster).map_or(Upstream::None, Upstream::Member);
    Target::Is(if is_usable { wanted } else { leader() })
}

/// The leader has been promoted or is about to be, so the local WAL may extend past its fork point.
fn may_have_diverged(view: &View<'_>, cluster: &Cluster, upstream: &Upstream) -> bool {
    let leader = cluster.leader_member().filter(|_| matches!(upstream, Upstream::Member(_)));
    let on_first_timeline =
        |leader: &Member| leader.role == Some(Role::Primary) && leader.timeline == Some(Timeline::FIRST);
    let was_rewound = view.state.divergence.rewind == Rewind::Done;
    view.settings.standby_cluster.is_none() && !was_rewound && leader.is_some_and(|leader| !on_first_timeline(leader))
}

/// Timeline 1 is unique in a cluster. Any later one can collide, even if its WAL was only received and not replayed.
pub fn may_have_timeline_collision(view: &View<'_>) -> bool {
    let Some(present) = view.present() else { return true };
    let recorded = present.control.as_ref().and_then(Control::timeline);
    [view.timeline().or(recorded), present.newest_timeline] != [Some(Timeline::FIRST); 2]
}

/// Records that a standby stays without an upstream until it is reinitialized. No divergence check stays pending, since
/// one precedes every change of upstream. A rewind that reported success but left the divergence is recorded as failed,
/// because pg_rewind would miss it again.
pub fn detached_findings(view: &View<'_>) -> (Vec<StateUpdate>, Vec<Note>) {
    let settled = match view.state.divergence.rewind {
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
