//! What every command's `--help` has besides its options: first what the command can lose, and last an example and its
//! page of the manual.

use clap::Command;

pub const MANUAL: &str = "/usr/share/doc/tamada/manual/";

/// A test in the crate `tamada` requires one for every command, parses its examples, and opens its page.
pub struct Help {
    command: &'static str,
    page: &'static str,
    examples: &'static [&'static str],
    caution: Option<&'static str>,
}

impl Help {
    /// `command` is as typed, such as `tamada init add`. `page` is a path in the manual, which `#` and the text of a
    /// heading may follow. The examples are for the cluster `main` from `tamada init`, with db1, db2 and a witness.
    pub const fn new(command: &'static str, page: &'static str, examples: &'static [&'static str]) -> Self {
        Self { command, page, examples, caution: None }
    }

    /// For a command that can lose commits, delete data or give two primaries. clap does not wrap the text.
    pub const fn caution(self, text: &'static str) -> Self {
        Self { caution: Some(text), ..self }
    }

    /// The examples and the page.
    pub fn footer(&self) -> String {
        let page = match self.page.split_once('#') {
            Some((page, heading)) => format!("\"{heading}\" in\n{MANUAL}{page}"),
            None => format!("{MANUAL}{}", self.page),
        };
        format!("Example:\n  {}\n\nSee {page}", self.examples.join("\n  "))
    }

    pub fn add_to(&self, command: Command) -> Command {
        let command = command.after_help(self.footer());
        match self.caution {
            Some(text) => command.before_help(format!("Caution: {text}")),
            None => command,
        }
    }
}

/// Gives the command that is typed as `name`, and each of its subcommands, its row of `table`.
pub fn add_all(table: &[Help], name: &str, command: Command) -> Command {
    let command = command.mut_subcommands(|inner| {
        let name = format!("{name} {}", inner.get_name());
        add_all(table, &name, inner)
    });
    match table.iter().find(|help| help.command == name) {
        Some(help) => help.add_to(command),
        None => command,
    }
}
