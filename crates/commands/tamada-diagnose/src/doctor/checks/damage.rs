//! Turns a check that has failed on damaged data into a finding.

use tamada_wire::diagnostics::Unread;

use super::Input;
use crate::doctor::finding::{Code, Findings, Severity};

/// Records that a check lacks a fact of this member.
pub fn report_unread(input: &Input<'_>, findings: &mut Findings, name: &str, unread: &Unread) {
    // Reads PostgreSQL's error as agents up to 0.6.0 quote it, so that a damaged leader stays critical in an upgrade.
    let quoted = unread.error.rsplit_once("(SQLSTATE ");
    let of_older_agent =
        quoted.is_some_and(|(text, code)| tamada_model::proves_damage(code.trim_end_matches(')'), text));
    if !unread.proves_damage.unwrap_or(of_older_agent) {
        return findings.not_checked_on(name, &unread.error);
    }
    let status = if input.is_leader(name) { Severity::Critical } else { Severity::Warning };
    let message = format!("{name} has damaged or missing files: {}", unread.error);
    findings.retain(|earlier| earlier.code != Some(Code::DataDamaged) || earlier.members != [name]);
    findings.add(status, Code::DataDamaged, message).on(name).hint(cure(input, name));
}

pub fn cure(input: &Input<'_>, name: &str) -> String {
    let reinit = format!("{} {}", input.ctl.command("reinit"), tamada_model::shell_word(name));
    match input.is_leader(name) {
        true => format!(
            "if a standby is intact, promote it: {} --candidate NAME, and then {reinit}; otherwise restore a backup",
            input.ctl.command("failover")
        ),
        false => format!("if the leader is intact: {reinit}"),
    }
}
