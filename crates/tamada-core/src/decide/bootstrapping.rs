//! We are making a new cluster (ha-loop.md 7.8–7.10). Until its keys are written nobody else may begin; if anything
//! fails, the key goes back so that another member can try.

use std::sync::Arc;

use tamada_model::{Answers, Cluster, Job, Role};

use crate::decision::{Chore, Decision, Note, Reason, Step, Verdict};
use crate::lease::HeldLease;
use crate::memory::{Bootstrap, Mark};
use crate::synchronous;
use crate::view::View;

pub fn decide(view: &View<'_>, cluster: &Arc<Cluster>, stage: Bootstrap) -> Step {
    if stage == Bootstrap::Prepared && is_made(view, cluster) {
        return Decision::stay(Reason::ClusterIsMade).mark(Mark::ClusterIsMade).into();
    }
    if overtaken(view, cluster) {
        return abandon();
    }
    match stage {
        Bootstrap::Failed => abandon(),
        Bootstrap::Creating if !view.is_running() => abandon(),
        Bootstrap::Creating if view.is_primary() && view.live().is_some() => {
            Decision::run(Job::PostBootstrap, Reason::RunningPostBootstrap).chore(Chore::SetRole(Role::Primary)).into()
        }
        Bootstrap::Creating => match &view.postgres().answers {
            Answers::Silent { because } => Decision::stay(Reason::PostgresSilent { because: because.clone() }).into(),
            Answers::Unasked | Answers::Rejecting | Answers::Live(_) => {
                Decision::stay(Reason::RecoveryAfterBootstrap).into()
            }
        },
        // It may have been stopped while the store was away. Whoever has the lock starts it.
        Bootstrap::Prepared => match view.system_id() {
            Some(_) if let Some(upkeep) = synchronous::before_first_commits(view) => upkeep.before_leading().into(),
            Some(id) => Decision::new(Verdict::FinishBootstrap(id), Reason::BootstrapDone)
                .mark(Mark::AskingForLock(HeldLease::of_store(view.now.mono, view.settings.lock_ttl())))
                .into(),
            None => abandon(),
        },
    }
}

/// An operator removed our key, and another member made the cluster meanwhile, or may be about to. Ours holds nothing yet;
/// theirs may.
fn overtaken(view: &View<'_>, cluster: &Cluster) -> bool {
    let another = cluster.system_id().filter(|id| Some(*id) != view.system_id());
    let led = cluster.leader_name().filter(|leader| **leader != view.me.name);
    another.is_some() || led.is_some() || view.memory.out_of_sight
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
fn is_made(view: &View<'_>, cluster: &Cluster) -> bool {
    let id = cluster.system_id();
    let may_be_by_us = view.memory.lock_asked_for.is_some();
    (may_be_by_us || view.settings.standby_cluster.is_some()) && id.is_some() && id == view.system_id()
}

pub fn abandon() -> Step {
    Decision::new(Verdict::AbandonBootstrap, Reason::BootstrapFailed)
        .note(Note::info("removing initialize key after failed attempt to bootstrap the cluster"))
        .into()
}
