//! From the check to the commit. Whatever goes wrong here ends in an abort, which any member may write.

use std::time::Duration;

use tamada_model::{
    Cluster, ControlState, Live, Lsn, MemberName, Upgrade, UpgradeJob, UpgradePhase, UpgradeStage, UpgradeStep,
    UpgradeTask,
};

use crate::rules::upgrade::{linked_standbys, owes, requests};
use crate::rules::{stall, synchronous};
use crate::types::decision::{Note, Step, Verdict};
use crate::types::state::DemotionMode;
use crate::types::upgrade::UpgradeStatus;
use crate::types::view::View;

use super::{Key, decision, enter, enter_with_error, has_lasted, in_next_phase, report, run, stay, stop, wait, write};

/// How long a standby's check may take, which includes a restartpoint.
const CHECK_TIMEOUT: Duration = Duration::from_secs(600);
/// How long the standbys may take to link, in addition to the time that `pg_upgrade` took. Both grow with the number
/// of files.
const LINK_TIMEOUT: Duration = Duration::from_secs(15);

pub fn abort_if_necessary(view: &View<'_>, cluster: &Cluster, key: &Key) -> Option<Step> {
    let upgrade = Some(&key.value).filter(|upgrade| upgrade.phase.can_be_aborted())?;
    let failed_reserve = || {
        let reserve = upgrade.reserve.as_ref().filter(|_| upgrade.phase != UpgradePhase::Checking)?;
        let report = upgrade.members.get(reserve).filter(|report| report.step < UpgradeStep::Stopped)?;
        Some(format!("{reserve} cannot be the reserve: {}", report.error.as_ref()?))
    };
    let error = if cluster.leader_name() != Some(&upgrade.leader) {
        format!("{} has lost the leader lock", upgrade.leader)
    } else if view.has_lock() && stall::of(view.postgres(), view.settings).is_some() {
        format!("the disk or the server of {} makes no progress", upgrade.leader)
    } else {
        requests::obstacle(cluster, view.settings).map(|obstacle| obstacle.to_string()).or_else(failed_reserve)?
    };
    Some(abort(view, key, error))
}

fn abort(view: &View<'_>, key: &Key, error: String) -> Step {
    enter_with_error(view, key, UpgradePhase::Aborted, error)
}

/// `None` while the checks run, and the cluster works as usual.
pub fn checking(view: &View<'_>, cluster: &Cluster, key: &Key) -> Option<Step> {
    let upgrade = &key.value;
    if owes(upgrade, &view.me.name, UpgradeStep::Checked) {
        let end = view.state.upgrade.task_end.as_ref()?;
        return match &end.result {
            Err(error) => Some(report_error(view, key, error)),
            Ok(check) => matches!(end.task, UpgradeTask::Check { .. }).then(|| {
                report(view, key, upgrade.clone(), |own| (own.step, own.check) = (UpgradeStep::Checked, check.clone()))
            }),
        };
    }
    if !view.has_lock() {
        return None;
    }
    if let Some(absent) = upgrade.members.keys().find(|name| cluster.member(name).is_none()) {
        return Some(abort(view, key, format!("{absent} has lost its member key")));
    }
    if let Some(late) = awaited(cluster, upgrade, UpgradeStep::Checked).first() {
        return has_lasted(view, CHECK_TIMEOUT).then(|| abort(view, key, format!("{late} has not finished its check")));
    }
    match upgrade.members.iter().find_map(|(name, report)| Some((name, report.error.as_ref()?))) {
        Some((name, error)) => Some(abort(view, key, format!("on {name}: {error}"))),
        None if upgrade.plan.options.check_only => Some(enter(view, key, UpgradePhase::Checked)),
        None => view.live().is_some_and(Live::is_primary).then(|| enter(view, key, UpgradePhase::Stopping)),
    }
}

/// The members that are present, and have not reported on this step.
fn awaited(cluster: &Cluster, upgrade: &Upgrade, step: UpgradeStep) -> Vec<MemberName> {
    cluster.members.keys().filter(|name| owes(upgrade, name, step)).cloned().collect()
}

/// The checkpoint is recorded first, because `pg_upgrade` starts the old server and moves it.
pub fn stopping(view: &View<'_>, key: &Key) -> Step {
    if view.is_running() {
        return decision(Verdict::Demote(DemotionMode::Upgrade), UpgradeStatus::Stopping).into();
    }
    let checkpoint @ Some(_) = stopped_at(view, ControlState::ShutDown) else {
        return abort(view, key, format!("the primary on {} was not shut down cleanly", view.me.name));
    };
    let next = Upgrade { checkpoint, ..in_next_phase(view, key, UpgradePhase::Upgrading) };
    report(view, key, next, |own| own.step = UpgradeStep::Stopped)
}

fn stopped_at(view: &View<'_>, state: ControlState) -> Option<Lsn> {
    let control = view.present()?.control.as_ref()?;
    (control.state == state && !view.is_running()).then_some(control.checkpoint)
}

pub fn upgrading(view: &View<'_>, key: &Key) -> Step {
    let local = view.postgres().upgrade.filter(|local| local.stage.forbids_start());
    let built = local.filter(|local| local.stage == UpgradeStage::Built).and_then(|local| local.new_system_id);
    let error = match (&view.state.upgrade.job_error, built) {
        (Some(error), _) => error,
        (None, new_system_id @ Some(_)) => {
            let next = Upgrade { new_system_id, ..in_next_phase(view, key, UpgradePhase::Linking) };
            return report(view, key, next, |own| own.step = UpgradeStep::Linked);
        }
        (None, None) if local.is_some() => "pg_upgrade was interrupted",
        (None, None) if stopped_at(view, ControlState::ShutDown) != key.value.checkpoint => {
            "PostgreSQL was started after its shutdown"
        }
        (None, None) => return run(view, UpgradeJob::Run { plan: key.value.plan }),
    };
    abort(view, key, format!("on {}: {error}", view.me.name))
}

/// A standby that has failed or is late is cloned afterwards, unless the upgrade depends on it.
pub fn linking(view: &View<'_>, cluster: &Cluster, key: &Key) -> Step {
    let upgrade = &key.value;
    let awaited = awaited(cluster, upgrade, UpgradeStep::Linked);
    if !awaited.is_empty() && !has_lasted(view, LINK_TIMEOUT + view.state.upgrade.previous_phase_took) {
        return stay(UpgradeStatus::WaitingFor(awaited));
    }
    let is_usable =
        |name: &MemberName| cluster.member(name).is_some() && upgrade.step_of(name) >= Some(UpgradeStep::Stopped);
    if let Some(reserve) = upgrade.reserve.as_ref().filter(|reserve| !is_usable(reserve)) {
        return abort(view, key, format!("the reserve {reserve} is absent, or has not stopped in time"));
    }
    let linked = linked_standbys(view, cluster, upgrade);
    let is_strict = synchronous::is_on(view.settings) && view.settings.synchronous_mode_strict;
    if is_strict && linked.iter().all(|(_, member)| member.tags.nosync()) {
        return abort(view, key, "no standby that could confirm commits has linked its data".into());
    }
    let silent = upgrade.members.keys().find(|name| owes(upgrade, name, UpgradeStep::Linked));
    match silent.filter(|_| linked.is_empty()) {
        Some(name) => {
            abort(view, key, format!("{name} has not linked its data in time, so no standby could take over"))
        }
        None if linked.is_empty() && upgrade.members.len() > 1 => commit_alone(view, key),
        None => enter(view, key, UpgradePhase::Committed),
    }
}

fn commit_alone(view: &View<'_>, key: &Key) -> Step {
    let me = &view.me.name;
    let warning = format!(
        "no standby starts with the new data: until one streams, only {me} has the new commits, and no member can \
         take over"
    );
    let note = Note::warning(format!("major upgrade: {warning}"));
    let mut next = in_next_phase(view, key, UpgradePhase::Committed);
    next.members.entry(me.clone()).or_default().check.warnings.push(warning);
    write(key, next).note(note).into()
}

/// Linked files cannot be compared with the leader's. They are equal because the standby has stopped at the primary's
/// shutdown checkpoint.
pub fn on_standby(view: &View<'_>, cluster: &Cluster, key: &Key) -> Step {
    let (upgrade, me) = (&key.value, &view.me.name);
    let Some(checkpoint) = upgrade.checkpoint.filter(|_| owes(upgrade, me, UpgradeStep::Linked)) else {
        return wait(key);
    };
    let reached = |step| report(view, key, upgrade.clone(), |own| own.step = step);
    if let Some(stop) = stop(view) {
        return match view.live().and_then(Live::standby) {
            Some(standby) if standby.replayed > Some(checkpoint) => stop,
            Some(standby) if standby.replay_paused || standby.waits_for_delay => {
                report_error(view, key, "its replay is paused or delayed")
            }
            Some(_) | None => stay(UpgradeStatus::Replaying),
        };
    }
    let local = view.postgres().upgrade.filter(|local| local.stage.forbids_start());
    if local.is_none() && stopped_at(view, ControlState::ShutDownInRecovery) != Some(checkpoint) {
        return report_error(
            view,
            key,
            &format!("it has not stopped at the primary's shutdown checkpoint {checkpoint}"),
        );
    }
    if owes(upgrade, me, UpgradeStep::Stopped) {
        return reached(UpgradeStep::Stopped);
    }
    let api_url = cluster.leader_member().and_then(|leader| leader.api_url.clone());
    match (&view.state.upgrade.job_error, upgrade.new_system_id.zip(api_url)) {
        (Some(error), _) => report_error(view, key, error),
        (None, _) if local.is_some_and(|local| local.stage == UpgradeStage::Built) => reached(UpgradeStep::Linked),
        (None, Some((new_system_id, api_url))) => {
            run(view, UpgradeJob::Link { plan: upgrade.plan, api_url, new_system_id })
        }
        (None, None) => wait(key),
    }
}

fn report_error(view: &View<'_>, key: &Key, error: &str) -> Step {
    report(view, key, key.value.clone(), |own| own.error = Some(error.to_owned()))
}
