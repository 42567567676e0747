//! Does our data still fit the leader's history, and what is done if not (ha-loop.md 23.3-23.8)?

use tamada_model::{
    Cluster, Comparison, Divergence, Job, Member, MemberName, ReadError, RemoteMember, Role, StaleHistoryFile,
    Timeline, TimelineFingerprint, Upstream, UpstreamMember,
};

use crate::agent_state::{Rewind, StateUpdate};
use crate::decision::{CompareWith, Decision, Fact, Note, Reason, Step};
use crate::divergence::{
    DivergenceResult, classify, classify_in_cluster, leader_fingerprint, shares_last_promotion, timelines_collide,
};
use crate::plant::{Plant, is_planted};
use crate::upstream;
use crate::view::View;

use super::down::{rewind_allowed, start_before_rewind};
use super::follow_check::may_have_timeline_collision;

/// What is known about our data having left the leader's history.
pub enum DivergenceCheck {
    None,
    /// Found to fit.
    NotDiverged([Note; 2]),
    /// Cannot be told now, and why.
    Inconclusive(String),
    /// To be asked, or acted on.
    Decided(Step),
}

/// On another timeline than the leader, an earlier or a later one, and not about to get to it.
pub fn is_on_other_timeline(view: &View<'_>, cluster: &Cluster) -> bool {
    match view.settings.standby_cluster.as_ref().filter(|_| view.has_lock()) {
        Some(source) if source.host.is_some() => is_not_streaming(view),
        Some(_) => timeline_differs(view, view.present().and_then(|present| present.newest_timeline), None),
        None => {
            // Under the same number whoever leads may have another history: it was given that, or has begun it.
            let leaders = cluster.leader_member().and_then(|leader| leader.timeline);
            let forked_elsewhere =
                view.timeline() == cluster.timeline() && shares_last_promotion(view, cluster) == Some(false);
            timeline_differs(view, leaders, leader_fingerprint(cluster))
                || forked_elsewhere && !is_receiving(view, leaders)
        }
    }
}

/// 1. A standby cluster was promoted, and is demoted again. Its leader is lost, and comes back on the timeline 2 of then.
/// 2. Its source is still on 1, and PostgreSQL does not stream. Nobody looks why.
/// 3. The source is promoted to a timeline 2 of its own. PostgreSQL asks again, streams, and mixes the two.
///
/// Therefore the leader of a standby cluster, whom nobody tells how its source is, looks whenever it does not stream. (Of an
/// archive there is only the newest history file.)
fn is_not_streaming(view: &View<'_>) -> bool {
    view.live().is_some_and(|live| !live.is_streaming()) && !is_planted(Plant::SourceUnasked)
}

pub fn timeline_differs(view: &View<'_>, leaders: Option<Timeline>, origin: Option<TimelineFingerprint>) -> bool {
    let differs = view.timeline().zip(leaders).is_some_and(|(mine, leaders)| mine != leaders);
    let collides = timelines_collide(view.fingerprint(), origin);
    (differs || collides) && !is_receiving(view, leaders)
}

/// The receiver streams on the leader's timeline: PostgreSQL itself has found that our data fits.
fn is_receiving(view: &View<'_>, leaders: Option<Timeline>) -> bool {
    let receiver = view.live().and_then(|live| live.standby()).and_then(|standby| standby.receiver.as_ref());
    receiver.is_some_and(|receiver| receiver.status == "streaming" && receiver.timeline == leaders)
}

/// Whether our data may have left the leader's history, and what is done about it (23.3).
pub fn check_divergence(view: &View<'_>, cluster: &Cluster) -> DivergenceCheck {
    if is_planted(Plant::RewindSkipped) {
        return DivergenceCheck::None;
    }
    match view.state.rewind {
        Rewind::Unchecked | Rewind::NotNeeded | Rewind::CheckNeeded | Rewind::Impossible if skips_check(view) => {
            DivergenceCheck::None
        }
        Rewind::Unchecked | Rewind::NotNeeded | Rewind::CheckNeeded | Rewind::Impossible => {
            compare_with_leader(view, cluster)
        }
        Rewind::Done => DivergenceCheck::None,
        Rewind::Failed => no_longer_diverged(view).unwrap_or_else(|| {
            removal_after_failure(view, cluster).map_or(DivergenceCheck::None, DivergenceCheck::Decided)
        }),
        Rewind::Needed => no_longer_diverged(view).unwrap_or_else(|| match remedy_for_divergence(view, cluster) {
            Remedy::Now(step) => DivergenceCheck::Decided(step),
            Remedy::NotYet(reason) => DivergenceCheck::Inconclusive(reason),
            Remedy::None => reference_server(view, cluster).map_or(DivergenceCheck::None, |leader| {
                DivergenceCheck::Inconclusive(diverged_message(view, &leader.name))
            }),
        }),
    }
}

/// Where we would do nothing about it, the look before it is pointed at the leader is enough. With tag `nostream` there is no such
/// look, and it would wait for WAL that never comes: then we ask, as far as the leader lets us. (Found by the simulator, seed
/// 178120917264911.)
fn skips_check(view: &View<'_>) -> bool {
    let is_unreadable = matches!(view.divergence(CompareWith::Leader), Some(Divergence::ReadError(_)));
    !rewind_allowed(view) && (!view.me.tags.nostream() || is_unreadable)
}

/// The leader of which it was found is followed by one that we fit. A rewind would find nothing to do.
fn no_longer_diverged(view: &View<'_>) -> Option<DivergenceCheck> {
    match view.divergence(CompareWith::Leader) {
        Some(Divergence::Compared(facts)) if has_not_diverged(view) => {
            Some(DivergenceCheck::NotDiverged(comparison_notes(facts)))
        }
        Some(Divergence::Compared(_) | Divergence::ReadError(_)) | None => None,
    }
}

/// As far as this pass has looked: our data fits, whatever was found about it beside another leader.
pub fn has_not_diverged(view: &View<'_>) -> bool {
    match view.divergence(CompareWith::Leader) {
        Some(Divergence::Compared(facts)) => classify_in_cluster(view, facts) == DivergenceResult::NotDiverged,
        Some(Divergence::ReadError(_)) | None => false,
    }
}

/// As far as this pass has looked, a history file keeps us from the leader's timeline.
pub fn stale_history_file(view: &View<'_>) -> Option<StaleHistoryFile> {
    match view.divergence(CompareWith::Leader) {
        Some(Divergence::Compared(facts)) => facts.stale_history_file,
        Some(Divergence::ReadError(_)) | None => None,
    }
}

/// A server by whose history ours is judged, or from which it is rewound.
struct Server {
    name: MemberName,
    at: Upstream,
}

impl From<UpstreamMember> for Server {
    fn from(member: UpstreamMember) -> Self {
        Self { name: member.name.clone(), at: Upstream::Member(member) }
    }
}

/// 23.4: the leader, if it is another member with an address that calls itself primary. In a standby cluster it does not;
/// whoever leads that is judged by its source.
fn reference_server(view: &View<'_>, cluster: &Cluster) -> Option<Server> {
    if let Some(source) = upstream::source(view, cluster) {
        return remote(source);
    }
    let is_primary = cluster.leader_member().and_then(|leader| leader.role) == Some(Role::Primary);
    let leads = is_primary || view.settings.standby_cluster.is_some();
    upstream::leader(view, cluster).filter(|_| leads).map(Server::from)
}

/// 29.6: in a standby cluster its source, for everybody: only a primary can be rewound from.
fn rewind_source(view: &View<'_>, cluster: &Cluster) -> Option<Server> {
    match &view.settings.standby_cluster {
        Some(source) => remote(source),
        None => reference_server(view, cluster),
    }
}

/// 1. A standby cluster is promoted; b follows a to timeline 2. It is demoted again, while its source is still on 1.
/// 2. a is rewound to the source's history. b is on timeline 2, and a, a standby on 1, tells it nothing about that.
///
/// Therefore a replica of a standby cluster that finds itself elsewhere than its leader is compared with the source, too,
/// from which it would be rewound.
fn compares_with_source(view: &View<'_>) -> bool {
    let has_leader = view.cluster().is_some_and(|cluster| !cluster.is_unlocked()) && !view.has_lock();
    view.settings.standby_cluster.as_ref().is_some_and(|source| has_leader && source.host.is_some())
}

fn remote(source: &RemoteMember) -> Option<Server> {
    source.host.as_ref().map(|_| Server { name: source.name(), at: Upstream::Remote(source.clone().into()) })
}

fn compare_with_leader(view: &View<'_>, cluster: &Cluster) -> DivergenceCheck {
    let Some(leader) = reference_server(view, cluster) else {
        let reason = match upstream::source(view, cluster) {
            Some(_) => "an archive cannot be asked",
            None => "no leader that calls itself primary",
        };
        return DivergenceCheck::Inconclusive(reason.into());
    };
    match view.divergence(CompareWith::Leader) {
        None => DivergenceCheck::Decided(Step::gather(Fact::Divergence(CompareWith::Leader, leader.at))),
        Some(Divergence::ReadError(unread)) => DivergenceCheck::Inconclusive(unread.to_string()),
        Some(Divergence::Compared(facts)) => {
            let notes = comparison_notes(facts);
            match classify_in_cluster(view, facts) {
                DivergenceResult::NotDiverged => DivergenceCheck::NotDiverged(notes),
                DivergenceResult::Undetermined { reason, .. } if !compares_with_source(view) => {
                    DivergenceCheck::Inconclusive(reason)
                }
                DivergenceResult::Undetermined { .. }
                | DivergenceResult::Diverged
                | DivergenceResult::DivergedWithCollision(_)
                | DivergenceResult::BeyondRewind(_) => match remedy_for_divergence(view, cluster) {
                    Remedy::Now(step) => DivergenceCheck::Decided(with_findings(
                        step,
                        vec![StateUpdate::Rewind(Rewind::Needed)],
                        notes.into(),
                    )),
                    Remedy::NotYet(reason) => DivergenceCheck::Inconclusive(reason),
                    Remedy::None => DivergenceCheck::Inconclusive(diverged_message(view, &leader.name)),
                },
            }
        }
    }
}

fn diverged_message(view: &View<'_>, leader: &MemberName) -> String {
    match view.settings.pause {
        true => format!("{leader} has gone another way"),
        false => format!("{leader} has gone another way; if this stays, reinitialize this member"),
    }
}

pub fn comparison_notes(facts: &Comparison) -> [Note; 2] {
    [
        Note::info(format!("Local timeline={} lsn={}", facts.local_timeline, facts.local_lsn)),
        Note::info(format!("primary_timeline={}", facts.leader_timeline)),
    ]
}

/// What is done with data that left the leader's history.
pub enum Remedy {
    Now(Step),
    /// Before it is known where the leader is, or where we are.
    NotYet(String),
    /// Nobody is there to rewind from, or the operator did not allow what would help.
    None,
}

impl From<Option<Step>> for Remedy {
    fn from(step: Option<Step>) -> Self {
        step.map_or(Remedy::None, Remedy::Now)
    }
}

/// The data left the leader's history: rewind if that can be done, else copy anew if the operator allows it.
pub fn remedy_for_divergence(view: &View<'_>, cluster: &Cluster) -> Remedy {
    let (Some(reference), Some(source)) = (reference_server(view, cluster), rewind_source(view, cluster)) else {
        return Remedy::None;
    };
    if view.settings.pause && cluster.is_unlocked() {
        return Remedy::None;
    }
    if !view.postgres().can_rewind && !view.has_unfinished_rewind() {
        return reinitialize_if_allowed(view, cluster).into();
    }
    // Of a server outside of the cluster nothing is known.
    let record = cluster.leader_member().filter(|_| view.settings.standby_cluster.is_none());
    let modern = record.and_then(Member::agent_version).is_some_and(|version| version.at_least(&[1, 5, 7]));
    if modern && record.is_some_and(|record| record.checkpoint_after_promote.is_some()) {
        let note = Note::info(format!("Waiting for checkpoint on {} before rewind", source.name));
        return Remedy::Now(
            Decision::stay(Reason::WaitingForLeadersCheckpoint { leader: source.name }).note(note).into(),
        );
    }
    match rewindable(view) {
        Rewindable::NeedsComparison(CompareWith::Source) => {
            Remedy::Now(Step::gather(Fact::Divergence(CompareWith::Source, source.at)))
        }
        Rewindable::NeedsComparison(beside) => Remedy::Now(Step::gather(Fact::Divergence(beside, reference.at))),
        Rewindable::NotYet(reason) => Remedy::NotYet(reason),
        // Once it has replayed what it had received of another timeline, pg_rewind may see that. Nothing that was found is
        // forgotten meanwhile.
        Rewindable::No => {
            let useless = |step| with_findings(step, vec![StateUpdate::Rewind(Rewind::Impossible)], Vec::new());
            let start = start_before_rewind(view).filter(|_| !view.settings.pause).map(useless);
            start.or_else(|| reinitialize_if_allowed(view, cluster)).into()
        }
        Rewindable::Yes(timeline) => Remedy::Now(start_before_rewind(view).unwrap_or_else(|| {
            let job = Job::Rewind { from: source.at, timeline, from_agent_can_be_trusted: modern };
            Decision::run(job, Reason::Diverged { from: source.name }).into()
        })),
    }
}

enum Rewindable {
    NeedsComparison(CompareWith),
    NotYet(String),
    /// From a source that is on this timeline.
    Yes(Option<Timeline>),
    /// pg_rewind would do nothing, and call that a success.
    No,
}

/// Asked before each rewind: the leader for which it was found necessary may have been followed by another.
///
/// 1. b's data has left a's history; a is restarted, or cut off for a moment, and cannot be asked.
/// 2. b begins its rewind. When it runs, a is there, by now on a timeline that b has a twin of.
/// 3. pg_rewind sees one number, and leaves as it was what b has of the twin.
///
/// Therefore nothing is rewound that was not compared. What runs meanwhile stays up, what does not is started, both
/// without the leader if they might mix: where we are is known then, too. Nor is anything rewound if the source is
/// promoted after that, while our PostgreSQL stops (seed 18692397754955). Only half a rewind cannot be started; it goes
/// on, because the job itself sees to it that the source came the same way.
fn rewindable(view: &View<'_>) -> Rewindable {
    let with_source = compares_with_source(view);
    let target = if with_source { CompareWith::Source } else { CompareWith::Leader };
    match view.divergence(target) {
        None => Rewindable::NeedsComparison(target),
        Some(Divergence::ReadError(ReadError::Local(_))) if view.has_unfinished_rewind() => Rewindable::Yes(None),
        Some(Divergence::ReadError(unread @ (ReadError::Leader(_) | ReadError::Local(_)))) => {
            Rewindable::NotYet(unread.to_string())
        }
        Some(Divergence::Compared(facts)) => {
            match if with_source { classify(facts) } else { classify_in_cluster(view, facts) } {
                DivergenceResult::NotDiverged if with_source && !view.has_unfinished_rewind() => {
                    Rewindable::NotYet("the leader has not come as far as we have".into())
                }
                DivergenceResult::BeyondRewind(_) => Rewindable::No,
                DivergenceResult::Undetermined { reason, .. } => Rewindable::NotYet(reason),
                DivergenceResult::NotDiverged
                | DivergenceResult::Diverged
                | DivergenceResult::DivergedWithCollision(_) => Rewindable::Yes(Some(facts.leader_timeline)),
            }
        }
    }
}

/// Whether the rewind that has just ended well has changed anything.
pub enum RewindOutcome {
    /// Or nobody can tell.
    Effective,
    Ineffective,
    Ask(Fact),
}

/// pg_rewind looks at the last checkpoint's timeline, and may see one where there are two: of one number, or because our
/// last checkpoint was before the fork. Where the leader has no word in it, the source has.
pub fn rewind_outcome(view: &View<'_>, cluster: &Cluster) -> RewindOutcome {
    let leader = reference_server(view, cluster).filter(|_| view.state.rewind == Rewind::Done);
    let facts = match (view.divergence(CompareWith::Leader), leader) {
        (None, Some(leader)) if may_have_timeline_collision(view) => {
            return RewindOutcome::Ask(Fact::Divergence(CompareWith::Leader, leader.at));
        }
        (Some(Divergence::Compared(facts)), Some(_)) => facts,
        (Some(Divergence::Compared(_) | Divergence::ReadError(_)), _) | (None, _) => return RewindOutcome::Effective,
    };
    let of_leader = classify_in_cluster(view, facts);
    let open = matches!(of_leader, DivergenceResult::Undetermined { .. }) && compares_with_source(view);
    let result = match (view.divergence(CompareWith::Source), rewind_source(view, cluster).filter(|_| open)) {
        (None, Some(source)) => return RewindOutcome::Ask(Fact::Divergence(CompareWith::Source, source.at)),
        (Some(Divergence::Compared(facts)), Some(_)) => classify(facts),
        (Some(Divergence::ReadError(_)), Some(_)) | (_, None) => of_leader,
    };
    match result {
        DivergenceResult::Diverged | DivergenceResult::DivergedWithCollision(_) | DivergenceResult::BeyondRewind(_) => {
            RewindOutcome::Ineffective
        }
        DivergenceResult::NotDiverged | DivergenceResult::Undetermined { .. } => RewindOutcome::Effective,
    }
}

/// As far as this pass has looked.
pub fn is_beyond_rewind(view: &View<'_>) -> bool {
    match rewindable(view) {
        Rewindable::No => true,
        Rewindable::NeedsComparison(_) | Rewindable::NotYet(_) | Rewindable::Yes(_) => false,
    }
}

/// 23.3: a standby cluster may have nothing else.
fn reinitialize_if_allowed(view: &View<'_>, cluster: &Cluster) -> Option<Step> {
    let allowed = view.settings.remove_data_directory_on_diverged_timelines && view.settings.standby_cluster.is_none();
    reinitialize(view, cluster).filter(|_| allowed)
}

fn reinitialize(view: &View<'_>, cluster: &Cluster) -> Option<Step> {
    let source = upstream::clone_source(view, cluster).filter(|_| !view.has_lock())?;
    let job = Job::Reinitialize { source, then_follow: upstream::wanted(view, cluster), only_basebackup: false };
    Some(Decision::run(job, Reason::DivergedBeyondRewind).update(StateUpdate::Rewind(Rewind::Unchecked)).into())
}

/// 23.8: a rewind failed although the leader was fine. With the operator's leave the data is removed and copied anew.
pub fn removal_after_failure(view: &View<'_>, cluster: &Cluster) -> Option<Step> {
    let allowed = view.settings.remove_data_directory_on_rewind_failure
        || view.settings.remove_data_directory_on_diverged_timelines;
    reference_server(view, cluster).filter(|_| allowed)?;
    let option = match view.settings.remove_data_directory_on_rewind_failure {
        true => "remove_data_directory_on_rewind_failure",
        false => "remove_data_directory_on_diverged_timelines",
    };
    match reinitialize(view, cluster)? {
        Step::Gather(facts) => Some(Step::Gather(facts)),
        Step::Decided(decision) => Some(decision.note(Note::warning(format!("{option} is set. removing..."))).into()),
    }
}

/// Adds what was found out to what is done next; first, because a new upstream raises the doubt again.
pub fn with_findings(step: Step, marks: Vec<StateUpdate>, notes: Vec<Note>) -> Step {
    match step {
        Step::Gather(facts) => Step::Gather(facts),
        Step::Decided(mut decision) => {
            decision.updates.splice(0..0, marks);
            decision.notes(notes).into()
        }
    }
}
