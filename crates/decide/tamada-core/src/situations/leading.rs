//! This member holds the lock. It renews the lock, handles switchover and failover requests, and then makes PostgreSQL
//! the primary.

use std::sync::Arc;
use std::time::Duration;

use tamada_model::{Cluster, Live, Lsn, Probe, Role, Timeline};

use crate::rules::fencing::{Fencing, fencing_status, pending_device};
use crate::rules::history::HistoryUpdate;
use crate::rules::race::{Candidacy, is_named};
use crate::rules::restart::ScheduledRestartStep;
use crate::rules::switchover::{Handling, on_leader};
use crate::rules::synchronous::Write;
use crate::rules::upstream::leads_standby_cluster;
use crate::rules::{archive, failsafe, fast_failover, history, race, restart, slots, switchback, synchronous};
use crate::types::decision::{
    Decision, Fact, Housekeeping, Ineligible, Note, Reason, Step, Verdict, needs_immediate_cycle,
};
use crate::types::fencing::FencingDevice;
use crate::types::lease::HeldLease;
use crate::types::state::{CheckpointAfterPromote, DemotionMode, Rewind, StateUpdate};
use crate::types::view::View;

use super::busy::{Renewal, renew};
use super::standby_leader;

/// A promotion is not started with less of the lease left than this.
const MIN_LEASE_TO_PROMOTE: Duration = Duration::from_millis(200);

pub fn decide(view: &View<'_>, cluster: &Arc<Cluster>) -> Step {
    if let Some(step) = revoked_primary(view, cluster) {
        return step;
    }
    // A promotion in progress keeps the lock even in pause. PostgreSQL may replay for minutes and then become a
    // primary, by which time another member could have taken a released lock. A standby that does not answer may
    // have been told to promote by the previous agent process.
    let promotion_in_progress = (view.is_promoting() || view.live().is_none()) && !is_named(view, cluster);
    let source = view.settings.standby_cluster.as_ref();
    if view.settings.pause && !view.is_primary() && !promotion_in_progress && source.is_none() {
        return paused_standby(view, cluster);
    }
    // These checks precede a promotion, and a standby leader is not promoted.
    if let Some(step) = pre_promote_failed(view).or_else(|| without_fencing(view)).filter(|_| source.is_none()) {
        return step;
    }
    match renew(view) {
        Some(Renewal::Send(step)) => return step,
        Some(Renewal::Lost) => return lost(view),
        Some(Renewal::Indeterminate(reason)) => return super::dcs_unreachable::decide(view, &reason, None),
        None => {}
    }
    let Some(lease) = view.state.valid_lease(view.now.mono) else {
        return Decision::new(Verdict::Renew, Reason::LeaseDue).into();
    };
    let must_publish_first = is_unpublished(view) && view.timeline() != Some(Timeline::FIRST);
    match if must_publish_first { Requested::Continue(Vec::new(), Vec::new()) } else { requested(view, cluster) } {
        Requested::Decided(step) => step,
        Requested::Continue(housekeeping, notes) => {
            let step = match source {
                Some(source) => standby_leader::decide(view, cluster, source),
                None => enforce(view, cluster, lease),
            };
            publish_first(view, cluster, lease, with_housekeeping(step, housekeeping, notes))
        }
    }
}

/// A primary that a fast failover has replaced gives up the lock before it can change `/sync` or its parameter. In
/// pause it keeps running, and an operator may name it as the leader.
fn revoked_primary(view: &View<'_>, cluster: &Cluster) -> Option<Step> {
    let member = fast_failover::leader::successor(view, cluster).filter(|_| view.is_primary())?.clone();
    let reason = Ineligible::SupersededBy { member };
    let (verdict, reason) = match view.settings.pause {
        true if is_named(view, cluster) => return None,
        true => (Verdict::Release(None), Reason::PausedPrimaryWithoutLock { ineligible: Some(reason) }),
        false => (Verdict::Demote(DemotionMode::Immediate), Reason::NotHealthiest { was_primary: true, reason }),
    };
    Some(Decision::new(verdict, reason).into())
}

/// A cycle with nothing urgent to do writes a changed `/status` first, and is then decided again. The write goes with a
/// renewal, which makes it conditional on the leader lock.
fn publish_first(view: &View<'_>, cluster: &Cluster, lease: HeldLease, step: Step) -> Step {
    let is_routine = match &step {
        Step::Decided(decision) => {
            decision.verdict == Verdict::Stay && !decision.housekeeping.iter().any(needs_immediate_cycle)
        }
        Step::Gather(_) => false,
    };
    let publishes = view.is_primary() || leads_standby_cluster(view);
    let is_due = || view.observed.gathered.renewal.is_none() && slots::is_status_due(view, cluster, lease.written_at);
    if is_routine && publishes && is_due() { Decision::new(Verdict::Renew, Reason::StatusChanged).into() } else { step }
}

/// A new primary publishes its position and timeline before it handles any request (except in pause).
///
/// Otherwise a primary that was promoted slightly behind the published position and then crashed could exceed
/// `maximum_lag_on_failover` itself, with all others on an older timeline, and no member could lead. An immediate
/// switchover could also hand the lock to a manually promoted member with the same timeline ID.
fn is_unpublished(view: &View<'_>) -> bool {
    let new = view.state.leader.checkpoint == CheckpointAfterPromote::Missing && !is_checkpointed(view);
    let live = view.live().is_some_and(tamada_model::Live::is_primary);
    live && new && view.observed.gathered.renewal.is_none() && !view.settings.pause
}

/// Releases the lock, without renewing it first, after the pre_promote script has failed.
fn pre_promote_failed(view: &View<'_>) -> Option<Step> {
    let refused = view.state.leader.pre_promote_refused || race::pre_promote_backoff(view).is_some();
    if !refused || view.settings.pause || view.is_primary() {
        return None;
    }
    let mut decision = Decision::new(Verdict::Release(None), Reason::PrePromoteRefused)
        .note(Note::warning("Releasing the leader key voluntarily because the pre-promote script failed"));
    if view.state.leader.pre_promote_refused {
        decision = decision.update(StateUpdate::PromotionRefused);
    }
    Some(decision.into())
}

/// Gives up the lock if a required watchdog or guard is unavailable.
pub fn without_fencing(view: &View<'_>) -> Option<Step> {
    let Fencing::Missing(by, error) = fencing_status(view) else { return None };
    if view.settings.pause {
        return None;
    }
    let was_primary = view.is_primary();
    let reason = Reason::FencingUnavailable { by, reason: error.to_owned(), was_primary };
    let (verdict, what) = match was_primary {
        true => (Verdict::Demote(DemotionMode::Graceful), "Demoting self because"),
        false => (Verdict::Release(None), "Not promoting self because"),
    };
    // Patroni's status message for the watchdog already says this.
    let note = (by == FencingDevice::Guard).then(|| Note::error(format!("{what} the required guard is unavailable")));
    Some(Decision::new(verdict, reason).notes(note).into())
}

/// In pause a standby releases the lock, unless it is the requested candidate and about to be promoted. One that has won
/// just before the pause has cleared the request, and its switchover has reported success.
fn paused_standby(view: &View<'_>, cluster: &Cluster) -> Step {
    let race = &view.state.race;
    let has_lease = race.successor_lease_until.is_none() && view.state.valid_lease(view.now.mono).is_some();
    if !(is_named(view, cluster) || race.won && race.was_named && has_lease) {
        return Decision::new(Verdict::Release(None), Reason::NotPrimaryWhilePaused).into();
    }
    match view.state.valid_lease(view.now.mono) {
        Some(lease) if view.role() == Role::Primary => promote_again(view, lease),
        // Promote only once: a pre_promote failure does not release the lock in pause, and retrying would not help.
        Some(lease) if view.role() != Role::Promoted && !view.state.leader.pre_promote_refused => {
            promote(view, cluster, lease)
        }
        Some(_) | None => Decision::stay(Reason::WaitingForOwnPromotion).into(),
    }
}

/// The DCS refused the renewal: the lock is no longer this member's.
pub fn lost(view: &View<'_>) -> Step {
    let reason = Reason::RenewalRefused { was_primary: view.is_primary(), paused: view.settings.pause };
    let error = Note::error("failed to update leader lock");
    if view.is_primary() && !view.settings.pause {
        let verdict = Verdict::Demote(DemotionMode::ImmediateNoLock);
        return Decision::new(verdict, reason).note(error).into();
    }
    Decision::stay(reason).note(error).into()
}

/// The effect of a switchover or failover request on this cycle.
pub enum Requested {
    Decided(Step),
    /// Continue as if there were no request, with these extra tasks and notes.
    Continue(Vec<Housekeeping>, Vec<Note>),
}

/// Handles a switchover or manual failover request.
pub fn requested(view: &View<'_>, cluster: &Arc<Cluster>) -> Requested {
    match on_leader(view, cluster) {
        Handling::Nothing => Requested::Continue(Vec::new(), Vec::new()),
        Handling::Wait(note) => Requested::Continue(Vec::new(), vec![note]),
        Handling::Ask(fact) => Requested::Decided(Step::gather(fact)),
        Handling::Drop(task, notes) => Requested::Continue(vec![task], notes),
        Handling::Demote { kind, to, notes } => {
            let verdict = Verdict::Demote(DemotionMode::Graceful);
            Requested::Decided(Decision::new(verdict, Reason::RequestedDemotion { kind, to }).notes(notes).into())
        }
    }
}

/// Adds housekeeping tasks and log notes to a step.
pub fn with_housekeeping(step: Step, housekeeping: Vec<Housekeeping>, notes: Vec<Note>) -> Step {
    match step {
        Step::Gather(facts) => Step::Gather(facts),
        Step::Decided(decision) => decision.with_tasks(housekeeping).notes(notes).into(),
    }
}

/// Makes PostgreSQL the primary.
fn enforce(view: &View<'_>, cluster: &Arc<Cluster>, lease: HeldLease) -> Step {
    // A promoted server that answers no query counts as a primary, so this comes first.
    if !view.live().is_some_and(Live::is_primary) && super::busy::promotion_is_overdue(view) {
        return Decision::new(Verdict::Demote(DemotionMode::Immediate), Reason::PromotionStalled).into();
    }
    if view.is_primary() {
        return lead(view, cluster);
    }
    match view.role() {
        Role::Primary | Role::Promoted => promote_again(view, lease),
        Role::StandbyLeader => yield_to_better_member(view, cluster).unwrap_or_else(|| promote(view, cluster, lease)),
        Role::Replica | Role::Demoted | Role::Uninitialized => promote(view, cluster, lease),
    }
}

/// A lock that an earlier agent has won says nothing about today's data: the host may have been put back to a snapshot
/// before the lock expired. So this member yields to one with more WAL. If it lacks WAL that was published, it must pass
/// all checks of a leader race.
fn with_inherited_lock(view: &View<'_>, cluster: &Cluster) -> Option<Step> {
    if view.state.race.won || view.state.leader.has_raced || is_named(view, cluster) {
        return None;
    }
    if view.wal_position()? >= cluster.status.optime {
        return yield_to_better_member(view, cluster);
    }
    unless_eligible(race::check_lag(view, cluster).unwrap_or_else(|| race::health_check(view, cluster, None)))
}

fn unless_eligible(candidacy: Candidacy) -> Option<Step> {
    match candidacy {
        Candidacy::Ask(fact) => Some(Step::gather(fact)),
        Candidacy::Ineligible(reason, notes) => Some(step_aside(reason, notes)),
        Candidacy::Eligible(_) => None,
    }
}

/// A standby leader releases the lock to a member that has more WAL. It may have taken the lock while behind, relying
/// on the source for the rest. If the source is lost and the cluster is promoted, the member with more WAL would be
/// rewound.
pub fn yield_to_better_member(view: &View<'_>, cluster: &Cluster) -> Option<Step> {
    match race::health_check(view, cluster, None) {
        Candidacy::Ask(fact) => Some(Step::gather(fact)),
        Candidacy::Ineligible(reason @ Ineligible::OutrankedByPosition { .. }, notes) => {
            Some(step_aside(reason, notes))
        }
        Candidacy::Ineligible(..) | Candidacy::Eligible(_) => None,
    }
}

/// Releases the lock instead of promoting.
fn step_aside(reason: Ineligible, notes: Vec<Note>) -> Step {
    Decision::new(Verdict::Release(None), Reason::NotHealthiest { was_primary: false, reason }).notes(notes).into()
}

/// Promotes if enough of the lease is left.
fn promote(view: &View<'_>, cluster: &Cluster, lease: HeldLease) -> Step {
    match &view.postgres().probe {
        Probe::Live(_) => {}
        Probe::Skipped | Probe::Rejecting => return Decision::stay(Reason::PromotionUnderWay).into(),
        Probe::Failed { error: reason } => {
            return Decision::stay(Reason::PostgresUnresponsive { reason: reason.clone() }).into();
        }
    }
    let left = view.now.mono.until(lease.fence_at());
    if left < MIN_LEASE_TO_PROMOTE {
        return Decision::stay(Reason::LeaseTooShortToPromote { left }).into();
    }
    if failsafe::is_unelected(view, cluster) && !view.settings.pause {
        return Decision::new(Verdict::Release(None), Reason::LockWithoutElection).into();
    }
    if let Some(step) = before_writes(view, cluster) {
        return step;
    }
    if let Some(reason) = archive::objection(view, cluster) {
        return step_aside(reason, Vec::new());
    }
    // The waits above disarm the watchdog, and each change of its state starts a cycle.
    if let Some(watcher) = pending_device(view) {
        return Decision::stay(Reason::WaitingFor(watcher)).into();
    }
    if let Some(sync_step) = synchronous::before_promotion(view, cluster) {
        return sync_step.before_leading().into();
    }
    let reason = if view.state.race.won { Reason::PromotingAfterRace } else { Reason::PromotingWithLock };
    let mut decision = Decision::new(Verdict::Promote(lease), reason);
    let inherited = view.wal_position().and_then(|from| history::inherited_loss(view, from));
    decision.updates.extend(inherited.map(|loss| StateUpdate::PotentialLoss(Some(loss))));
    decision
        .update(StateUpdate::RaceSettled)
        .update(StateUpdate::Promoting)
        .notes(data_loss_note(view))
        .notes(slots::unproven(view))
        .notes(slots::lost_by_promotion(view, cluster))
        .into()
}

/// What the lock holder has to ask the other members and the backup repository before its server becomes writable.
pub fn before_writes(view: &View<'_>, cluster: &Cluster) -> Option<Step> {
    without_all_commits(view, cluster)
        .or_else(|| after_lapsed_lease(view, cluster))
        .or_else(|| with_inherited_lock(view, cluster))
        .or_else(|| Some(Decision::run(archive::before_promotion(view, cluster)?, Reason::ReadingArchive).into()))
}

/// After a restore of the DCS the lock may be from the backup, or have been won by the backup's `/sync`.
fn without_all_commits(view: &View<'_>, cluster: &Cluster) -> Option<Step> {
    unless_eligible(race::outdated_sync::check(view, cluster).filter(|_| !is_named(view, cluster))?)
}

/// A lock can outlast its lease, because an outage of the DCS extends it. But a restore of the DCS looks the same to a
/// member that was cut off since the backup, and then it has a successor. The other members tell the two apart; if one
/// does not answer, its lease is waited for.
fn after_lapsed_lease(view: &View<'_>, cluster: &Cluster) -> Option<Step> {
    let until = view.state.race.successor_lease_until.filter(|_| !view.settings.pause)?;
    match race::outdated_sync::compare_with_all(view, cluster) {
        Candidacy::Ask(fact) => Some(Step::gather(fact)),
        Candidacy::Eligible(_) => None,
        Candidacy::Ineligible(
            reason @ (Ineligible::PrimaryAlive { .. } | Ineligible::OutrankedByTimeline { .. }),
            notes,
        ) => Some(step_aside(reason, notes)),
        Candidacy::Ineligible(..) => (view.now.mono < until)
            .then(|| Decision::stay(Reason::LeaseLapsed { left: view.now.mono.until(until) }).into()),
    }
}

/// What this promotion may lose. The estimate is from the last leader race, and does not describe a later promotion.
fn data_loss_note(view: &View<'_>) -> Option<Note> {
    let loss = view
        .state
        .leader
        .potential_loss
        .as_ref()
        .filter(|loss| view.state.race.won || Some(loss.from) == view.wal_position())?;
    let (from, reported) = (loss.from, loss.last_reported);
    let former = loss.leader.as_ref().map_or("the former leader".into(), |name| format!("the former leader {name}"));
    let start = format!("promoting at {from}; {former}");
    Some(match loss.known_bytes() {
        _ if reported.is_zero() => {
            Note::info(format!("{start} had not reported a position, and any later commits on it are lost"))
        }
        0 => Note::info(format!("{start} last reported {reported}, and any commits on it after {from} are lost")),
        _ => Note::warning(format!(
            "{start} last reported {reported}, so at least {} of WAL is lost",
            (reported - from).pretty()
        )),
    })
}

/// Repeats the promote request while PostgreSQL is still in recovery. A crash or restart during a long replay discards
/// the request, and repeating it is harmless. An instance recorded as primary is first recorded as a replica, so that
/// it goes through the normal promotion.
fn promote_again(view: &View<'_>, lease: HeldLease) -> Step {
    let Some(_standby) = view.live().and_then(|live| live.standby()) else {
        return Decision::stay(Reason::PromotionUnderWay).into();
    };
    if view.role() == Role::Primary {
        return Decision::stay(Reason::PromotionUnderWay).with_task(Housekeeping::SetRole(Role::Replica)).into();
    }
    match view.now.mono.until(lease.fence_at()) < MIN_LEASE_TO_PROMOTE {
        true => Decision::stay(Reason::PromotionUnderWay).into(),
        false => Decision::new(Verdict::Promote(lease), Reason::PromotionUnderWay).into(),
    }
}

pub fn lead(view: &View<'_>, cluster: &Arc<Cluster>) -> Step {
    let (updates, notes) = match restart::scheduled_step(view) {
        ScheduledRestartStep::NoRestart(updates, notes) => (updates, notes),
        ScheduledRestartStep::Restart(restart) => return Step::Decided(*restart),
    };
    if let Some(fact) = history_file_needed(view, cluster) {
        return Step::gather(fact);
    }
    if is_unpublished(view) {
        return Decision::new(Verdict::Renew, Reason::PositionUnpublished).into();
    }
    let reason = if view.state.race.won { Reason::AcquiredAsPrimary } else { Reason::LeaderWithLock };
    let mut decision =
        Decision::stay(reason).update(StateUpdate::RaceSettled).with_tasks(housekeeping(view, cluster)).notes(notes);
    decision.notes.extend(slots::configuration_errors(view, cluster));
    decision.updates.extend(updates);
    // A manually promoted member has taken the lock. Its history is now the reference for the others.
    if view.state.divergence.rewind.needs_reinitialize() {
        decision = decision.update(StateUpdate::Rewind(Rewind::Unchecked));
    }
    decision.updates.extend(newly_recorded(view, cluster).map(StateUpdate::HistoryVerified));
    decision.updates.extend(history::unrecorded_loss(view, cluster).map(|loss| StateUpdate::PotentialLoss(Some(loss))));
    let synchronous = synchronous::next_step(view, cluster);
    decision = decision.notes(synchronous.notes);
    // Commits may be waiting for these steps, so `/history` comes after them. Another cycle follows each at once.
    let history = history_update(view, cluster).filter(|_| !matches!(synchronous.write, Some(Write::Key { .. })));
    if let Some(write) = synchronous.write {
        decision = decision.write_sync(write);
    }
    decision = decision.with_tasks(history);
    match view.state.leader.checkpoint {
        CheckpointAfterPromote::Missing if is_checkpointed(view) => {
            decision = decision.update(StateUpdate::CheckpointDone)
        }
        CheckpointAfterPromote::Missing | CheckpointAfterPromote::Postponed
            if !is_checkpointed(view) && synchronous::first_standby::postpones_checkpoint(view, cluster) =>
        {
            decision = decision.update(StateUpdate::CheckpointPostponed);
        }
        CheckpointAfterPromote::Missing | CheckpointAfterPromote::Postponed => {
            decision =
                decision.with_task(Housekeeping::CheckpointAfterPromote).update(StateUpdate::CheckpointRequested);
        }
        CheckpointAfterPromote::Requested | CheckpointAfterPromote::Done => {}
    }
    switchback::add_to(decision, view, cluster)
}

/// pg_control shows a checkpoint on the current timeline. An old reading is good enough, because timelines only
/// increase.
fn is_checkpointed(view: &View<'_>) -> bool {
    let control = view.present().and_then(|present| present.control.as_ref());
    let timeline = control.and_then(|control| control.checkpoint_timeline);
    timeline.is_some() && timeline == view.timeline()
}

fn history_needed(view: &View<'_>, cluster: &Cluster, timeline: Timeline) -> HistoryUpdate {
    let is_recorded = match &view.observed.gathered.history_file {
        Some(Some(file)) => history::matches_file(cluster, file),
        // Without the history file, only the timeline ID can be compared.
        Some(None) => cluster.timeline() == Some(timeline),
        None => view
            .state
            .leader
            .history_verified
            .is_some_and(|recorded| Some(recorded) == history::recorded_start(cluster, timeline)),
    };
    history::update_needed(cluster, timeline, &view.me.name, is_recorded)
}

/// The local timeline and its start, if this cycle has verified that `/history` records them.
fn newly_recorded(view: &View<'_>, cluster: &Cluster) -> Option<(Timeline, Lsn)> {
    let mine = view.timeline().filter(|_| matches!(view.observed.gathered.history_file, Some(Some(_))))?;
    let is_recorded = history_needed(view, cluster, mine) == HistoryUpdate::Nothing;
    history::recorded_start(cluster, mine)
        .filter(|recorded| is_recorded && view.state.leader.history_verified != Some(*recorded))
}

fn history_file_needed(view: &View<'_>, cluster: &Cluster) -> Option<Fact> {
    match history_needed(view, cluster, view.timeline()?) {
        HistoryUpdate::RewriteFrom(timeline) if view.observed.gathered.history_file.is_none() => {
            Some(Fact::HistoryFile(timeline))
        }
        HistoryUpdate::Nothing | HistoryUpdate::Clear | HistoryUpdate::RewriteFrom(_) => None,
    }
}

/// The leader's routine tasks: its recorded role, the cluster's DCS keys, and replication slots.
fn housekeeping(view: &View<'_>, cluster: &Arc<Cluster>) -> Vec<Housekeeping> {
    let mut housekeeping = Vec::new();
    if view.is_primary() && view.role() != Role::Primary && view.live().is_some() {
        housekeeping.push(Housekeeping::SetRole(Role::Primary));
    }
    housekeeping.extend(repair_keys(view, cluster));
    housekeeping.extend(slots::plan(view, cluster).map(Housekeeping::SyncSlots));
    if !view.postgres().callback_called {
        housekeeping.push(Housekeeping::FireOnStart);
    }
    housekeeping
}

/// The leader restores missing `initialize` and `config` keys.
pub fn repair_keys(view: &View<'_>, cluster: &Cluster) -> Vec<Housekeeping> {
    let mut housekeeping = Vec::new();
    if cluster.system_id().is_none() {
        housekeeping.extend(view.system_id().map(Housekeeping::RepairInitialize));
    }
    if cluster.config.as_ref().is_none_or(|config| config.value.is_empty()) && !view.dynamic.is_empty() {
        housekeeping.push(Housekeeping::RepairConfig(view.dynamic.clone()));
    }
    housekeeping
}

fn history_update(view: &View<'_>, cluster: &Cluster) -> Option<Housekeeping> {
    match history_needed(view, cluster, view.timeline().filter(|_| view.is_primary())?) {
        HistoryUpdate::Nothing => history::with_losses(cluster).map(Housekeeping::WriteHistory),
        HistoryUpdate::Clear => Some(Housekeeping::WriteHistory(Vec::new())),
        HistoryUpdate::RewriteFrom(_) => {
            let file = view.observed.gathered.history_file.as_ref()?.as_ref()?;
            let keep = view.settings.max_timelines_history;
            let loss = view.state.leader.potential_loss.clone().or_else(|| history::unrecorded_loss(view, cluster));
            let mut entries = history::rewritten(cluster, file, &view.me.name, keep, loss.as_ref());
            history::mark_last(view, cluster, &mut entries);
            Some(Housekeeping::WriteHistory(entries))
        }
    }
}
