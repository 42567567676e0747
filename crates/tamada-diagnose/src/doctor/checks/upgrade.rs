//! The findings of a major upgrade.

use super::Input;
use crate::doctor::finding::{Code, Findings, Status};
use crate::upgrade::{next_step, state, unfinished};

pub fn progress(input: &Input<'_>, findings: &mut Findings) {
    let Some(upgrade) = unfinished(&input.cluster.keys) else { return };
    let (to, phase) = (upgrade.plan.to, upgrade.phase);
    let message = |what: &str| format!("the upgrade to PostgreSQL {to} {what}: {}", state(upgrade));
    let finding = match upgrade.held_reserve() {
        _ if phase.interrupts_writes() => findings.add(Status::Critical, Code::Upgrade, message("has paused writes")),
        Some(reserve) => {
            let message = format!(
                "{reserve} is the reserve of the upgrade to PostgreSQL {to}: it stays stopped, and its slot retains WAL"
            );
            findings.add(Status::Warning, Code::UpgradeReserve, message).on(reserve.as_str())
        }
        None if phase.is_active() => findings.add(Status::Note, Code::Upgrade, message("is in progress")),
        None => findings.add(Status::Warning, Code::Upgrade, message("is not finalized")),
    };
    finding.hint = next_step(&input.cluster.keys, upgrade, &format!("tamadactl upgrade {}", input.scope));
}

/// Removes the findings that only repeat that a member stays stopped on purpose.
pub fn excuse_stopped(input: &Input<'_>, findings: &mut Findings) {
    findings.retain(|finding| {
        !(matches!(finding.code, Some(Code::PostgresNotRunning | Code::NotChecked))
            && matches!(&finding.members[..], [name] if input.cluster.keys.stays_stopped(&name.as_str().into())))
    });
}
