//! The findings about which cluster owns the stanza, and about an isolated copy.

use tamada_wire::backup_tasks::BackupTasks;
use tamada_wire::stanza::Ownership;

use super::Input;
use crate::backups;
use crate::doctor::finding::{Code, Findings, Severity};

/// The code of the finding about a stanza that is not this cluster's alone.
pub fn code(own: &Ownership) -> Code {
    if own.rival.is_some() { Code::StanzaConflict } else { Code::StanzaPending }
}

pub fn ownership(input: &Input<'_>, tasks: &BackupTasks, findings: &mut Findings) {
    let Some(own) = backups::ownership(&input.cluster.keys, tasks) else { return };
    if let Some(conflict) = own.conflict() {
        findings.add_as_event(code(own), conflict).hint(own.remedy(input.ctl));
    } else if let Some(error) = &own.owner_error {
        let message = format!("archiving waits until the stanza's owner is known: {error}");
        findings.warn(code(own), message).hint("fix the cause; pg_wal grows until then");
    } else if own.withheld {
        let message = "archiving waits to see whether another cluster still uses the stanza";
        let hint = "this takes about 90 s, and needs a repository that this cluster can write to";
        findings.warn(code(own), message).hint(hint);
    }
    if let Some(error) = &own.record_error {
        let message = format!("the leader cannot store the cluster's settings in the backup repository: {error}");
        let hint =
            "fix the cause; until then a restore brings back older settings, and cannot see that this cluster runs";
        findings.warn(Code::SettingsNotSaved, message).hint(hint);
    }
}

pub fn isolation(input: &Input<'_>, findings: &mut Findings) {
    if input.cluster.keys.config.as_ref().is_some_and(|config| tamada_config::restored::is_isolated(&config.value)) {
        let message = "this cluster is an isolated copy: it runs no subscription, job or parallel query";
        let (edit, restart) = (input.edit_config(), input.rolling_restart());
        let hint = format!("once those cannot reach production: {edit} -s isolated=null; {restart}");
        findings.add(Severity::Note, Code::Isolated, message).hint(hint);
    }
}
