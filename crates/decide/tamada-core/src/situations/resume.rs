//! A leader that has stopped cleanly, and that no member has replaced, resumes its timeline without a promotion. A start
//! as a standby would empty its unlogged tables. It races while PostgreSQL is stopped, by the rules of a standby.
//!
//! A new timeline is the safer way, so data without unlogged relations never resumes. Each function returns `None` if
//! the member is to start as a standby after all. `docs/design/elections.md` has the safety argument.

use tamada_model::{Cluster, ControlState, DataDirInfo, Job, PeerResponse, Status, StoppedPrimary, WalPoint};

use crate::rules::race::{Candidacy, Election, candidacy};
use crate::rules::{archive, failsafe, synchronous};
use crate::types::decision::{Decision, Fact, Ineligible, Reason, Step, Verdict};
use crate::types::state::{CaughtUp, Rewind, StateUpdate};
use crate::types::view::View;

/// A full DCS renews the lock without writing `/status`.
const MAX_WRITES: u8 = 5;

/// For a member that does not hold the lock.
pub fn race(view: &View<'_>, cluster: &Cluster) -> Option<Step> {
    if !cluster.is_unlocked() {
        return None;
    }
    if_unreplaced(view, cluster, |_| match candidacy(view, cluster) {
        Candidacy::Ask(fact) => Some(Step::gather(fact)),
        Candidacy::Eligible(notes) => {
            let acquire = Decision::new(Verdict::Acquire, Reason::LockIsFree);
            Some(acquire.update(StateUpdate::RacingStopped).notes(notes).into())
        }
        Candidacy::Ineligible(reason, notes) => may_wait(view, cluster, &reason).then(|| {
            let waiting = Decision::stay(Reason::NotHealthiest { was_primary: false, reason });
            waiting.update(StateUpdate::RaceOpened).notes(notes).into()
        }),
    })
}

/// A stopped member has neither a vote nor a veto, so it waits for the end of a failsafe acknowledgement only if the
/// others need neither. A guard starts no slower than PostgreSQL.
fn may_wait(view: &View<'_>, cluster: &Cluster, reason: &Ineligible) -> bool {
    let needs_no_votes = Election::of(view, cluster).voters().is_some_and(|voters| voters.quorum() == 0);
    matches!(reason, Ineligible::FencingUnavailable { reason: None, .. })
        || needs_no_votes && matches!(reason, Ineligible::MayHaveAckedFailsafe { .. })
}

/// For the lock holder, which has just renewed the lock.
///
/// The end of the shutdown checkpoint is published before the start. A snapshot of the stopped host then finds that its
/// timeline has been resumed, even if the primary has published nothing else.
pub fn with_lock(view: &View<'_>, cluster: &Cluster, present: &DataDirInfo) -> Option<Step> {
    let has_later_wal = view.state.archive.answer.as_ref().is_some_and(|answer| answer.lacks.is_some());
    if has_later_wal || archive::objection(view, cluster).is_some() || failsafe::is_unelected(view, cluster) {
        return None;
    }
    if_unreplaced(view, cluster, |stopped| {
        if let Some(step) = super::leading::before_writes(view, cluster) {
            return Some(step);
        }
        if let Some(step) = synchronous::before_start(view, cluster) {
            return Some(step.before_leading().into());
        }
        if cluster.status.optime != stopped.end.lsn {
            let status = Status { optime: stopped.end.lsn, ended: false, ..cluster.status.clone() };
            let publish = Decision::new(Verdict::Publish(Box::new(status)), Reason::PositionUnpublished);
            return (view.state.start.resume_writes < MAX_WRITES)
                .then(|| publish.update(StateUpdate::PublishingResume).into());
        }
        let sync_names = synchronous::names_for_start(view, cluster);
        let job = Job::StartPrimary { timeout: view.settings.primary_start_timeout, sync_names };
        Some(super::down::start_primary(view, present, job, Reason::ResumingAsPrimary))
    })
}

/// For a leader that has stopped itself, and cannot read the DCS. It stays stopped unless the race needs its veto: in
/// asynchronous mode, a standby that lacks its last commits could win when the DCS returns.
pub fn without_dcs(view: &View<'_>, reason: &str) -> Option<Step> {
    let last = view.state.race.cluster_with_leader.as_ref()?;
    let is_alone = last.members.keys().all(|name| *name == view.me.name) && last.absent_names().is_empty();
    if last.leader_name() != Some(&view.me.name) || !is_alone && !Election::of(view, last).is_synchronous() {
        return None;
    }
    let staying = Reason::DcsUnreachableStayingStopped { reason: reason.to_owned() };
    if_unreplaced(view, last, |_| Some(Decision::stay(staying).into()))
}

/// Decides with `then` if this member is a stopped leader with unlogged relations, and nothing has followed its WAL.
fn if_unreplaced(
    view: &View<'_>,
    cluster: &Cluster,
    then: impl FnOnce(&StoppedPrimary) -> Option<Step>,
) -> Option<Step> {
    let checkpoint = shutdown_checkpoint(view)?;
    if !is_last_leader(view, cluster, checkpoint) {
        return None;
    }
    let Some(stopped) = &view.observed.gathered.stopped_primary else {
        return Some(Step::gather(Fact::StoppedPrimary));
    };
    let stopped = stopped.as_ref()?;
    let is_own_write = view.state.start.resume_writes > 0 && cluster.status.optime == stopped.end.lsn;
    let has_run_again = cluster.status.optime > checkpoint.lsn && !is_own_write;
    if has_run_again || cluster.collides_with(stopped.fingerprint) || is_overtaken(view, cluster, stopped.end) {
        return None;
    }
    then(stopped)
}

/// The start of the last checkpoint, if the data is that of a cleanly stopped primary, and nothing has touched it since.
fn shutdown_checkpoint(view: &View<'_>) -> Option<WalPoint> {
    let (present, state) = (view.present()?, view.state);
    let control = present.control.as_ref().filter(|control| control.state == ControlState::ShutDown)?;
    let is_changed = present.recovery_configured
        || present.backup_label
        || present.unfinished_rewind
        || state.start.was_tried
        || state.start.crash_recovery_tried
        || matches!(state.postgres.caught_up, CaughtUp::NotSinceCloned | CaughtUp::NotSinceRestored)
        || !matches!(state.divergence.rewind, Rewind::Unchecked | Rewind::CheckNeeded | Rewind::NotNeeded);
    let checkpoint = WalPoint { timeline: control.checkpoint_timeline?, lsn: control.checkpoint };
    (!is_changed).then_some(checkpoint)
}

/// Whether the keys show this member's timeline as the cluster's, and no other member as elected since.
fn is_last_leader(view: &View<'_>, cluster: &Cluster, checkpoint: WalPoint) -> bool {
    let (me, election) = (&view.me.name, Election::of(view, cluster));
    let owns_sync = election.was_leader(me) || !election.is_synchronous() && !synchronous::is_on(view.settings);
    cluster.status.timeline == Some(checkpoint.timeline)
        && cluster.latest_timeline() == Some(checkpoint.timeline)
        && owns_sync
        && !cluster.is_sync_outdated()
        && !cluster.is_revoked(me)
        && !cluster.has_active_operation()
        && view.settings.standby_cluster.is_none()
}

/// Whether any member shows later WAL, also one that has no veto in the race.
fn is_overtaken(view: &View<'_>, cluster: &Cluster, end: WalPoint) -> bool {
    let in_keys = cluster.members.values().map(|member| (member.timeline, member.xlog_location.unwrap_or_default()));
    let answered = view.observed.gathered.peers.iter().flatten().filter_map(|(_, answer)| match answer {
        PeerResponse::Answered(peer) => Some((peer.timeline, peer.position)),
        PeerResponse::Unreachable { .. } | PeerResponse::Starting | PeerResponse::WithoutWal { .. } => None,
    });
    in_keys.chain(answered).any(|theirs| theirs > (Some(end.timeline), end.lsn))
}
