//! What this member's data is worth. The answer does not depend on the operation in progress, decides which situation
//! the member is in, and is published in the member key.

use tamada_model::{Cluster, ControlState, DataDir, DataState, Stuck, UpgradeStage, UpgradeStep, WalPoint};

use crate::rules::{catch_up, pitr, upgrade};
use crate::types::decision::Reason;
use crate::types::state::CaughtUp;
use crate::types::view::View;

pub fn state(view: &View<'_>, cluster: &Cluster) -> DataState {
    of_other_version(view, cluster).unwrap_or_else(|| match (&view.postgres().data, view.system_id()) {
        _ if view.has_unfinished_restore() => DataState::Restoring,
        (DataDir::Empty, _) => DataState::Absent,
        (_, None) => DataState::Unknown,
        (_, Some(ours)) if cluster.system_id().is_some_and(|theirs| theirs != ours) => {
            // The lock holder changes `/initialize` only after the phase.
            let upgrade = cluster.active_upgrade().map(|key| &key.value);
            match upgrade.is_some_and(|upgrade| upgrade.old_system_id == ours || upgrade.new_system_id == Some(ours)) {
                true => DataState::Upgrading,
                false => DataState::Foreign,
            }
        }
        (_, Some(_)) => of_this_cluster(view),
    })
}

/// [`state`], and what a comparison with the leader has shown in the decision that `reason` belongs to.
pub fn published_state(view: &View<'_>, cluster: &Cluster, reason: Option<&Reason>) -> DataState {
    let obstacle = reason.and_then(|reason| catch_up::obstacle(reason, view.postgres(), view.settings));
    match state(view, cluster) {
        DataState::Current | DataState::Behind | DataState::Rewinding if obstacle.is_some() => beyond_repair(view),
        state => state,
    }
}

/// `None` unless a major upgrade has left the data behind, or is working on it.
fn of_other_version(view: &View<'_>, cluster: &Cluster) -> Option<DataState> {
    let (upgrade, me) = (cluster.upgrade.as_ref().map(|key| &key.value), &view.me.name);
    let stage = view.postgres().upgrade.map(|local| local.stage);
    if cluster.upgrade_reserve() == Some(me) {
        // `pg_control` cannot be read once the old version's programs are uninstalled.
        let state = if view.present()?.control.is_some() { DataState::Reserve } else { DataState::Unknown };
        return upgrade.filter(|it| view.system_id() == Some(it.old_system_id)).map(|_| state);
    }
    if stage.is_some_and(UpgradeStage::forbids_start) {
        return Some(DataState::Upgrading);
    }
    let upgrade = upgrade.filter(|_| upgrade::has_retired_data(view, cluster))?;
    // A rollback lists every member that stops for it. If it is given up, that has not made them part of the upgrade.
    let is_listed =
        upgrade.step_of(me).is_some_and(|step| step >= UpgradeStep::Checked || !upgrade.phase.is_committed());
    let took_part = is_listed && upgrade.replaced_system_id() == view.system_id();
    Some(if took_part { DataState::Retired } else { DataState::MissedUpgrade })
}

fn of_this_cluster(view: &View<'_>) -> DataState {
    let can_be_repaired = view.postgres().can_rewind || view.settings.remove_data_directory_on_diverged_timelines;
    let is_stuck = view.postgres().stuck().is_some_and(|stuck| match stuck {
        Stuck::Diverged { .. } => !can_be_repaired,
        Stuck::WalRemoved { .. } | Stuck::CannotRecover { .. } => true,
    });
    match view.state.postgres.caught_up {
        _ if pitr::predated(view).is_some() => DataState::PredatesRecovery,
        _ if is_stuck || view.state.divergence.rewind.needs_reinitialize() => beyond_repair(view),
        _ if view.has_unfinished_rewind() => DataState::Rewinding,
        CaughtUp::NotSinceCloned | CaughtUp::NotSinceRestored => DataState::Behind,
        CaughtUp::Unknown | CaughtUp::Yes => DataState::Current,
    }
}

fn beyond_repair(view: &View<'_>) -> DataState {
    if view.has_unfinished_rewind() { DataState::RewindFailed } else { DataState::Stuck }
}

/// How far the WAL of a member reaches that has stopped for a point-in-time recovery. `pg_control` does not show WAL
/// that was received and not replayed, and says little after a crash.
pub fn stopped_at(view: &View<'_>) -> Option<WalPoint> {
    let control = view.present()?.control.as_ref();
    let clean = control.filter(|it| matches!(it.state, ControlState::ShutDown | ControlState::ShutDownInRecovery));
    let recorded =
        clean.and_then(|it| Some(WalPoint { timeline: it.timeline()?, lsn: it.checkpoint.max(it.min_recovery_end) }));
    recorded.max(view.state.pitr.last_position)
}
