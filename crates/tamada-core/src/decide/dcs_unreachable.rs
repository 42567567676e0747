//! The store cannot be read (ha-loop.md 17). A standby waits. A primary keeps its writes for as long as its lease still
//! leaves the time to stop, then stops: somebody else may lead from the lease's end on. In failsafe mode it asks all
//! others first, who may prolong it.

use std::time::Duration;

use tamada_model::{Cluster, Job, MemberName, Role, Upstream};

use crate::agent_state::{DemotionMode, RestartAs, StateUpdate};
use crate::decision::{Decision, Housekeeping, Note, Reason, Step, Verdict};
use crate::failsafe::FailsafeAcks;
use crate::lease::{Grantor, LeaseState};
use crate::plant::{Plant, is_planted};
use crate::situation::ActiveJob;
use crate::view::View;
use crate::{bootstrap, failsafe, slots};

pub fn decide(view: &View<'_>, reason: &str, busy: Option<ActiveJob<'_>>) -> Step {
    if let Some(fact) = failsafe::query(view, busy.as_ref()) {
        return Step::gather(fact);
    }
    let reason = &with_refusal(view, reason);
    let unreachable = Reason::DcsUnreachable { reason: reason.clone() };
    if let Some(work) = busy {
        return during_job(view, reason, work);
    }
    if view.settings.pause {
        return Decision::stay(unreachable).with_tasks(record_primary_role(view)).into();
    }
    if view.state.bootstrap.is_some() {
        return during_bootstrap(view, reason, unreachable);
    }
    if !view.is_running() {
        return while_down(view, unreachable);
    }
    if !view.is_primary() && !view.is_promoting() {
        return Decision::stay(unreachable).with_tasks(slots_from_failsafe_request(view)).into();
    }
    match time_until_demotion(view) {
        Some(_) if let Some(by) = failsafe_grantor(view) => {
            let reason = reason.clone();
            let reason = match by {
                Grantor::Voters => Reason::LeadingByFailsafeQuorum { reason },
                Grantor::Members | Grantor::Dcs => Reason::LeadingByFailsafe { reason },
            };
            Decision::stay(reason).with_tasks(slots_from_acks(view)).into()
        }
        Some(time_left) => {
            Decision::stay(Reason::DcsUnreachableLeaseValid { reason: reason.to_owned(), timeout: time_left }).into()
        }
        None => demote(reason),
    }
}

/// 1. In pause, and without the store, an operator restarts b: it comes back as a primary, and is noted as a standby.
/// 2. It is restarted once more; meanwhile the pause ends, and c leads.
/// 3. b's agent takes that for the restart of a standby, and lets it end.
///
/// Therefore what runs is noted here, too. (Found by the simulator, seed 4407896662318.)
fn record_primary_role(view: &View<'_>) -> Option<Housekeeping> {
    (view.is_primary() && !view.role().is_primary()).then_some(Housekeeping::SetRole(Role::Primary))
}

/// Whom a leader has to thank for having to stop.
fn with_refusal(view: &View<'_>, reason: &str) -> String {
    match refusal(view) {
        Some((who, why)) => format!("{reason}; {who} does not let us lead on: {why}"),
        None => reason.to_owned(),
    }
}

fn refusal<'v>(view: &View<'v>) -> Option<(&'v MemberName, &'v str)> {
    view.observed.gathered.failsafe_acks.as_deref().and_then(FailsafeAcks::refusal)
}

/// By whom, if they were not asked in this pass, or have agreed.
fn failsafe_grantor(view: &View<'_>) -> Option<Grantor> {
    let lease = view.state.valid_lease(view.now.mono).filter(|lease| lease.by != Grantor::Dcs)?;
    let acks = view.observed.gathered.failsafe_acks.as_ref();
    acks.is_none_or(|acks| acks.query.asked_at == lease.requested_at).then_some(lease.by)
}

/// 17.4, 17.10: WAL is not kept for ever although nobody publishes how far the others are. The leader hears it with their
/// consent, the others from the leader's claim.
fn slots_from_acks(view: &View<'_>) -> Option<Housekeeping> {
    let (acks, before) = (view.observed.gathered.failsafe_acks.as_ref()?, view.state.cluster_with_leader.as_ref()?);
    sync_slots(view, &failsafe::with_acked_positions(before, acks))
}

fn slots_from_failsafe_request(view: &View<'_>) -> Option<Housekeeping> {
    let (promise, before) = (view.state.promise.as_ref()?, view.state.cluster_with_leader.as_ref()?);
    (view.now.mono < promise.until).then(|| sync_slots(view, &promise.as_leader_of(before, None))).flatten()
}

fn sync_slots(view: &View<'_>, cluster: &Cluster) -> Option<Housekeeping> {
    slots::plan(view, cluster).map(Housekeeping::SyncSlots)
}

/// How long a primary may still hope; `None` when it must stop.
pub fn time_until_demotion(view: &View<'_>) -> Option<Duration> {
    if is_planted(Plant::NoGivingUp) {
        return Some(Duration::from_secs(1));
    }
    let lease = view.state.write_lease()?;
    match lease.state(view.now.mono) {
        LeaseState::Held | LeaseState::Due => Some(view.now.mono.until(lease.demote_at())),
        LeaseState::Ending | LeaseState::Expired => None,
    }
}

pub fn demote(reason: &str) -> Step {
    Decision::new(
        Verdict::Demote(DemotionMode::Offline),
        Reason::DcsUnreachableLeaseEnding { reason: reason.to_owned() },
    )
    .note(Note::info("demoting self because DCS is not accessible and I was a leader"))
    .into()
}

/// While our bootstrap is unfinished nobody else may lead (7.5), until the others may begin anew. What is prepared is kept:
/// the lock is all it needs.
fn during_bootstrap(view: &View<'_>, reason: &str, unreachable: Reason) -> Step {
    if view.is_running() && view.is_primary() && !may_continue_bootstrap(view) {
        return demote(reason);
    }
    Decision::stay(unreachable).into()
}

fn may_continue_bootstrap(view: &View<'_>) -> bool {
    match view.state.write_lease() {
        Some(_) => time_until_demotion(view).is_some(),
        None => !bootstrap::may_be_taken_over(view),
    }
}

/// A long action goes on; but a primary must not outlive the lease.
fn during_job(view: &View<'_>, because: &str, work: ActiveJob<'_>) -> Step {
    let without_lease = work.makes_primary(view) && !view.settings.pause && time_until_demotion(view).is_none();
    if without_lease || (*work.job == Job::PostBootstrap && !may_continue_bootstrap(view)) {
        let reason = Reason::DcsUnreachableLeaseEnding { reason: because.to_owned() };
        return Decision::new(Verdict::CancelAndDemote(DemotionMode::Offline), reason).into();
    }
    if let Some(step) = super::busy::escalate_stop(view, Some(work)) {
        return step;
    }
    Decision::stay(Reason::DcsUnreachable { reason: because.to_owned() }).into()
}

/// We stopped it to step down, and the store is away: readers get their data back before it returns (15.1 offline).
/// While the lock may still be ours to give away, a step-down that gives it away waits for the store instead.
fn while_down(view: &View<'_>, unreachable: Reason) -> Step {
    let can_start = view.state.restart_as != RestartAs::Unspecified
        && view.present().is_some_and(|present| present.system_id.is_some());
    let to_release = view.state.demotion.as_ref().is_some_and(|demotion| demotion.mode.releases_key());
    if !can_start || (to_release && view.state.valid_lease(view.now.mono).is_some()) {
        return Decision::stay(unreachable).into();
    }
    let job = Job::StartStandby { upstream: Upstream::None, role: Role::Replica, timeout: None };
    Decision::run(job, Reason::DcsUnreachableRestartingReadOnly).update(StateUpdate::Demoted).into()
}
