//! Classifies a view into exactly one situation. Each variant carries the facts that hold in it, so that its decision
//! need not check them again.

use std::sync::Arc;

use tamada_model::{Cluster, DataDir, DataDirInfo, DataState, Overdue, Pitr, Probe, UpgradePhase, Versioned};

use crate::rules::{bootstrap, data, stall, upgrade};
use crate::types::state::{Bootstrap, Demotion};
use crate::types::view::{ActiveJob, DcsRead, JobView, View};

#[derive(Clone, Debug)]
pub enum Situation<'v> {
    /// A check of a disk or of the server is overdue. One of the other situations holds too.
    Stalled {
        cluster: &'v Arc<Cluster>,
        check: &'v Overdue,
    },
    /// The agent is departing, or exiting because it refuses to join the cluster.
    ShuttingDown {
        cluster: Option<&'v Arc<Cluster>>,
        busy: Option<ActiveJob<'v>>,
    },
    DcsUnreachable {
        error: &'v str,
        busy: Option<ActiveJob<'v>>,
    },
    /// A job is running.
    Busy {
        cluster: &'v Arc<Cluster>,
        active: ActiveJob<'v>,
    },
    /// PostgreSQL was stopped for a demotion; releasing the lock or waiting for a successor remains.
    Demoting {
        cluster: &'v Arc<Cluster>,
        demotion: &'v Demotion,
    },
    /// This member created `/initialize`, and has not finished the bootstrap.
    Bootstrapping {
        cluster: &'v Arc<Cluster>,
        stage: Bootstrap,
    },
    /// A major upgrade is in progress, or has left data that must not be started.
    Upgrade {
        cluster: &'v Arc<Cluster>,
    },
    /// A point-in-time recovery of the cluster is in progress.
    Pitr {
        cluster: &'v Arc<Cluster>,
        key: &'v Versioned<Pitr>,
    },
    /// A restore has overwritten the data, and was aborted or interrupted.
    UnfinishedRestore {
        cluster: &'v Arc<Cluster>,
    },
    NoData {
        cluster: &'v Arc<Cluster>,
        unreadable: Option<&'v str>,
    },
    /// No cluster exists, and `bootstrap.method` is to restore over the data or to finish its recovery.
    BootstrapWithData {
        cluster: &'v Arc<Cluster>,
    },
    /// The system identifier is unknown, or belongs to another cluster.
    SystemIdMismatch {
        identity: Identity,
    },
    /// PostgreSQL does not run.
    Down {
        cluster: &'v Arc<Cluster>,
        present: &'v DataDirInfo,
    },
    /// PostgreSQL runs and does not accept connections yet.
    Starting {
        cluster: &'v Arc<Cluster>,
    },
    /// This member holds the lock.
    Leading {
        cluster: &'v Arc<Cluster>,
    },
    /// Another member holds the lock.
    Following {
        cluster: &'v Arc<Cluster>,
    },
    Leaderless {
        cluster: &'v Arc<Cluster>,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Identity {
    Unknown,
    Foreign { theirs: tamada_model::SystemId, ours: tamada_model::SystemId },
}

/// A bootstrap and a point-in-time recovery are tied to this member, so no other could take over from it. While
/// the standbys are stopped for an upgrade, a stalled leader has to abort that first.
pub fn situation<'v>(view: &View<'v>) -> Situation<'v> {
    let cluster =
        view.cluster().filter(|cluster| view.state.bootstrap.stage.is_none() && cluster.active_pitr().is_none());
    let is_upgrading =
        [UpgradePhase::Upgrading, UpgradePhase::Linking].into_iter().any(|phase| view.state.upgrade.is_in(phase));
    match cluster.filter(|_| !is_upgrading).zip(stall::longest_wait(view.postgres())) {
        Some((cluster, check)) => Situation::Stalled { cluster, check },
        None => regular_situation(view),
    }
}

pub(super) fn regular_situation<'v>(view: &View<'v>) -> Situation<'v> {
    let busy = active_job(view);
    if view.state.exit.shutting_down || view.state.exit.join_aborted {
        return Situation::ShuttingDown { cluster: view.cluster(), busy };
    }
    let cluster = match &view.observed.cluster {
        DcsRead::Fresh { fact, .. } => fact,
        DcsRead::Unreachable { error, .. } => return Situation::DcsUnreachable { error, busy },
    };
    if let Some(active) = busy {
        return Situation::Busy { cluster, active };
    }
    if let Some(demotion) = &view.state.demotion {
        return Situation::Demoting { cluster, demotion };
    }
    if let Some(stage) = view.state.bootstrap.stage {
        return Situation::Bootstrapping { cluster, stage };
    }
    if upgrade::applies(view, cluster) {
        return Situation::Upgrade { cluster };
    }
    if let Some(key) = cluster.active_pitr() {
        return Situation::Pitr { cluster, key };
    }
    usual_situation(view, cluster)
}

/// Classifies by what the data is worth. An operation that leaves a decision to the ordinary rules comes here too, so
/// that data which an earlier one has left behind is never taken for another cluster's.
pub(super) fn usual_situation<'v>(view: &View<'v>, cluster: &'v Arc<Cluster>) -> Situation<'v> {
    use DataState as D;
    match data::state(view, cluster) {
        D::Retired | D::MissedUpgrade => Situation::Upgrade { cluster },
        _ if view.present().is_some_and(|present| bootstrap::continues_with_data(view, cluster, present)) => {
            Situation::BootstrapWithData { cluster }
        }
        D::Restoring => Situation::UnfinishedRestore { cluster },
        D::Current
        | D::Behind
        | D::Stuck
        | D::Rewinding
        | D::RewindFailed
        | D::PredatesRecovery
        | D::Upgrading
        | D::Reserve
        | D::Foreign
        | D::Absent
        | D::Unknown => idle_situation(view, cluster),
    }
}

/// With no job or operation in progress, classifies by the data directory, then by PostgreSQL, then by the lock.
pub(super) fn idle_situation<'v>(view: &View<'v>, cluster: &'v Arc<Cluster>) -> Situation<'v> {
    let present = match &view.observed.postgres.data {
        DataDir::Empty => return Situation::NoData { cluster, unreadable: None },
        DataDir::Unreadable(error) => return Situation::NoData { cluster, unreadable: Some(error) },
        DataDir::DataDirInfo(present) => present,
    };
    if let Some(identity) = identity(view, present, cluster) {
        return Situation::SystemIdMismatch { identity };
    }
    if !view.is_running() {
        return Situation::Down { cluster, present };
    }
    match view.observed.postgres.probe {
        Probe::Rejecting => return Situation::Starting { cluster },
        Probe::Skipped | Probe::Failed { .. } | Probe::Live(_) => {}
    }
    match cluster.leader_name() {
        Some(leader) if *leader == view.me.name => Situation::Leading { cluster },
        Some(_) => Situation::Following { cluster },
        None => Situation::Leaderless { cluster },
    }
}

pub(super) fn active_job<'v>(view: &View<'v>) -> Option<ActiveJob<'v>> {
    match &view.observed.job {
        JobView::Idle => None,
        JobView::Running { job, since, state, shut_down } => {
            Some(ActiveJob { job, since: *since, state: *state, shut_down: *shut_down })
        }
    }
}

/// An unreadable system identifier prevents a start. A PostgreSQL that already runs is still managed according to the
/// lock, because left alone it might remain a second primary.
fn identity(view: &View<'_>, present: &DataDirInfo, cluster: &Cluster) -> Option<Identity> {
    match (present.system_id, cluster.system_id()) {
        (None, _) if view.is_running() => None,
        (None, _) => Some(Identity::Unknown),
        (Some(ours), Some(theirs)) if ours != theirs => Some(Identity::Foreign { theirs, ours }),
        (Some(_), _) => None,
    }
}
