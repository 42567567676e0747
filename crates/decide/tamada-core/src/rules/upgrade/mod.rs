//! What the `upgrade` key means for this member's data, for its background task, and for the first commits afterwards.

pub mod requests;

use std::time::Duration;

use tamada_model::{
    Cluster, ControlState, DataDirInfo, Live, Member, MemberName, Upgrade, UpgradePhase, UpgradeStage, UpgradeStep,
    UpgradeTask,
};

use crate::rules::{failsafe, synchronous};
use crate::types::view::View;

/// How long the new primary's commits wait for a linked standby that does not connect.
pub const STREAMING_TIMEOUT: Duration = Duration::from_secs(15);
const CLEAN_RETRY: Duration = Duration::from_secs(30);

/// Whether an upgrade has a say in this member's decision.
pub fn applies(view: &View<'_>, cluster: &Cluster) -> bool {
    forbids_start(view) || cluster.active_upgrade().is_some()
}

/// The data is in the middle of an upgrade, or is kept as the way back.
pub fn forbids_start(view: &View<'_>) -> bool {
    view.postgres().upgrade.is_some_and(|local| local.stage.forbids_start())
        || view.cluster().is_some_and(|cluster| cluster.upgrade_reserve() == Some(&view.me.name))
}

/// The local data has a system ID that the cluster has left, by an upgrade or a rollback.
pub fn has_retired_data(view: &View<'_>, cluster: &Cluster) -> bool {
    let Some((key, id)) = cluster.upgrade.as_ref().zip(view.system_id()) else { return false };
    cluster.system_id() != Some(id) && (key.value.replaced_system_id() == Some(id) || key.value.retired.contains(&id))
}

/// Whether the lock holder starts the primary that it has stopped for an upgrade as a primary again. Recovery would
/// empty its unlogged tables. A linked standby needs recovery, which creates their files.
pub fn resumes_as_primary(view: &View<'_>, cluster: &Cluster, present: &DataDirInfo) -> bool {
    let me = &view.me.name;
    let is_due = view.state.upgrade.is_in(UpgradePhase::Starting) || view.state.upgrade.restarts_after_abort;
    let has_led = cluster.upgrade.as_ref().is_some_and(|key| key.value.leader == *me);
    let is_clean = present.control.as_ref().is_some_and(|control| control.state == ControlState::ShutDown);
    let owns_sync = !synchronous::is_on(view.settings)
        || cluster.sync.as_ref().is_some_and(|sync| sync.value.leader.as_ref() == Some(me));
    let is_in_doubt = view.may_have_successor() || failsafe::is_unelected(view, cluster) || cluster.is_sync_outdated();
    is_due && has_led && is_clean && !present.recovery_configured && owns_sync && !is_in_doubt
}

/// The task that should be running now.
pub fn wanted_task(view: &View<'_>, cluster: &Cluster) -> Option<UpgradeTask> {
    let task = due_task(view, cluster.upgrade.as_ref().map(|key| &key.value))?;
    let end = view.state.upgrade.task_end.as_ref().filter(|end| end.task == task);
    end.is_none_or(|end| task == UpgradeTask::Clean && view.now.mono.since(end.at) >= CLEAN_RETRY).then_some(task)
}

fn due_task(view: &View<'_>, upgrade: Option<&Upgrade>) -> Option<UpgradeTask> {
    if let Some(local) = view.postgres().upgrade {
        let phase = upgrade.filter(|upgrade| upgrade.plan.id == local.id).map(|upgrade| upgrade.phase);
        let is_left_over = match local.stage {
            UpgradeStage::Preparing => !phase.is_some_and(UpgradePhase::can_be_aborted),
            // The old directory cannot be started, so nothing is lost if the DCS has merely lost the key.
            UpgradeStage::Exchanged => matches!(phase, None | Some(UpgradePhase::Finalized | UpgradePhase::RolledBack)),
            UpgradeStage::Building | UpgradeStage::Built | UpgradeStage::Exchanging => return None,
        };
        if is_left_over {
            return Some(UpgradeTask::Clean);
        }
    }
    let (upgrade, me) = (upgrade?, &view.me.name);
    if upgrade.phase == UpgradePhase::Checking && owes(upgrade, me, UpgradeStep::Checked) {
        return Some(UpgradeTask::Check { plan: upgrade.plan, is_leader: upgrade.leader == *me });
    }
    let finishes = upgrade.phase == UpgradePhase::Finishing && view.has_lock() && view.is_primary();
    finishes.then_some(UpgradeTask::Finish { plan: upgrade.plan })
}

/// The member takes part, and has reported neither this step nor a failure.
pub fn owes(upgrade: &Upgrade, member: &MemberName, step: UpgradeStep) -> bool {
    upgrade.members.get(member).is_some_and(|report| report.step < step && report.error.is_none())
}

/// The other members that are present, have the new data, and will stream from the leader.
pub fn linked_standbys<'c>(
    view: &View<'_>,
    cluster: &'c Cluster,
    upgrade: &Upgrade,
) -> Vec<(&'c MemberName, &'c Member)> {
    let members = cluster.members.iter().map(|(name, member)| (name, member.as_ref()));
    members
        .filter(|(name, _)| **name != view.me.name && upgrade.reserve.as_ref() != Some(name))
        .filter(|(name, member)| upgrade.step_of(name) == Some(UpgradeStep::Linked) && streams_from_leader(member))
        .collect()
}

fn streams_from_leader(member: &Member) -> bool {
    !member.tags.nostream() && member.tags.replicatefrom().is_none()
}

/// The linked standbys that the lock holder still waits for in `starting`.
///
/// They stay in `/sync` meanwhile. Otherwise the first commits would be asynchronous, and no member could take over.
pub fn awaited_standbys(view: &View<'_>, cluster: &Cluster) -> Vec<MemberName> {
    let starting = cluster.upgrade.as_ref().filter(|key| key.value.phase == UpgradePhase::Starting);
    let Some(key) = starting.filter(|_| view.state.upgrade.time_in_phase(view.now.mono) < STREAMING_TIMEOUT) else {
        return Vec::new();
    };
    let streams = |name: &MemberName, live: &Live| {
        let mut senders = live.replication.iter().filter(|sender| name.is_application(&sender.application_name));
        senders.any(|sender| sender.state == "streaming")
    };
    // The timeline shows that the standby has followed the promotion, for which it stops streaming for a moment.
    let is_ready = |name, member: &Member| {
        let has_followed = !view.is_primary() || member.is_running() && member.timeline == view.timeline();
        has_followed && view.live().is_some_and(|live| streams(name, live))
    };
    let standbys = linked_standbys(view, cluster, &key.value).into_iter();
    standbys.filter(|(name, member)| !is_ready(*name, member)).map(|(name, _)| name.clone()).collect()
}
