//! What `--help` shows of the definition. The man pages, the completions and the reference have all of it.

use clap::Command;
use tamada_config::help::{Width, with_overview};

use super::{ACCEPT, GROUP, IF_HARMLESS, PATRONICTL, STRICT};

const EVERYDAY: [&str; 12] = [
    "list",
    "why",
    "doctor",
    "events",
    "connect",
    "hba",
    "edit-config",
    "restart",
    "switchover",
    "backup",
    "backups",
    "member",
];
const DESTRUCTIVE: [&str; 7] =
    ["failover", "reinit", "pitr", "promote-cluster", "demote-cluster", "store recover", "remove"];
const DESTRUCTIVE_HEADING: &str = "These can lose data or destroy the cluster; read their help first:";

/// The commands that only print, to which no wanted state applies.
const LISTINGS: [&str; 14] = [
    "backups",
    "connect",
    "doctor",
    "dsn",
    "events",
    "export",
    "history",
    "list",
    "show",
    "show-config",
    "status",
    "topology",
    "version",
    "why",
];

pub fn for_screen(root: Command, prog: &str, width: Width) -> Command {
    let names = root.get_subcommands().map(Command::get_name);
    let others = Vec::from_iter(names.filter(|name| !EVERYDAY.contains(name) && !DESTRUCTIVE.contains(name)));
    let overview = [
        width.paragraph("`tamada init` creates a cluster, and adds or replaces a host."),
        width.commands("Everyday commands:", &root, &EVERYDAY),
        width.paragraph(&format!("Other commands:\n  {}", others.join(", "))),
        width.commands(DESTRUCTIVE_HEADING, &root, &DESTRUCTIVE),
        width.paragraph(&format!(
            "`{prog} help COMMAND` describes a command. In a Citus formation, add --group NUMBER after the command."
        )),
    ];
    let store = |store: Command| {
        let safe = width.commands("Commands:", &store, &["status", "add", "promote", "remove"]);
        let destructive = width.commands("This can give two primaries; read its help first:", &store, &["recover"]);
        with_overview(store, &[safe, destructive])
    };
    let root = root.mut_args(|arg| if arg.get_id() == STRICT { arg.hide(prog != PATRONICTL) } else { arg });
    with_overview(width.apply(root), &overview).mut_subcommands(|command| {
        let command = if command.get_name() == "store" { store(command) } else { command };
        with_own_flags(command, width, prog == PATRONICTL)
    })
}

/// Hides the options that do not matter to the command. It still accepts them.
fn with_own_flags(command: Command, width: Width, is_patronictl: bool) -> Command {
    let only_prints = LISTINGS.contains(&command.get_name()) || command.is_subcommand_required_set();
    width.apply(command).mut_subcommands(|inner| with_own_flags(inner, width, is_patronictl)).mut_args(|arg| match arg
        .get_id()
        .as_str()
    {
        GROUP => arg.hide(true),
        STRICT => arg.hide(only_prints || !is_patronictl),
        IF_HARMLESS => arg.hide(!is_patronictl),
        ACCEPT => arg.hide(is_patronictl),
        _ => arg,
    })
}

#[cfg(test)]
mod tests {
    fn help(line: &str) -> String {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        crate::cli::parse("tamadactl", &words).err().expect("not a command").to_string()
    }

    #[test]
    fn every_command_is_on_the_page_above_it() {
        let root = crate::cli::definition("tamadactl");
        for (parent, line) in [(&root, "--help"), (root.find_subcommand("store").unwrap(), "store --help")] {
            let page = help(line);
            for name in parent.get_subcommands().map(clap::Command::get_name) {
                assert!([" ", ",", "\n"].iter().any(|end| page.contains(&format!(" {name}{end}"))), "{name}");
            }
        }
    }

    #[test]
    fn an_option_that_is_not_listed_is_accepted() {
        let listed = |line| ["--group", "--strict", "--format"].map(|option| help(line).contains(option));
        assert_eq!(listed("why --help"), [false, false, true]);
        assert_eq!(listed("hba --help"), [false, false, false]);
        assert_eq!(listed("pause --help"), [false, false, true]);
        let words = ["dsn", "--group", "1", "--strict", "-f", "json"].map(str::to_owned);
        assert!(crate::cli::parse("tamadactl", &words).is_ok());
    }
}
