//! The first help page, which groups the commands by task.

use clap::Command;

const TASKS: [(&str, &[&str]); 7] = [
    ("See what is going on", &["list", "topology", "why", "doctor", "events", "history", "version"]),
    ("Connect applications", &["connect", "dsn", "query", "hba", "pooler"]),
    ("Configure", &["show-config", "edit-config", "export", "apply", "reload", "password", "notify"]),
    ("Change the leader", &["switchover", "failover", "promote-cluster", "demote-cluster"]),
    ("Maintain", &["restart", "reinit", "pause", "resume", "flush", "upgrade"]),
    ("Back up and restore", &["backup", "backups", "pitr"]),
    ("Change the membership", &["member", "store", "remove"]),
];

pub fn template(commands: &[Command], prog: &str) -> String {
    let line = |name: &&str| {
        let about = commands.iter().find(|command| command.get_name() == *name)?.get_about()?;
        Some(format!("  {name:17}{about}\n"))
    };
    let tasks = TASKS.map(|(task, names)| format!("{task}:\n{}", names.iter().filter_map(line).collect::<String>()));
    format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{}\nOptions:\n{{options}}\n\n\
         `{prog} help COMMAND` describes a command.\n\
         `tamada init` creates a cluster, and `tamada init add` adds a host to it.{{after-help}}",
        tasks.join("\n")
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_command_belongs_to_one_task() {
        for command in crate::cli::definition("tamadactl").get_subcommands() {
            let tasks = super::TASKS.iter().filter(|(_, names)| names.contains(&command.get_name()));
            assert_eq!(tasks.count(), 1, "{command}");
        }
    }
}
