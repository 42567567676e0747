//! The findings of a major upgrade.

use tamada_model::FollowUp;

use super::Input;
use crate::doctor::finding::{Code, Findings, Severity};
use crate::upgrade::{follow_ups, next_step, state, unfinished};

pub fn progress(input: &Input<'_>, findings: &mut Findings) {
    left_to_do(input, findings);
    let Some(upgrade) = unfinished(&input.cluster.keys) else { return };
    let (to, phase) = (upgrade.plan.to, upgrade.phase);
    let message =
        |what: &str| format!("the upgrade to PostgreSQL {to} {what}: {}", state(&input.cluster.keys, upgrade));
    let finding = match upgrade.held_reserve() {
        _ if phase.interrupts_writes() => findings.add(Severity::Critical, Code::Upgrade, message("has paused writes")),
        Some(reserve) => {
            let message = format!(
                "{reserve} is the reserve of the upgrade to PostgreSQL {to}: it stays stopped, and its slot retains WAL"
            );
            findings.warn(Code::UpgradeReserve, message).on(reserve.as_str())
        }
        None if phase.is_active() => findings.add(Severity::Note, Code::Upgrade, message("is in progress")),
        None => findings.warn(Code::Upgrade, message("is not finalized")),
    };
    finding.hint = next_step(&input.cluster.keys, upgrade, &format!("tamadactl upgrade {}", input.ctl.scope));
}

fn left_to_do(input: &Input<'_>, findings: &mut Findings) {
    let Some(key) = &input.cluster.keys.upgrade else { return };
    for (step, left, hint) in follow_ups(&key.value, &format!("tamadactl upgrade {}", input.ctl.scope)) {
        let (status, code) = match step {
            FollowUp::Statistics => (Severity::Warning, Code::UpgradeStatistics),
            FollowUp::ExtensionUpdates => (Severity::Warning, Code::UpgradeExtensions),
            FollowUp::OldExtensions => (Severity::Note, Code::UpgradeExtensions),
            FollowUp::Rebuilds => (Severity::Warning, Code::UpgradeRebuild),
        };
        findings.add(status, code, format!("after the major upgrade, {left}")).hint(hint);
    }
}

/// Removes the findings that only repeat that a member stays stopped on purpose.
pub fn excuse_stopped(input: &Input<'_>, findings: &mut Findings) {
    findings.retain(|finding| {
        !(matches!(finding.code, Some(Code::PostgresNotRunning | Code::NotChecked))
            && matches!(&finding.members[..], [name] if input.cluster.keys.stays_stopped(&name.as_str().into())))
    });
}
