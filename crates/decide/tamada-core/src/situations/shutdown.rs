//! The agent is shutting down. It stops PostgreSQL, unless the cluster is paused or the agent never took control of it.
//! A leader releases the lock only after the shutdown checkpoint, and an unfinished bootstrap deletes its `initialize`
//! key.

use std::sync::Arc;

use tamada_model::{Cluster, Job};

use crate::types::decision::{Decision, Exit, Note, Reason, Step, Verdict};
use crate::types::state::{Bootstrap, DemotionMode};
use crate::types::view::{ActiveJob, View};

pub fn decide(view: &View<'_>, cluster: Option<&Arc<Cluster>>, busy: Option<ActiveJob<'_>>) -> Step {
    if view.state.exit.join_aborted {
        return Decision::new(Verdict::Exit(Exit::Failure), Reason::ReplicaInUninitializedCluster).into();
    }
    match busy.map(|work| work.job) {
        Some(Job::Stop(_)) => return super::busy::stopping(view, cluster, busy),
        // This job ends soon, and the agent exits afterwards.
        Some(Job::AbandonBootstrap) => return Decision::stay(Reason::ShuttingDown).into(),
        // No other job may outlive the agent.
        Some(_) => return Decision::new(Verdict::CancelAndDemote(DemotionMode::Shutdown), Reason::ShuttingDown).into(),
        None => {}
    }
    if let (Some(stage), Some(cluster)) = (view.state.bootstrap.stage, cluster) {
        return unfinished(view, cluster, stage);
    }
    if view.settings.pause {
        return exit(view, Reason::ShuttingDownPaused);
    }
    if view.is_running() { stop(view) } else { stopped(view, cluster) }
}

fn exit(view: &View<'_>, reason: Reason) -> Step {
    let how = if view.state.exit.with_failure { Exit::Failure } else { Exit::Requested };
    Decision::new(Verdict::Exit(how), reason).into()
}

/// An empty `initialize` key would keep the other members from bootstrapping. A bootstrap that only lacks its DCS keys
/// is finished, and any other is abandoned.
fn unfinished(view: &View<'_>, cluster: &Arc<Cluster>, stage: Bootstrap) -> Step {
    match stage {
        Bootstrap::Prepared => super::bootstrapping::decide(view, cluster, stage),
        Bootstrap::Creating | Bootstrap::Failed => super::bootstrapping::abandon(),
    }
}

/// If PostgreSQL cannot be stopped, the lock is not released, and expires by itself.
fn stop(view: &View<'_>) -> Step {
    if view.state.demotion.as_ref().is_some_and(|demotion| demotion.stopped.is_some() || demotion.failed) {
        let note = Note::error("PostgreSQL shutdown failed, leader key not removed.");
        return match exit(view, Reason::ShuttingDown) {
            Step::Gather(facts) => Step::Gather(facts),
            Step::Decided(decision) => decision.note(note).into(),
        };
    }
    Decision::new(Verdict::Demote(DemotionMode::Shutdown), Reason::ShuttingDown).into()
}

fn stopped(view: &View<'_>, cluster: Option<&Arc<Cluster>>) -> Step {
    let position = view.state.demotion.as_ref().and_then(|demotion| demotion.stopped.flatten());
    let has_lock = cluster.and_then(|cluster| cluster.leader_name()) == Some(&view.me.name);
    if has_lock && view.state.valid_lease(view.now.mono).is_some() {
        return Decision::new(Verdict::Release(position), Reason::ReleasingKey).into();
    }
    exit(view, Reason::ShuttingDown)
}
