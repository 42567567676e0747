//! PostgreSQL was stopped for a step-down (ha-loop.md 15.4–15.9). What is left: give the key away, and leave the others
//! a moment to take it before we come back as a standby.

use std::sync::Arc;
use std::time::Duration;

use tamada_model::{Cluster, FailoverKind, FailoverRequest, Lsn, Role, ShutdownPosition, Versioned};

use crate::agent_state::{Demotion, DemotionMode, StateUpdate};
use crate::decision::{Decision, Housekeeping, Note, Reason, Step, Verdict};
use crate::fencing::{Fencing, fencing_status};
use crate::plant::{Plant, is_planted};
use crate::switchover::{SuccessorQuery, Successors, find_successors, request_for_now};
use crate::view::View;

use super::busy::{Renewal, renew};

/// How long we wait for a successor after giving the key away (15.6).
pub const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a standby may take to show that it has the last of our WAL. Writes wait meanwhile.
const WAL_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

pub fn decide(view: &View<'_>, cluster: &Arc<Cluster>, demotion: &Demotion) -> Step {
    if view.is_running() {
        return not_stopped(view, demotion);
    }
    let holds = view.has_lock() && view.state.lease.is_some() && demotion.released_at.is_none();
    if holds && demotion.mode.releases_key() {
        return hand_over(view, cluster, demotion);
    }
    let waits =
        demotion.released_at.is_some_and(|at| view.now.mono.since(at) < SUCCESSOR_TIMEOUT && cluster.is_unlocked());
    if waits {
        return Decision::stay(Reason::WaitingForSuccessor).into();
    }
    end(view)
}

/// The key is given to a successor that has everything we acknowledged. PostgreSQL itself waits for connected standbys
/// before it exits, so this normally costs one question. If nobody proves to have our last position, a switchover that
/// was asked for is not worth losing commits: we lead on (the original gives the key away all the same, 15.10). The lock
/// was kept all the while, so PostgreSQL comes back as the primary it was.
fn hand_over(view: &View<'_>, cluster: &Cluster, demotion: &Demotion) -> Step {
    match renew(view) {
        Some(Renewal::Ask(step)) => return step,
        Some(Renewal::Indeterminate(reason)) => return Decision::stay(Reason::DcsUnreachable { reason }).into(),
        Some(Renewal::Lost) => return end(view),
        None => {}
    }
    let position = demotion.stopped.flatten();
    let request = request_for_now(view, cluster);
    let release = |notes| release(view, position, notes);
    // Whatever a standby leader has, others get from where it had it; not if the cluster leads itself by now. It comes back
    // with the lock then, and gives that to whoever has more.
    if view.role() == Role::StandbyLeader && view.settings.standby_cluster.is_some() {
        return release(Vec::new());
    }
    let (Some(position), DemotionMode::Graceful) = (position, demotion.mode) else {
        return match request.filter(|_| demotion.mode == DemotionMode::Graceful) {
            Some(request) => after_unclean_stop(view, cluster, request),
            None => release(Vec::new()),
        };
    };
    let candidate = request.and_then(|request| request.value.candidate.as_ref());
    let wanted = SuccessorQuery { candidate, must_have: Some(position.into()), kind: FailoverKind::Switchover };
    let within_timeout = demotion.successor_until.is_none_or(|until| view.now.mono < until);
    // A standby may yet receive the rest; and a guard that is just starting may let us lead on.
    let keeps_waiting = within_timeout || fencing_status(view) == Fencing::Pending;
    match find_successors(view, cluster, wanted) {
        Successors::Ask(fact) => Step::gather(fact),
        Successors::No(notes) if is_planted(Plant::ReleaseWithoutSuccessor) => release(notes),
        Successors::Yes(found) => release(found.notes),
        Successors::No(notes) if keeps_waiting => {
            Decision::stay(Reason::WaitingForSuccessorsWal { needed: position.checkpoint })
                .update(StateUpdate::AwaitSuccessor(WAL_CATCH_UP_TIMEOUT))
                .notes(notes)
                .into()
        }
        // Nobody has everything, and we may not lead on.
        Successors::No(notes) if fencing_status(view) != Fencing::Sufficient => release(notes),
        Successors::No(notes) => abandon(Some(position.checkpoint), request, notes),
    }
}

/// 1. A switchover to b was asked for; our PostgreSQL dies while it stops (a full disk, a kill).
/// 2. Nobody knows where its WAL ends. The named candidate is not compared with anybody.
/// 3. b leads without what we acknowledged last.
///
/// Therefore only a clean stop is handed over. A manual failover to another is another matter: whoever asks for that wants
/// it in any case, as long as that one can lead. One to ourselves, which came while we stopped, does not.
fn after_unclean_stop(view: &View<'_>, cluster: &Cluster, request: &Versioned<FailoverRequest>) -> Step {
    let (kind, candidate) = (request.value.kind(), request.value.candidate.as_ref());
    if kind == FailoverKind::Switchover || candidate == Some(&view.me.name) {
        return abandon(None, Some(request), Vec::new());
    }
    match find_successors(view, cluster, SuccessorQuery { candidate, must_have: None, kind }) {
        Successors::Ask(fact) => Step::gather(fact),
        Successors::Yes(found) => release(view, None, found.notes),
        Successors::No(notes) => abandon(None, Some(request), notes),
    }
}

fn release(view: &View<'_>, last: Option<ShutdownPosition>, notes: Vec<Note>) -> Step {
    let demoted = Some(Housekeeping::SetRole(Role::Demoted)).filter(|_| view.role() != Role::Demoted);
    Decision::new(Verdict::Release(last), Reason::ReleasingKey).with_tasks(demoted).notes(notes).into()
}

fn abandon(needed: Option<Lsn>, request: Option<&Versioned<FailoverRequest>>, notes: Vec<Note>) -> Step {
    let request = request.map(|request| Housekeeping::ClearFailover(request.version.clone()));
    Decision::stay(Reason::SwitchoverAbandoned { needed })
        .with_tasks(request)
        .update(StateUpdate::DemotionAborted)
        .notes(notes)
        .into()
}

fn end(view: &View<'_>) -> Step {
    let demoted = Some(Housekeeping::SetRole(Role::Demoted)).filter(|_| view.role() != Role::Demoted);
    Decision::stay(Reason::Demoted)
        .with_tasks(demoted)
        .update(StateUpdate::SuspectDivergence)
        .update(StateUpdate::Demoted)
        .into()
}

/// The stop failed, or PostgreSQL came back: stop it again, harder if it must not run.
fn not_stopped(view: &View<'_>, demotion: &Demotion) -> Step {
    let mode = match demotion.mode {
        DemotionMode::Graceful | DemotionMode::StandbyCluster | DemotionMode::Immediate | DemotionMode::Shutdown
            if view.has_lock() =>
        {
            demotion.mode
        }
        DemotionMode::Graceful
        | DemotionMode::StandbyCluster
        | DemotionMode::Immediate
        | DemotionMode::Shutdown
        | DemotionMode::Offline
        | DemotionMode::ImmediateNoLock => DemotionMode::ImmediateNoLock,
    };
    Decision::new(Verdict::Demote(mode), Reason::Stopping { mode }).into()
}
