//! PostgreSQL is running but still rejects connections. A leader waits up to `primary_start_timeout`, and then fails
//! over if another member can take over.

use std::sync::Arc;

use tamada_model::{Cluster, FailoverKind};

use crate::rules::switchover::{SuccessorQuery, Successors, find_successors};
use crate::types::decision::{Decision, Note, Reason, Step, Verdict};
use crate::types::state::DemotionMode;
use crate::types::view::View;

use super::busy::{LOCK_IS_FREE, Renewal, holds_failsafe_lease, renew};
use super::leading::Requested;
use super::{leading, standby_leader};

pub fn decide(view: &View<'_>, cluster: &Arc<Cluster>) -> Step {
    if !view.has_lock() && holds_failsafe_lease(view, cluster) {
        return super::dcs_unreachable::decide(view, LOCK_IS_FREE, None);
    }
    if !view.has_lock() {
        return without_lock(view, cluster);
    }
    match renew(view) {
        Some(Renewal::Send(step)) => return step,
        Some(Renewal::Lost) if !view.settings.pause => {
            let verdict = Verdict::Demote(DemotionMode::ImmediateNoLock);
            return Decision::new(verdict, Reason::LostLockWhileStarting)
                .note(Note::info("Lost lock while starting up. Demoting self."))
                .into();
        }
        Some(Renewal::Indeterminate(reason)) => return super::dcs_unreachable::decide(view, &reason, None),
        Some(Renewal::Lost) | None => {}
    }
    let timeout = view.state.start.timeout.unwrap_or(view.settings.primary_start_timeout);
    let since = view.state.start.since.unwrap_or(view.now.mono);
    let left = view.now.mono.until(since + timeout);
    if let Some(source) = view.settings.standby_cluster.as_ref().filter(|_| !left.is_zero()) {
        // PostgreSQL may be waiting for WAL that only a new upstream can provide.
        return standby_leader::decide(view, cluster, source);
    }
    if !left.is_zero() || view.settings.pause {
        return match leading::requested(view, cluster) {
            Requested::Decided(step) => step,
            Requested::Continue(tasks, notes) => {
                let waiting = Decision::stay(Reason::StillStarting { seconds_left: left.as_secs() });
                leading::with_housekeeping(waiting.into(), tasks, notes)
            }
        };
    }
    timed_out(view, cluster)
}

fn timed_out(view: &View<'_>, cluster: &Arc<Cluster>) -> Step {
    let wanted = SuccessorQuery { candidate: None, site: None, must_have: None, kind: FailoverKind::ManualFailover };
    match find_successors(view, cluster, wanted) {
        Successors::Ask(fact) => Step::gather(fact),
        Successors::Yes(found) => Decision::new(Verdict::Demote(DemotionMode::Immediate), Reason::StartTimedOut)
            .note(Note::info("Demoting self because primary startup is taking too long"))
            .notes(found.notes)
            .into(),
        Successors::No(notes) => match &view.settings.standby_cluster {
            Some(source) => standby_leader::decide(view, cluster, source),
            None => Decision::stay(Reason::StartTimedOutNoCandidate).notes(notes).into(),
        },
    }
}

fn without_lock(view: &View<'_>, cluster: &Arc<Cluster>) -> Step {
    let note = Note::info("Still starting up as a standby.");
    if view.is_primary() && !view.settings.pause && !cluster.is_unlocked() {
        // A former primary that is recovering must not become writable.
        let verdict = Verdict::Demote(DemotionMode::ImmediateNoLock);
        return Decision::new(verdict, Reason::LostLockWhileStarting).into();
    }
    let step = match cluster.leader_name() {
        Some(_) => super::following::decide(view, cluster),
        None => super::leaderless::decide(view, cluster),
    };
    match step {
        Step::Gather(facts) => Step::Gather(facts),
        Step::Decided(decision) => decision.note(note).into(),
    }
}
