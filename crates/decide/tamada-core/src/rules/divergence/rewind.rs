//! Checks whether the local data has diverged from the leader's history, and chooses the remedy: pg_rewind, or
//! reinitialization.

use tamada_model::{
    Cluster, Comparison, Control, ControlState, DataDirInfo, Divergence, Job, Member, MemberName, OldData, ReadError,
    RemoteMember, Role, StaleHistoryFile, Timeline, TimelineFingerprint, Upstream, UpstreamMember,
};

use crate::rules::{pitr, reclone, upstream};
use crate::types::decision::{Decision, Fact, Note, Reason, Step};
use crate::types::state::{Rewind, StateUpdate};
use crate::types::view::{CompareWith, View};

use super::follow_check::may_have_timeline_collision;
use super::{
    DISCARD, DivergenceResult, classify, classify_in_cluster, kept, leader_fingerprint, shares_last_promotion,
    timelines_collide,
};

/// The result of the divergence check.
pub enum DivergenceCheck {
    None,
    /// The data has not diverged; the notes log what was compared.
    NotDiverged([Note; 2]),
    /// The check cannot be completed now, for this reason.
    Inconclusive(String),
    /// A fact has to be gathered, or a remedy applied.
    Decided(Step),
}

/// The local timeline is earlier or later than the leader's, and PostgreSQL is not streaming the leader's.
pub fn is_on_other_timeline(view: &View<'_>, cluster: &Cluster) -> bool {
    match view.settings.standby_cluster.as_ref().filter(|_| view.has_lock()) {
        Some(source) if source.host.is_some() => is_not_streaming(view),
        Some(_) => timeline_differs(view, view.present().and_then(|present| present.newest_timeline), None),
        None => {
            // The same timeline ID can stand for another history, after a rewind or a second promotion.
            let leaders = cluster.leader_member().and_then(|leader| leader.timeline);
            let forked_elsewhere =
                view.timeline() == cluster.timeline() && shares_last_promotion(view.wal(), cluster) == Some(false);
            timeline_differs(view, leaders, leader_fingerprint(cluster))
                || forked_elsewhere && !is_receiving(view, leaders)
        }
    }
}

/// A standby leader is compared with its source whenever it is not streaming, because the source's timeline is not in
/// the DCS. (For an archive, only the newest history file is known.)
///
/// Otherwise a standby leader left on timeline 2 by an earlier promotion would wait unnoticed while the source is on
/// timeline 1, and would mix two histories as soon as the source is promoted to its own timeline 2.
fn is_not_streaming(view: &View<'_>) -> bool {
    view.live().is_some_and(|live| !live.is_streaming())
}

pub fn timeline_differs(view: &View<'_>, leaders: Option<Timeline>, origin: Option<TimelineFingerprint>) -> bool {
    let differs = view.timeline().zip(leaders).is_some_and(|(mine, leaders)| mine != leaders);
    let collides = timelines_collide(view.fingerprint(), origin);
    (differs || collides) && !is_receiving(view, leaders)
}

/// The WAL receiver streams the leader's timeline, so PostgreSQL itself has accepted the history.
fn is_receiving(view: &View<'_>, leaders: Option<Timeline>) -> bool {
    let receiver = view.live().and_then(|live| live.standby()).and_then(|standby| standby.receiver.as_ref());
    receiver.is_some_and(|receiver| receiver.status == "streaming" && receiver.timeline == leaders)
}

/// Checks for divergence, and returns the remedy if one is needed.
pub fn check_divergence(view: &View<'_>, cluster: &Cluster) -> DivergenceCheck {
    match view.state.divergence.rewind {
        Rewind::Unchecked | Rewind::NotNeeded | Rewind::CheckNeeded | Rewind::Impossible if skips_check(view) => {
            DivergenceCheck::None
        }
        Rewind::Unchecked | Rewind::NotNeeded | Rewind::CheckNeeded | Rewind::Impossible => {
            compare_with_leader(view, cluster)
        }
        Rewind::Done => DivergenceCheck::None,
        Rewind::Failed => no_longer_diverged(view).unwrap_or_else(|| {
            let remedy = removal_after_failure(view, cluster).or_else(|| retry_after_failure(view, cluster));
            remedy.map_or(DivergenceCheck::None, DivergenceCheck::Decided)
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

/// If neither pg_rewind nor reinitialization is allowed, the check before following the leader is enough. A member
/// tagged `nostream` never makes that check and would wait for WAL forever, so it checks here, provided that the leader
/// can be queried.
fn skips_check(view: &View<'_>) -> bool {
    let is_unreadable = matches!(view.divergence(CompareWith::Leader), Some(Divergence::ReadError(_)));
    !rewind_allowed(view) && (!view.me.tags.nostream() || is_unreadable)
}

/// The data had diverged from an earlier leader but not from the current one, so no rewind is needed.
fn no_longer_diverged(view: &View<'_>) -> Option<DivergenceCheck> {
    match view.divergence(CompareWith::Leader) {
        Some(Divergence::Compared(facts)) if has_not_diverged(view) => {
            Some(DivergenceCheck::NotDiverged(comparison_notes(facts)))
        }
        Some(Divergence::Compared(_) | Divergence::ReadError(_)) | None => None,
    }
}

/// This cycle's comparison found no divergence from the current leader.
pub fn has_not_diverged(view: &View<'_>) -> bool {
    comparison_result(view) == Some(DivergenceResult::NotDiverged)
}

/// This cycle's comparison found a divergence that pg_rewind can repair.
pub fn has_diverged(view: &View<'_>) -> bool {
    matches!(comparison_result(view), Some(DivergenceResult::Diverged | DivergenceResult::DivergedWithCollision(_)))
}

fn comparison_result(view: &View<'_>) -> Option<DivergenceResult> {
    match view.divergence(CompareWith::Leader)? {
        Divergence::Compared(facts) => Some(classify_in_cluster(view, facts)),
        Divergence::ReadError(_) => None,
    }
}

/// This cycle's comparison found a stale history file that keeps PostgreSQL from the leader's timeline.
pub fn stale_history_file(view: &View<'_>) -> Option<StaleHistoryFile> {
    match view.divergence(CompareWith::Leader) {
        Some(Divergence::Compared(facts)) => facts.stale_history_file,
        Some(Divergence::ReadError(_)) | None => None,
    }
}

/// A server to compare with, or to rewind from.
struct Server {
    name: MemberName,
    at: Upstream,
}

impl From<UpstreamMember> for Server {
    fn from(member: UpstreamMember) -> Self {
        Self { name: member.name.clone(), at: Upstream::Member(member) }
    }
}

/// The leader, if it is another member, has an address and reports the primary role. The role is not required in a
/// standby cluster, and the standby leader itself is compared with its source.
fn reference_server(view: &View<'_>, cluster: &Cluster) -> Option<Server> {
    if let Some(source) = upstream::source(view, cluster) {
        return remote(source);
    }
    let is_primary = cluster.leader_member().and_then(|leader| leader.role) == Some(Role::Primary);
    let leads = is_primary || view.settings.standby_cluster.is_some();
    upstream::leader(view, cluster).filter(|_| leads).map(Server::from)
}

/// In a standby cluster every member rewinds from the source, because pg_rewind needs a primary.
fn rewind_source(view: &View<'_>, cluster: &Cluster) -> Option<Server> {
    match &view.settings.standby_cluster {
        Some(source) => remote(source),
        None => reference_server(view, cluster),
    }
}

/// A replica in a standby cluster is also compared with the source, from which it would be rewound. The standby leader
/// is not enough: after the cluster was promoted and demoted again, the leader may be back on the source's timeline 1,
/// which says nothing about a replica left on timeline 2.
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
            Some(_) => "a WAL archive cannot be compared with",
            None => "the leader does not report the primary role yet",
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
        true => format!("this member has diverged from {leader}"),
        false => format!("this member has diverged from {leader}; if this persists, {DISCARD}"),
    }
}

pub fn comparison_notes(facts: &Comparison) -> [Note; 2] {
    [
        Note::info(format!("Local timeline={} lsn={}", facts.local_timeline, facts.local_lsn)),
        Note::info(format!("primary_timeline={}", facts.leader_timeline)),
    ]
}

/// What to do with diverged data.
pub enum Remedy {
    Now(Step),
    /// The leader's position or the local one is not known yet.
    NotYet(String),
    /// There is no server to rewind from, or the configuration allows no remedy.
    None,
}

impl From<Option<Step>> for Remedy {
    fn from(step: Option<Step>) -> Self {
        step.map_or(Remedy::None, Remedy::Now)
    }
}

/// Rewinds diverged data if possible, and otherwise reinitializes it if the configuration allows that.
pub fn remedy_for_divergence(view: &View<'_>, cluster: &Cluster) -> Remedy {
    let (Some(reference), Some(source)) = (reference_server(view, cluster), rewind_source(view, cluster)) else {
        return Remedy::None;
    };
    if view.settings.pause && cluster.is_unlocked() {
        return Remedy::None;
    }
    if pitr::predated(view).is_some() {
        return pitr::rejoin(view, cluster).filter(|_| !view.settings.pause).into();
    }
    if !view.postgres().can_rewind && !view.has_unfinished_rewind() {
        return reinitialize_if_allowed(view, cluster).into();
    }
    // A server outside the cluster has no member key.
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
        // pg_rewind may see the divergence once PostgreSQL has replayed the WAL that it received on the other timeline.
        // The finding is kept meanwhile.
        Rewindable::No => {
            let useless = |step| with_findings(step, vec![StateUpdate::Rewind(Rewind::Impossible)], Vec::new());
            let start = start_before_rewind(view).filter(|_| !view.settings.pause).map(useless);
            start.or_else(|| reinitialize_if_allowed(view, cluster)).into()
        }
        Rewindable::Yes(timeline) => Remedy::Now(start_before_rewind(view).unwrap_or_else(|| {
            let kept = kept::commits(view, cluster);
            let job = Job::Rewind { from: source.at, timeline, source_has_checkpointed: modern, kept };
            Decision::run(job, Reason::Diverged { from: source.name }).into()
        })),
    }
}

enum Rewindable {
    NeedsComparison(CompareWith),
    NotYet(String),
    /// The timeline that the rewind source is expected to be on.
    Yes(Option<Timeline>),
    /// pg_rewind would do nothing and report success.
    No,
}

/// Compares with the source again before each rewind, because the leader or its timeline may have changed. If the
/// source has moved to a timeline whose ID collides with the local one, pg_rewind sees a single timeline and leaves the
/// diverged data in place. For the same reason the job does not rewind if the source is promoted while the local
/// PostgreSQL stops.
///
/// While the source cannot be queried, PostgreSQL runs as a standby, without an upstream if the histories could mix. An
/// interrupted rewind cannot be started, so it resumes without a comparison; the job itself verifies the source's
/// history.
fn rewindable(view: &View<'_>) -> Rewindable {
    let with_source = compares_with_source(view);
    let target = if with_source { CompareWith::Source } else { CompareWith::Leader };
    match view.divergence(target) {
        None => Rewindable::NeedsComparison(target),
        Some(Divergence::ReadError(ReadError::Local(_) | ReadError::CrashedAtFork)) if view.has_unfinished_rewind() => {
            Rewindable::Yes(None)
        }
        Some(Divergence::ReadError(unread)) => Rewindable::NotYet(unread.to_string()),
        Some(Divergence::Compared(facts)) => {
            match if with_source { classify(facts) } else { classify_in_cluster(view, facts) } {
                DivergenceResult::NotDiverged if with_source && !view.has_unfinished_rewind() => {
                    Rewindable::NotYet("the standby leader has not caught up with this member yet".into())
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

/// Whether a rewind that reported success has removed the divergence.
pub enum RewindOutcome {
    /// It has, or that cannot be determined.
    Effective,
    Ineffective,
    Ask(Fact),
}

/// pg_rewind uses the timeline of the last checkpoint. It misses a divergence if the timeline IDs collide, or if that
/// checkpoint precedes the fork. If the standby leader cannot settle the question, the source is compared.
pub fn rewind_outcome(view: &View<'_>, cluster: &Cluster) -> RewindOutcome {
    let leader = reference_server(view, cluster).filter(|_| view.state.divergence.rewind == Rewind::Done);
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

/// This cycle's comparison found a divergence that pg_rewind cannot repair.
pub fn is_beyond_rewind(view: &View<'_>) -> bool {
    match rewindable(view) {
        Rewindable::No => true,
        Rewindable::NeedsComparison(_) | Rewindable::NotYet(_) | Rewindable::Yes(_) => false,
    }
}

/// Never in a standby cluster, where the local data may be the only copy.
fn reinitialize_if_allowed(view: &View<'_>, cluster: &Cluster) -> Option<Step> {
    let allowed = view.settings.remove_data_directory_on_diverged_timelines && view.settings.standby_cluster.is_none();
    reinitialize(view, cluster).filter(|_| allowed)
}

/// Whether a `remove_data_directory_on_*` setting would remove commits that a synchronous cluster has acknowledged.
pub fn would_remove_acknowledged(view: &View<'_>, cluster: &Cluster) -> bool {
    let Some(Divergence::Compared(facts)) = view.divergence(CompareWith::Leader) else { return false };
    let has_failed = view.state.divergence.rewind == Rewind::Failed && !has_not_diverged(view);
    let is_final = has_failed || is_beyond_rewind(view) || !view.postgres().can_rewind && has_diverged(view);
    let is_removed = view.settings.remove_data_directory_on_rewind_failure && has_failed
        || view.settings.remove_data_directory_on_diverged_timelines && is_final;
    is_removed && kept::may_be_acknowledged(view, cluster, facts)
}

fn reinitialize(view: &View<'_>, cluster: &Cluster) -> Option<Step> {
    let source = upstream::clone_source(view, cluster).filter(|_| !view.has_lock())?;
    if kept::needs_comparison(view, cluster) {
        match view.divergence(CompareWith::Leader) {
            None => {
                return Some(Step::gather(Fact::Divergence(CompareWith::Leader, reference_server(view, cluster)?.at)));
            }
            Some(Divergence::ReadError(_)) => return None,
            Some(Divergence::Compared(facts)) if kept::may_be_acknowledged(view, cluster, facts) => {
                return reclone::step(view);
            }
            Some(Divergence::Compared(_)) => {}
        }
    }
    let job = Job::Reinitialize {
        source,
        then_follow: upstream::wanted(view, cluster),
        only_basebackup: false,
        old_data: OldData::Remove,
    };
    Some(Decision::run(job, Reason::DivergedBeyondRewind).update(StateUpdate::Rewind(Rewind::Unchecked)).into())
}

/// Reinitializes after pg_rewind failed against a healthy leader, if the configuration allows removing the data
/// directory.
pub fn removal_after_failure(view: &View<'_>, cluster: &Cluster) -> Option<Step> {
    let allowed = view.settings.remove_data_directory_on_rewind_failure
        || view.settings.remove_data_directory_on_diverged_timelines;
    reference_server(view, cluster).filter(|_| allowed && !view.state.divergence.holds_kept_commits)?;
    let option = match view.settings.remove_data_directory_on_rewind_failure {
        true => "remove_data_directory_on_rewind_failure",
        false => "remove_data_directory_on_diverged_timelines",
    };
    match reinitialize(view, cluster)? {
        Step::Decided(decision) if decision.reason == Reason::DivergedBeyondRewind => {
            Some(decision.note(Note::warning(format!("{option} is set. removing..."))).into())
        }
        step @ (Step::Gather(_) | Step::Decided(_)) => Some(step),
    }
}

/// A failed rewind is tried again at growing intervals, because an operator may have cured its cause: a missing
/// privilege, a full disk, or WAL that is now in the archive. In pause a PostgreSQL that it stopped would stay down.
pub fn retry_after_failure(view: &View<'_>, cluster: &Cluster) -> Option<Step> {
    if view.settings.pause || view.state.divergence.retry_at.is_none_or(|at| at > view.now.mono) {
        return None;
    }
    match remedy_for_divergence(view, cluster) {
        Remedy::Now(step) => Some(step),
        Remedy::NotYet(_) | Remedy::None => None,
    }
}

/// Adds state updates and log notes to a step. The updates go first, so that the step's own, such as a new divergence
/// check after changing the upstream, take precedence.
pub fn with_findings(step: Step, updates: Vec<StateUpdate>, notes: Vec<Note>) -> Step {
    match step {
        Step::Gather(facts) => Step::Gather(facts),
        Step::Decided(mut decision) => {
            decision.updates.splice(0..0, updates);
            decision.notes(notes).into()
        }
    }
}

/// pg_rewind needs a clean shutdown, so a crashed standby is started without an upstream, and the rewind job stops it.
/// Patroni uses single-user mode, which writes a checkpoint on a timeline that belongs to another server. The start
/// replays any WAL received on a later timeline, after which the data may turn out to be beyond rewinding.
pub fn start_before_rewind(view: &View<'_>) -> Option<Step> {
    let present = view.present().filter(|present| !view.is_running() && !present.unfinished_rewind)?;
    let dirty = present.control.as_ref().is_some_and(|control| control.state == ControlState::InArchiveRecovery);
    if !dirty || view.state.start.crash_recovery_tried {
        return None;
    }
    let job = Job::StartStandby { upstream: Upstream::None, role: Role::Replica, timeout: None };
    let decision = Decision::run(job, Reason::StartingBeforeRewind).update(StateUpdate::Recovering);
    Some(decision.update(StateUpdate::CrashRecoveryTried).notes(control_note(present)).into())
}

/// Whether pg_rewind, or removing the data directory instead, is allowed and possible.
pub fn rewind_allowed(view: &View<'_>) -> bool {
    view.postgres().can_rewind
        || view.settings.remove_data_directory_on_diverged_timelines
        || pitr::predated(view).is_some()
}

/// The full pg_controldata output, which helps to diagnose a crash. It is not logged after a clean shutdown, or for
/// data that was just copied or rewound.
pub fn control_note(present: &DataDirInfo) -> Option<Note> {
    let control: &Control = present.control.as_ref()?;
    if present.backup_label || matches!(control.state, ControlState::ShutDown | ControlState::ShutDownInRecovery) {
        return None;
    }
    let lines: Vec<String> = control.lines.iter().map(|(key, value)| format!("  {key}: {value}")).collect();
    Some(Note::info(format!("pg_controldata:\n{}", lines.join("\n"))))
}
