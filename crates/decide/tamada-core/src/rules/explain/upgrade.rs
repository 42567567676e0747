//! Explanations for a major upgrade.

use tamada_model::{Code, DataState, Diagnosis, Probe, UpgradePhase};

use crate::rules::data;
use crate::types::decision::Reason;
use crate::types::upgrade::UpgradeStatus as U;
use crate::types::view::View;

use super::remedy::clone_remedy;
use super::{Text, race, resume, why};

/// After the commit there is no abort, and without a reserve no rollback. A repair needs no login, and loses nothing.
pub(super) fn add_way_out(diagnosis: &mut Diagnosis, view: &View<'_>) {
    let upgrade = view.cluster().and_then(|cluster| cluster.upgrade.as_ref()).map(|key| &key.value);
    let Some(upgrade) = upgrade.filter(|upgrade| upgrade.phase == UpgradePhase::Starting) else { return };
    let fails = match diagnosis.code == Code::Stalled {
        true => view.postgres().logins_fail,
        false => diagnosis.code == Code::StartFailed || matches!(view.postgres().probe, Probe::Failed { .. }),
    };
    if !fails || view.system_id() != upgrade.new_system_id {
        return;
    }
    let (scope, to) = (&view.me.scope, upgrade.plan.to);
    let can_return = view.cluster().is_some_and(|cluster| cluster.rollback_obstacle().is_none());
    let back = can_return.then(|| format!("; or go back with: tamadactl upgrade {scope} --rollback"));
    diagnosis.checks_dcs = false;
    diagnosis.hint = Some(format!(
        "the upgrade goes on, with all commits, once version {to} admits clients: follow \
         \"If the new version admits no client\" in /usr/share/doc/tamada/manual/operate/major-upgrade.md{}",
        back.unwrap_or_default()
    ));
}

fn reserve(view: &View<'_>, command: &str) -> Text {
    let finalize = format!("let it join with: {command} --finalize");
    match view.cluster().map_or(DataState::Reserve, |cluster| data::state(view, cluster)) {
        DataState::Reserve if view.me.tags.nofailover() => why("this member is the reserve, but is tagged nofailover")
            .hint(format!("{finalize}; or remove the tag, to have a way back")),
        DataState::Reserve => why("this member keeps the data from before the upgrade, as the way back")
            .hint(format!("{finalize}; or go back with: {command} --rollback")),
        DataState::Unknown => why("this member is the reserve, but cannot read the data from before the upgrade")
            .hint(format!("{finalize}; or check its disk and the old version's programs, to have a way back")),
        _ => why("this member is the reserve, but no longer has the data from before the upgrade").hint(finalize),
    }
}

pub(super) fn explain(reason: &Reason, view: &View<'_>) -> Option<Text> {
    let Reason::Upgrade(status) = reason else { return None };
    let command = format!("tamadactl upgrade {}", view.me.scope);
    Some(match status {
        U::Reserve => reserve(view, &command),
        U::ReserveLost => why("only the reserve has the old version's data, and it may have accepted commits")
            .hint(format!("start it; or return to the new version, without those commits: {command} --abort")),
        U::MayNotLead(cause) => why(race::cause(cause, view)),
        U::ClusterPaused => why("the agents neither stop nor start PostgreSQL in pause").hint(resume(view)),
        U::Unrecorded => why("the upgrade may have been committed, so neither the old nor the new data is started")
            .hint("start a member that has the cluster's data; this one then follows its version"),
        U::Missed => why("this member was absent when the cluster changed its major version").hint(clone_remedy(view)),
        U::Entering(_)
        | U::Reporting
        | U::Stopping
        | U::Replaying
        | U::Running(_)
        | U::Cancelling
        | U::Waiting(_)
        | U::WaitingFor(_)
        | U::TakingLock
        | U::StartingPrimary
        | U::ReleasingLock
        | U::WaitingToClone => return None,
    })
}
