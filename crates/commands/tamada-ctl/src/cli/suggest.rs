//! Corrects clap's suggestions, which are loose: it offers `pause` for `status`.

use clap::error::{ContextKind, ContextValue, ErrorKind};

/// The commands that are harmless if they were not meant. `store` alone only prints its help.
const READ_ONLY: [&str; 12] = [
    "backups",
    "connect",
    "doctor",
    "dsn",
    "history",
    "list",
    "show-config",
    "status",
    "store",
    "topology",
    "version",
    "why",
];

/// Keeps the suggestion of a command that changes the cluster only if the word is one keystroke away from it.
pub fn safely(mut error: clap::Error, prog: &str) -> clap::Error {
    let Some(word) = error.get(ContextKind::InvalidSubcommand).map(|word| word.to_string().to_lowercase()) else {
        return error;
    };
    let similar = error.remove(ContextKind::SuggestedSubcommand);
    if word == "status" {
        let tip = format!("'{prog} list' shows the members, and '{prog} why' explains their states");
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    } else if let Some(ContextValue::Strings(mut commands)) = similar {
        commands.retain(|command| READ_ONLY.contains(&command.as_str()) || strsim::osa_distance(&word, command) <= 1);
        if !commands.is_empty() {
            error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(commands));
        }
    }
    error
}

/// Names this command's option for one that is common elsewhere.
pub fn for_option(mut error: clap::Error, root: &clap::Command, words: &[String]) -> clap::Error {
    let given = error.get(ContextKind::InvalidArg).filter(|_| error.kind() == ErrorKind::UnknownArgument);
    let (long, value) = match given.map(ToString::to_string).as_deref() {
        Some("--dry-run") => ("check", ""),
        Some("--check") => ("dry-run", ""),
        Some("--json") => ("format", " json"),
        Some(_) | None => return error,
    };
    let command = words.iter().fold(root, |command, word| command.find_subcommand(word).unwrap_or(command));
    if command.get_arguments().any(|arg| arg.get_long() == Some(long)) {
        error.remove(ContextKind::SuggestedArg);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![format!("use '--{long}{value}'").into()]));
    }
    error
}

/// Adds a tip where clap's message does not show what to do.
pub fn for_mistake(mut error: clap::Error, words: &[String]) -> clap::Error {
    let has = |command: [&str; 2]| words.windows(2).any(|pair| pair == command);
    let is_extra_word = error.kind() == ErrorKind::UnknownArgument
        && error.get(ContextKind::InvalidArg).is_some_and(|word| !word.to_string().starts_with('-'));
    let tip = if is_extra_word && (has(["hba", "add"]) || has(["hba", "remove"])) {
        "put the whole rule in quotes"
    } else if super::BACKUPS_VERBS.into_iter().any(|verb| has(["backup", verb])) {
        "the commands are 'backups setup' and 'backups verify'; 'backup' takes a backup"
    } else if error.kind() == ErrorKind::InvalidSubcommand && has(["notify", "command"]) {
        "set notify.command in each member's file, and reload; a program cannot be set through the DCS"
    } else if error.get(ContextKind::InvalidSubcommand).is_some_and(|word| word.to_string() == "free-space") {
        "on the host whose disk is full, run: sudo -u postgres tamada free-space"
    } else if error.get(ContextKind::InvalidSubcommand).is_some_and(|word| word.to_string() == "init")
        || has(["member", "add"])
    {
        "'tamada init' creates a cluster, and 'tamada init add' adds a host to it"
    } else if has(["member", "list"]) {
        "the command 'list' shows the members"
    } else {
        return error;
    };
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    error
}

#[cfg(test)]
mod tests {
    fn message(line: &str) -> String {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        crate::cli::parse("tamadactl", &words).err().expect("not a command").to_string()
    }

    #[test]
    fn a_change_is_suggested_only_for_its_typo() {
        for (line, command, is_suggested) in [
            ("status", "'pause'", false),
            ("status", "'tamadactl list'", true),
            ("start", "'restart'", false),
            ("restore", "'restart'", false),
            ("init", "'reinit'", false),
            ("promote", "'promote-cluster'", false),
            ("store restore", "'remove'", false),
            ("backup setup --repo /r", "'backups setup'", true),
            ("apply c.yml --dry-run", "'--check'", true),
            ("pause --dry-run", "'--check'", false),
            ("list --json", "'--format json'", true),
            ("puase", "'pause'", true),
            ("swichover", "'switchover'", true),
            ("hist", "'history'", true),
        ] {
            assert_eq!(message(line).contains(command), is_suggested, "{}", message(line));
        }
    }
}
