//! The `tamadactl` commands that the page offers in place of buttons.
//!
//! They are pasted into a shell, and names come from the DCS. So every name is quoted, and none can pass for an option.
//! No command has `--force`: `tamadactl` checks the cluster again and asks.

use serde_json::{Value, json};
use tamada_diagnose::{upgrade, way_back};
use tamada_model::{Action, Cluster, Ctl, Ongoing, shell_word};

use crate::member::MemberView;
use crate::overview::Overview;

/// These take the cluster from the host's configuration, or from the directory of `tamada init`.
const DAY_TWO: [(Option<Action>, &str, &str); 3] = [
    (Some(Action::RotatePassword), "Rotate a password", "sudo tamadactl password rotate replication"),
    (None, "Add a host, where tamada init ran", "tamada init add DIRECTORY NAME=ADDRESS"),
    (None, "Change a host's address, where tamada init ran", "tamada init replace DIRECTORY NAME=ADDRESS"),
];

pub struct Commands<'a>(pub Ctl<'a>);

impl Commands<'_> {
    /// `sudo tamadactl VERB SCOPE ARGUMENTS…`. An ordinary user cannot read the installed configuration.
    pub fn line(&self, verb: &str, arguments: &[&str]) -> String {
        self.with_options(verb, "", arguments)
    }

    fn with_options(&self, verb: &str, options: &str, arguments: &[&str]) -> String {
        // Without a group, these cover the whole formation.
        let group = self.0.group.filter(|_| !matches!(verb, "why" | "doctor"));
        let (command, words) = (Ctl::in_group(group, verb), [&[self.0.scope], arguments].concat());
        let separator = if words.iter().any(|word| word.starts_with('-')) { " --" } else { "" };
        format!(
            "sudo {command}{options}{separator} {}",
            words.into_iter().map(shell_word).collect::<Vec<_>>().join(" ")
        )
    }

    fn with_candidate(&self, verb: &str, name: &str) -> String {
        self.with_options(verb, &format!(" --candidate={}", shell_word(name)), &[])
    }

    pub fn for_cluster(&self, overview: &Overview<'_>, has_scheduled_switchover: bool) -> Value {
        if overview.facts.dcs_error.is_some() {
            return json!([
                action("Explain the members' states", self.line("why", &[])),
                action("Check the DCS nodes and the members", self.line("doctor", &[])),
            ]);
        }
        if overview.facts.keys.active_pitr().is_some() {
            let mut actions = vec![action("Follow, confirm or retry the recovery", self.line("pitr --resume", &[]))];
            if way_back::abort_obstacle(overview.facts.keys).is_none() {
                actions.push(action("Abort the recovery", self.line("pitr --abort", &[])));
            }
            actions.push(action("List the backups", self.line("backups", &[])));
            return actions.into();
        }
        if upgrade::interrupting(overview.facts.keys).is_some() {
            return self.for_upgrade(overview).into();
        }
        let pause = match overview.mode.pause {
            true => action("Turn automatic failover on", self.line("resume", &[])),
            false => action("Turn automatic failover off", self.line("pause", &[])),
        };
        let (rolling, restart) = (Some(Action::RollingRestart), |options| self.with_options("restart", options, &[]));
        let allow = format!("sudo {} 'hostssl DB USER ADDRESS/BITS scram-sha-256'", self.0.bare("hba add"));
        let offers = [
            (None, pause),
            (rolling, action("Apply pending restarts or a minor upgrade", restart(" --rolling"))),
            (rolling, action("Restart all members, one by one", restart(" --rolling --all"))),
            (None, action("Change the configuration", self.line("edit-config", &[]))),
            (None, action("List the backups", self.line("backups", &[]))),
            (None, action("List all events", self.line("events", &[]))),
            (None, action("Send a test notification", self.line("notify test", &[]))),
            (None, action("List the rules for clients", self.line("hba list", &[]))),
            (Some(Action::EditHba), action("Allow clients", allow)),
        ];
        let day_two = DAY_TWO.map(|(row, label, command)| (row, action(label, command.to_owned())));
        let mut actions = permitted(overview.facts.keys, offers.into_iter().chain(day_two));
        actions.splice(..0, self.for_upgrade(overview));
        if has_scheduled_switchover {
            actions.insert(0, action("Cancel the scheduled switchover", self.line("flush", &["switchover"])));
        }
        actions.into()
    }

    fn for_upgrade(&self, overview: &Overview<'_>) -> Vec<Value> {
        let Some(upgrade) = upgrade::unfinished(overview.facts.keys) else { return Vec::new() };
        let can_roll_back = overview.facts.keys.rollback_obstacle().is_none();
        let actions = [
            (upgrade.phase.is_active(), "Follow the upgrade", "upgrade"),
            (upgrade.phase.can_be_aborted(), "Abort the upgrade", "upgrade --abort"),
            (!upgrade.phase.is_active(), "Finalize the upgrade", "upgrade --finalize"),
            (can_roll_back, "Roll the upgrade back; later commits are lost", "upgrade --rollback"),
        ];
        actions
            .iter()
            .filter(|(applies, ..)| *applies)
            .map(|(_, label, verb)| action(label, self.line(verb, &[])))
            .collect()
    }

    /// Every command but `why` needs the DCS. None is offered for a member that an operation has stopped.
    pub fn for_member(&self, member: &MemberView, overview: &Overview<'_>) -> Value {
        let (name, keys) = (member.name(), overview.facts.keys);
        let mut offers = vec![(None, action("Explain its state", self.line("why", &[name])))];
        let is_stopped = keys.ongoing().any(|ongoing| matches!(ongoing, Ongoing::Recovery | Ongoing::UpgradeStopped));
        if overview.facts.dcs_error.is_some() || is_stopped || upgrade::is_reserve(keys, name) {
            return permitted(keys, offers).into();
        }
        let has_leader = overview.members.iter().any(|other| other.is_leader && other.responds);
        if member.responds && !member.is_leader {
            offers.push(match has_leader {
                true => {
                    (Some(Action::Switchover), action("Make it the leader", self.with_candidate("switchover", name)))
                }
                false => {
                    let absent = Some(keys.absent_names().join(" or ")).filter(|names| !names.is_empty());
                    let unless =
                        absent.map(|names| format!(", which the return of {names} may avoid")).unwrap_or_default();
                    let label = format!("Promote it; commits that it lacks are lost{unless}");
                    (None, action(&label, self.with_candidate("failover", name)))
                }
            });
        }
        if member.responds {
            offers.push((Some(Action::Restart), action("Restart PostgreSQL", self.line("restart", &[name]))));
            offers.push((None, action("Reload its configuration", self.line("reload", &[name]))));
        }
        if member.responds && has_leader && !member.is_leader {
            let label = match tamada_diagnose::host_hint::reinit_may_discard(keys, &name.into()) {
                true => "Discard any commits that only it has, and clone it again",
                false => "Delete its data and clone it again",
            };
            offers.push((Some(Action::Reinit), action(label, self.line("reinit", &[name]))));
        }
        let remove = action("Remove it from the cluster", self.line("member remove", &[name]));
        offers.push((Some(Action::RemoveMember), remove));
        permitted(keys, offers).into()
    }
}

/// Leaves out the commands that would be refused. One without a row in the table never is.
fn permitted(keys: &Cluster, offers: impl IntoIterator<Item = (Option<Action>, Value)>) -> Vec<Value> {
    let offers = offers.into_iter().filter(|(row, _)| row.is_none_or(|row| keys.blocker(row).is_none()));
    offers.map(|(_, offer)| offer).collect()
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
    fn no_command_is_offered_that_the_agents_would_refuse() {
        let offered = |check_only: bool| {
            let upgrade = json!({"id": 1, "from": "15", "to": "18", "phase": "checking", "check_only": check_only,
                "since": "2030-01-31 12:00:00+00:00", "leader": "a", "members": {}, "old_system_id": "7000000000000000001"});
            let offers = [(None, json!("why")), (Some(Action::Restart), json!("restart"))];
            permitted(&tamada_wire::fixture::cluster(&[("upgrade", upgrade)]), offers)
        };
        assert_eq!(offered(true), ["why", "restart"]);
        assert_eq!(offered(false), ["why"]);
    }

    #[test]
    fn a_command_for_one_citus_group_names_it() {
        let commands = Commands(Ctl::new("main", Some(2)));
        assert_eq!(commands.with_candidate("failover", "b"), "sudo tamadactl failover --group 2 --candidate=b main");
        assert_eq!(commands.line("why", &["b"]), "sudo tamadactl why main b");
    }

    #[test]
    fn a_name_cannot_pass_for_an_option() {
        let commands = Commands(Ctl::new("main", None));
        assert_eq!(commands.line("reinit", &["db1"]), "sudo tamadactl reinit main db1");
        assert_eq!(commands.line("reinit", &["--force"]), "sudo tamadactl reinit -- main --force");
        assert_eq!(commands.with_candidate("failover", "--force"), "sudo tamadactl failover --candidate=--force main");
    }
}
