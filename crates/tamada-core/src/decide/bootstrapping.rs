//! We are making a new cluster (ha-loop.md 7.8–7.10). Until its keys are written nobody else may begin; if anything
//! fails, the key goes back so that another member can try.

use std::sync::Arc;

use tamada_model::{Cluster, Job, Probe, Role};

use crate::agent_state::{Bootstrap, StateUpdate};
use crate::decision::{Decision, Housekeeping, Note, Reason, Step, Verdict};
use crate::lease::HeldLease;
use crate::synchronous;
use crate::view::View;

pub fn decide(view: &View<'_>, cluster: &Arc<Cluster>, stage: Bootstrap) -> Step {
    if stage == Bootstrap::Prepared && is_already_initialized(view, cluster) {
        return Decision::stay(Reason::ClusterInitialized).update(StateUpdate::ClusterInitialized).into();
    }
    if is_superseded(view, cluster) {
        return abandon();
    }
    match stage {
        Bootstrap::Failed => abandon(),
        Bootstrap::Creating if !view.is_running() => abandon(),
        Bootstrap::Creating if view.is_primary() && view.live().is_some() => {
            Decision::run(Job::PostBootstrap, Reason::RunningPostBootstrap)
                .with_task(Housekeeping::SetRole(Role::Primary))
                .into()
        }
        Bootstrap::Creating => match &view.postgres().probe {
            Probe::Failed { error: reason } => {
                Decision::stay(Reason::PostgresUnresponsive { reason: reason.clone() }).into()
            }
            Probe::Skipped | Probe::Rejecting | Probe::Live(_) => Decision::stay(Reason::RecoveryAfterBootstrap).into(),
        },
        // It may have been stopped while the store was away. Whoever has the lock starts it.
        Bootstrap::Prepared => match view.system_id() {
            Some(_) if let Some(upkeep) = synchronous::before_first_commits(view) => upkeep.before_leading().into(),
            Some(id) => Decision::new(Verdict::FinishBootstrap(id), Reason::BootstrapDone)
                .update(StateUpdate::RequestingLock(HeldLease::from_dcs(view.now.mono, view.settings.lock_ttl())))
                .into(),
            None => abandon(),
        },
    }
}

/// An operator removed our key, and another member made the cluster meanwhile, or may be about to. Ours holds nothing yet;
/// theirs may.
fn is_superseded(view: &View<'_>, cluster: &Cluster) -> bool {
    let other_system_id = cluster.system_id().filter(|id| Some(*id) != view.system_id());
    let other_leader = cluster.leader_name().filter(|leader| **leader != view.me.name);
    other_system_id.is_some() || other_leader.is_some() || view.state.out_of_sight
}

/// 1. a copies the other site's data, to make a standby cluster, and loses the store.
/// 2. d begins anew with a copy of its own, and makes the cluster.
/// 3. a is back, sees its own database's identity in `initialize`, and takes that for what it wrote: it removes the key.
///
/// Therefore a goes on as a member: its data is what d has. (Found by the simulator, seed 18701099719389.)
///
/// 1. a has written the keys, and asks for the lock. It gets it, and does not hear that.
/// 2. b copies a's data, and leads when the lock has run out; then b stops.
/// 3. a is back, sees that nobody leads, and takes the lock once more, for its old data.
///
/// Therefore a asks for it once only. After that the lock is had like any other.
fn is_already_initialized(view: &View<'_>, cluster: &Cluster) -> bool {
    let id = cluster.system_id();
    let lock_was_requested = view.state.lock_asked_for.is_some();
    (lock_was_requested || view.settings.standby_cluster.is_some()) && id.is_some() && id == view.system_id()
}

pub fn abandon() -> Step {
    Decision::new(Verdict::AbandonBootstrap, Reason::BootstrapFailed)
        .note(Note::info("removing initialize key after failed attempt to bootstrap the cluster"))
        .into()
}
