//! The `tamadactl` commands that the page offers in place of buttons.
//!
//! They are pasted into a shell, and names come from the DCS. So every name is quoted, and none can pass for an option.
//! No command has `--force`: `tamadactl` checks the cluster again and asks.

use serde_json::{Value, json};
use tamada_diagnose::upgrade;
use tamada_model::shell_word;

use crate::member::MemberView;
use crate::overview::Overview;

/// These take the cluster from the host's configuration, or from the directory of `tamada init`.
const DAY_TWO: [(&str, &str); 4] = [
    ("Allow clients", "sudo tamadactl hba add 'hostssl DB USER ADDRESS/BITS scram-sha-256'"),
    ("Rotate a password", "sudo tamadactl password rotate replication"),
    ("Add a host, where tamada init ran", "tamada init add DIRECTORY NAME=ADDRESS"),
    ("Change a host's address, where tamada init ran", "tamada init replace DIRECTORY NAME=ADDRESS"),
];

pub struct Commands<'a> {
    pub scope: &'a str,
}

impl Commands<'_> {
    /// `sudo tamadactl VERB SCOPE ARGUMENTS…`. An ordinary user cannot read the installed configuration.
    pub fn line(&self, verb: &str, arguments: &[&str]) -> String {
        let words = [&[self.scope], arguments].concat();
        let separator = if words.iter().any(|word| word.starts_with('-')) { " --" } else { "" };
        format!("sudo tamadactl {verb}{separator} {}", words.into_iter().map(shell_word).collect::<Vec<_>>().join(" "))
    }

    fn with_candidate(&self, verb: &str, name: &str) -> String {
        self.line(&format!("{verb} --candidate={}", shell_word(name)), &[])
    }

    pub fn for_cluster(&self, overview: &Overview<'_>, has_scheduled_switchover: bool) -> Value {
        if overview.facts.dcs_error.is_some() {
            return json!([
                action("Explain the members' states", self.line("why", &[])),
                action("Check the DCS nodes and the members", self.line("doctor", &[])),
            ]);
        }
        if overview.facts.keys.active_pitr().is_some() {
            return json!([
                action("Follow, confirm or retry the recovery", self.line("pitr --resume", &[])),
                action("Abort the recovery", self.line("pitr --abort", &[])),
                action("List the backups", self.line("backups", &[])),
            ]);
        }
        if upgrade::interrupting(overview.facts.keys).is_some() {
            return self.for_upgrade(overview).into();
        }
        let pause = match overview.mode.pause {
            true => action("Turn automatic failover on", self.line("resume", &[])),
            false => action("Turn automatic failover off", self.line("pause", &[])),
        };
        let mut actions = vec![
            pause,
            action("Apply pending restarts or a minor upgrade", self.line("restart --rolling", &[])),
            action("Restart all members, one by one", self.line("restart --rolling --all", &[])),
            action("Change the configuration", self.line("edit-config", &[])),
            action("List the backups", self.line("backups", &[])),
            action("List all events", self.line("events", &[])),
            action("Send a test notification", self.line("notify test", &[])),
            action("List the rules for clients", self.line("hba list", &[])),
        ];
        actions.extend(DAY_TWO.map(|(label, command)| action(label, command.to_owned())));
        actions.splice(..0, self.for_upgrade(overview));
        if has_scheduled_switchover {
            actions.insert(0, action("Cancel the scheduled switchover", self.line("flush", &["switchover"])));
        }
        actions.into()
    }

    fn for_upgrade(&self, overview: &Overview<'_>) -> Vec<Value> {
        let Some(upgrade) = upgrade::unfinished(overview.facts.keys) else { return Vec::new() };
        let actions = [
            (upgrade.phase.is_active(), "Follow the upgrade", "upgrade"),
            (upgrade.phase.can_be_aborted(), "Abort the upgrade", "upgrade --abort"),
            (!upgrade.phase.is_active(), "Finalize the upgrade", "upgrade --finalize"),
            (upgrade.held_reserve().is_some(), "Roll the upgrade back; later commits are lost", "upgrade --rollback"),
        ];
        actions
            .iter()
            .filter(|(applies, ..)| *applies)
            .map(|(_, label, verb)| action(label, self.line(verb, &[])))
            .collect()
    }

    /// Every command but `why` needs the DCS, and must wait for the end of a recovery or an upgrade.
    pub fn for_member(&self, member: &MemberView, overview: &Overview<'_>) -> Value {
        let name = member.name();
        let mut actions = vec![action("Explain its state", self.line("why", &[name]))];
        let keys = overview.facts.keys;
        let is_upgrading = upgrade::interrupting(keys).is_some() || upgrade::is_reserve(keys, name);
        if overview.facts.dcs_error.is_some() || keys.active_pitr().is_some() || is_upgrading {
            return actions.into();
        }
        let remove = action("Remove it from the cluster", self.line("member remove", &[name]));
        if !member.responds {
            actions.push(remove);
            return actions.into();
        }
        let has_leader = overview.members.iter().any(|other| other.is_leader && other.responds);
        if !member.is_leader {
            actions.push(match has_leader {
                true => action("Make it the leader", self.with_candidate("switchover", name)),
                false => action("Promote it; commits that it lacks are lost", self.with_candidate("failover", name)),
            });
        }
        actions.push(action("Restart PostgreSQL", self.line("restart", &[name])));
        actions.push(action("Reload its configuration", self.line("reload", &[name])));
        if has_leader && !member.is_leader {
            actions.push(action("Delete its data and clone it again", self.line("reinit", &[name])));
        }
        actions.push(remove);
        actions.into()
    }
}

fn action(label: &str, command: String) -> Value {
    json!({"label": label, "command": command})
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_shell_reads_any_name_as_one_word() {
        for name in ["db-1.example", "", "a b", "it's", "$(echo x)`echo y`;*", "\"\\", "a\nb\x03\u{85}", "бд"] {
            let word = shell_word(name);
            assert!(!word.contains(char::is_control), "{word}");
            let output = Command::new("bash").args(["-c", &format!("printf '[%s]' {word}")]).output().unwrap();
            assert_eq!(String::from_utf8_lossy(&output.stdout), format!("[{name}]"));
        }
    }

    #[test]
    fn a_name_cannot_pass_for_an_option() {
        let commands = Commands { scope: "main" };
        assert_eq!(commands.line("reinit", &["db1"]), "sudo tamadactl reinit main db1");
        assert_eq!(commands.line("reinit", &["--force"]), "sudo tamadactl reinit -- main --force");
        assert_eq!(commands.with_candidate("failover", "--force"), "sudo tamadactl failover --candidate=--force main");
    }
}
