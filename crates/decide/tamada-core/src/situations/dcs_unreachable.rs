//! The DCS is unreachable. A standby waits. A primary accepts writes while its lease leaves enough time to stop, and
//! then stops, because another member may be promoted when the lease ends. In failsafe mode the other members can
//! extend the lease.

use std::time::Duration;

use tamada_model::{Cluster, Job, MemberName, Role, Upstream};

use crate::rules::{bootstrap, failsafe, slots, upgrade};
use crate::types::decision::{Decision, Housekeeping, Note, Reason, Step, Verdict};
use crate::types::failsafe::FailsafeAcks;
use crate::types::lease::{Grantor, LeaseState};
use crate::types::state::{DemotionMode, RestartAs, StateUpdate};
use crate::types::view::{ActiveJob, View};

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
    if view.state.bootstrap.stage.is_some() {
        return during_bootstrap(view, reason, unreachable);
    }
    if !view.is_running() {
        return while_down(view, reason, unreachable);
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

/// Records that PostgreSQL runs as a primary, even without the DCS. An operator may have restarted a standby as a
/// primary during a pause. With the old role on record, a later restart would pass for that of a standby and could
/// complete after another member has become the leader.
fn record_primary_role(view: &View<'_>) -> Option<Housekeeping> {
    (view.is_primary() && !view.role().is_primary()).then_some(Housekeeping::SetRole(Role::Primary))
}

/// Appends the member that refused the failsafe request, if any, to the DCS error.
fn with_refusal(view: &View<'_>, reason: &str) -> String {
    match refusal(view) {
        Some((peer, why)) => format!("{reason}; {peer} did not acknowledge the failsafe request: {why}"),
        None => reason.to_owned(),
    }
}

fn refusal<'v>(view: &View<'v>) -> Option<(&'v MemberName, &'v str)> {
    view.observed.gathered.failsafe_acks.as_deref().and_then(FailsafeAcks::refusal)
}

/// Who granted the current failsafe lease; `None` if there is none, or this cycle's request did not extend it.
fn failsafe_grantor(view: &View<'_>) -> Option<Grantor> {
    let lease = view.state.valid_lease(view.now.mono).filter(|lease| lease.by != Grantor::Dcs)?;
    let acks = view.observed.gathered.failsafe_acks.as_ref();
    acks.is_none_or(|acks| acks.query.asked_at == lease.requested_at).then_some(lease.by)
}

/// Advances slots although `/status` is not updated, so that WAL does not pile up. The leader learns the positions from
/// the failsafe acks, and the other members from the failsafe request.
fn slots_from_acks(view: &View<'_>) -> Option<Housekeeping> {
    let (acks, before) =
        (view.observed.gathered.failsafe_acks.as_ref()?, view.state.race.cluster_with_leader.as_ref()?);
    sync_slots(view, &failsafe::with_acked_positions(before, acks))
}

fn slots_from_failsafe_request(view: &View<'_>) -> Option<Housekeeping> {
    let (grant, before) = (view.state.failsafe.grant.as_ref()?, view.state.race.cluster_with_leader.as_ref()?);
    (view.now.mono < grant.until).then(|| sync_slots(view, &grant.as_leader_of(before, None))).flatten()
}

fn sync_slots(view: &View<'_>, cluster: &Cluster) -> Option<Housekeeping> {
    slots::plan(view, cluster).map(Housekeeping::SyncSlots)
}

/// How much longer the primary may wait for the DCS; `None` if it must stop now.
pub fn time_until_demotion(view: &View<'_>) -> Option<Duration> {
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

/// A bootstrapping member may run a primary without the DCS until the others may take over its `initialize` key. Then
/// it stops PostgreSQL but keeps the data, which only needs the lock.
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

/// A running job continues, unless it would leave a primary running past the lease.
fn during_job(view: &View<'_>, reason: &str, work: ActiveJob<'_>) -> Step {
    let without_lease = work.makes_primary(view) && !view.settings.pause && time_until_demotion(view).is_none();
    if without_lease || (*work.job == Job::PostBootstrap && !may_continue_bootstrap(view)) {
        return Decision::new(
            Verdict::CancelAndDemote(DemotionMode::Offline),
            Reason::DcsUnreachableLeaseEnding { reason: reason.to_owned() },
        )
        .into();
    }
    if let Some(step) = super::busy::escalate_stop(view, Some(work)) {
        return step;
    }
    Decision::stay(Reason::DcsUnreachable { reason: reason.to_owned() }).into()
}

/// After a demotion, restarts PostgreSQL as a standby without waiting for the DCS, so that clients can read. A demotion
/// that still has to release a valid lock waits for the DCS instead.
fn while_down(view: &View<'_>, reason: &str, unreachable: Reason) -> Step {
    let can_start = view.state.start.restart_as != RestartAs::Unspecified
        && !upgrade::forbids_start(view)
        && view.present().is_some_and(|present| present.system_id.is_some() && !present.unfinished_restore);
    let to_release = view.state.demotion.as_ref().is_some_and(|demotion| demotion.mode.releases_key());
    if !can_start || (to_release && view.state.valid_lease(view.now.mono).is_some()) {
        return Decision::stay(unreachable).into();
    }
    if let Some(step) = super::resume::without_dcs(view, reason) {
        return step;
    }
    let job = Job::StartStandby { upstream: Upstream::None, role: Role::Replica, timeout: None };
    Decision::run(job, Reason::DcsUnreachableRestartingReadOnly).update(StateUpdate::Demoted).into()
}
