//! This member is bootstrapping a new cluster. Its empty `initialize` key keeps the others from doing the same. On any
//! failure it deletes the key, so that another member can try.

use std::sync::Arc;

use tamada_model::{Cluster, Job, Probe, Role};

use crate::rules::synchronous;
use crate::types::decision::{Decision, Housekeeping, Note, Reason, Step, Verdict};
use crate::types::lease::HeldLease;
use crate::types::state::{Bootstrap, StateUpdate};
use crate::types::view::View;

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
        // PostgreSQL may have been stopped while the DCS was unreachable. It is started again once the lock is taken.
        Bootstrap::Prepared => match view.system_id() {
            Some(_) if let Some(sync_step) = synchronous::before_first_commits(view) => {
                sync_step.before_leading().into()
            }
            Some(id) => Decision::new(Verdict::FinishBootstrap(id), Reason::BootstrapDone)
                .update(StateUpdate::RequestingLock(HeldLease::from_dcs(
                    view.now.mono,
                    view.state.lock_ttl(view.settings),
                )))
                .into(),
            None => abandon(),
        },
    }
}

/// Another member has bootstrapped the cluster or may be about to, because this member's `initialize` key was removed.
/// The local database is still empty, while the other may hold data.
fn is_superseded(view: &View<'_>, cluster: &Cluster) -> bool {
    let other_system_id = cluster.system_id().filter(|id| Some(*id) != view.system_id());
    let other_leader = cluster.leader_name().filter(|leader| **leader != view.me.name);
    other_system_id.is_some() || other_leader.is_some() || view.state.bootstrap.may_be_superseded
}

/// The cluster already has this member's system ID. The member then ends its bootstrap and competes for the lock like
/// any other.
///
/// The lock is requested as part of the bootstrap only once. If the reply was lost, another member may have cloned this
/// one and been the leader since, and a second request would make outdated data the leader.
///
/// In a standby cluster all members have the source's system ID, so the ID in `initialize` may have been written by
/// another member. Abandoning the bootstrap would then delete that member's key.
fn is_already_initialized(view: &View<'_>, cluster: &Cluster) -> bool {
    let id = cluster.system_id();
    let lock_was_requested = view.state.bootstrap.requested_lease.is_some();
    (lock_was_requested || view.settings.standby_cluster.is_some()) && id.is_some() && id == view.system_id()
}

pub fn abandon() -> Step {
    Decision::new(Verdict::AbandonBootstrap, Reason::BootstrapFailed)
        .note(Note::info("removing initialize key after failed attempt to bootstrap the cluster"))
        .into()
}
