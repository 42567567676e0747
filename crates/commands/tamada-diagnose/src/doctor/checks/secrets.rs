//! Checks that every member can decrypt the cluster's secrets, and has applied them, and that the backups are
//! encrypted with a passphrase that the operator has.

use tamada_config::backup_repository::may_encrypt;
use tamada_config::secrets::{Name, Sealed};
use tamada_wire::diagnostics::SecretsStatus;

use super::Input;
use crate::doctor::finding::{Code, Findings};
use crate::doctor::observe::MemberFacts;

const COPY_SECTION: &str =
    "copy the secrets section from the file of another database host, and send SIGHUP to the agent";

pub fn check(input: &Input<'_>, findings: &mut Findings) {
    let sealed = Sealed::of(&input.cluster.keys);
    let stored = Name::ALL.into_iter().filter(|name| sealed.key_id(*name).is_some());
    for member in input.cluster.members.iter().filter(|member| member.diagnostics.is_ok()) {
        let name = member.name.as_str();
        let unreadable = stored.clone().find(|secret| sealed.key_id(*secret) != key_id(member, *secret));
        if let Some(secret) = unreadable {
            let (cause, hint) = match (status(member), key_id(member, secret)) {
                (None, _) => ("it runs an older Tamada".to_owned(), "upgrade Tamada on that host"),
                (Some(_), None) => (format!("its file has no {}", secret.key_setting()), COPY_SECTION),
                (Some(_), Some(_)) => (format!("it has another {}", secret.key_setting()), COPY_SECTION),
            };
            let message = format!("{name} cannot decrypt the cluster's secret {}, because {cause}", secret.text());
            findings.warn(Code::SecretsKeyWrong, message).on(name).hint(hint);
        } else if let Some(leader) = input.leader().filter(|_| stored.clone().next().is_none()) {
            let differs = |secret: &Name| key_id(leader, *secret).is_some_and(|id| Some(id) != key_id(member, *secret));
            if let Some(secret) = Name::ALL.into_iter().find(differs).filter(|_| status(member).is_some()) {
                let (setting, leader) = (secret.key_setting(), &leader.name);
                let message = format!("{name} lacks the {setting} of {leader}, so passwords cannot be rotated");
                findings.warn(Code::SecretsKeyWrong, message).on(name).hint(COPY_SECTION);
            }
        }
        for pending in status(member).iter().flat_map(|status| &status.pending) {
            let hint = "remove the cause; the agent retries every 5 s";
            findings.warn(Code::SecretsNotApplied, format!("{name} {pending}")).on(name).hint(hint);
        }
    }
    encryption(input, &sealed, findings);
}

/// Both cures store the passphrase as a secret of the cluster, so a cluster without `secrets.key` is left out.
fn encryption(input: &Input<'_>, sealed: &Sealed, findings: &mut Findings) {
    let (scope, leader) = (input.ctl.scope, input.leader().filter(|leader| key_id(leader, Name::Passphrase).is_some()));
    let config = input.cluster.keys.config.as_ref();
    match leader.and_then(|leader| status(leader)?.encrypts_backups) {
        Some(true) if sealed.key_id(Name::Passphrase).is_none() => {
            let message = "no backup can be restored without the passphrase, which may exist only on the hosts";
            findings.warn(Code::PassphraseUnconfirmed, message).hint(format!(
                "keep {scope}/ca off the hosts, and run from there: ssh HOST sudo {} <{scope}/ca/backup-passphrase",
                input.ctl.command("backups passphrase")
            ));
        }
        Some(false) if config.is_some_and(|config| may_encrypt(&config.value)) => {
            findings.warn(Code::BackupsUnencrypted, "the backups are not encrypted").hint(format!(
                "move to an empty repository: {} --repo NEW --encrypt; or accept that: {} -s backup.encrypted=false",
                input.ctl.command("backups setup"),
                input.edit_config()
            ));
        }
        Some(_) | None => {}
    }
}

fn status(member: &MemberFacts) -> Option<&SecretsStatus> {
    member.facts()?.secrets.as_ref()
}

fn key_id(member: &MemberFacts, secret: Name) -> Option<&str> {
    status(member)?.key_ids.get(secret.key_setting()).map(String::as_str)
}
