//! Brings this member's data to the version that the cluster has, however much of the upgrade the member has missed.

use std::time::Duration;

use tamada_model::{
    CloneSource, Cluster, DataState, Job, Member, OldData, Role, State, Upgrade, UpgradeJob, UpgradePhase,
    UpgradeStage, Upstream, UpstreamMember,
};

use crate::rules::{data, reclone, upgrade, upstream};
use crate::types::decision::{Housekeeping, Step, Verdict};
use crate::types::upgrade::UpgradeStatus;
use crate::types::view::View;

use super::{decision, has_lasted, run, stay, stop};

/// How long after a rollback another member may take to begin its clone.
const CLONE_BEGIN_TIMEOUT: Duration = Duration::from_secs(60);

/// `None` if the member has one directory, or is to keep both for now.
pub fn exchange_or_undo(view: &View<'_>, cluster: &Cluster) -> Option<Step> {
    let local = view.postgres().upgrade.filter(|local| local.stage.forbids_start())?;
    let latest = cluster.upgrade.as_ref().map(|key| &key.value).filter(|upgrade| upgrade.plan.id >= local.id);
    let is_built = local.stage == UpgradeStage::Built;
    let takes_new = match latest {
        _ if local.stage == UpgradeStage::Exchanging => true,
        Some(upgrade) if upgrade.plan.id == local.id => {
            if upgrade.phase.can_be_aborted() || is_built && upgrade.held_reserve() == Some(&view.me.name) {
                return None;
            }
            is_built && upgrade.phase.is_committed() && local.new_system_id == upgrade.new_system_id
        }
        // The DCS has lost data. Only a running primary shows which version has the latest commits.
        None if primary(view, cluster).is_none() || cluster.system_id().is_none() => {
            return Some(stop(view).unwrap_or_else(|| stay(UpgradeStatus::Unrecorded)));
        }
        Some(_) | None => is_built && local.new_system_id == cluster.system_id(),
    };
    if view.is_running() {
        return stop(view);
    }
    if view.has_lock() && view.state.upgrade.job_error.is_some() {
        return Some(decision(Verdict::Release(None), UpgradeStatus::ReleasingLock).into());
    }
    // If the exchange cannot even begin, the member is cloned instead.
    let gives_up = is_built && view.state.upgrade.job_error.is_some() && primary(view, cluster).is_some();
    Some(run(view, if takes_new && !gives_up { UpgradeJob::Exchange } else { UpgradeJob::Undo }))
}

/// Data of the other version is never started. It is replaced if the member took part, because the operator has agreed
/// to that; a replica method could restore a backup of the wrong version, so pg_basebackup is used.
pub fn keep_stopped(view: &View<'_>, cluster: &Cluster) -> Option<Step> {
    let (upgrade, me) = (&cluster.upgrade.as_ref()?.value, &view.me.name);
    let status = match data::state(view, cluster) {
        _ if upgrade.held_reserve() == Some(me) => UpgradeStatus::Reserve,
        _ if upgrade::forbids_start(view) => UpgradeStatus::Unrecorded,
        DataState::Retired if cluster.lost_reserve().is_some() => UpgradeStatus::ReserveLost,
        DataState::Retired => UpgradeStatus::WaitingToClone,
        DataState::MissedUpgrade => UpgradeStatus::Missed,
        _ => return None,
    };
    if let Some(step) = stop(view).filter(|_| !view.settings.pause || !view.is_running()) {
        return Some(step);
    }
    // The upgrade's directories go first, because they share the tablespaces with the clone.
    let is_clean = view.postgres().upgrade.is_none();
    if let Some(step) = reclone::step(view).filter(|_| status == UpgradeStatus::Missed && is_clean) {
        return Some(step);
    }
    let may_clone = status == UpgradeStatus::WaitingToClone && is_clean && !view.settings.pause;
    let Some(leader) = primary(view, cluster).filter(|_| may_clone && !clones_last(view, cluster, upgrade)) else {
        let demoted = (view.role().is_primary() && !view.is_running()).then_some(Housekeeping::SetRole(Role::Demoted));
        return Some(decision(Verdict::Stay, status).with_tasks(demoted).into());
    };
    let source = CloneSource::Member { member: leader.clone(), is_leader: true };
    let status = UpgradeStatus::Running(format!("a clone from {}", leader.name));
    let job = Job::Reinitialize {
        source,
        then_follow: Upstream::Member(leader),
        only_basebackup: true,
        old_data: OldData::Remove,
    };
    Some(decision(Verdict::Run(job), status).into())
}

/// A clone begins by removing the data. If all members did that at once after a rollback, the loss of the reserve would
/// leave none with data, so the last primary waits for another member's clone.
fn clones_last(view: &View<'_>, cluster: &Cluster, upgrade: &Upgrade) -> bool {
    let me = &view.me.name;
    let others = cluster.members.iter().filter(|(name, _)| *name != me && cluster.leader_name() != Some(*name));
    let others: Vec<&Member> = others.map(|(_, member)| member.as_ref()).collect();
    let clones = |member: &&Member| member.is_in(State::CreatingReplica) || !has_lasted(view, CLONE_BEGIN_TIMEOUT);
    let is_last_primary = upgrade.phase == UpgradePhase::RolledBack && upgrade.leader == *me;
    is_last_primary && others.iter().any(clones) && !others.iter().any(|member| member.is_running())
}

/// The other member that leads, if it runs as the primary.
fn primary(view: &View<'_>, cluster: &Cluster) -> Option<UpstreamMember> {
    cluster.leader_member().filter(|leader| leader.is_running() && leader.role == Some(Role::Primary))?;
    upstream::leader(view, cluster)
}
