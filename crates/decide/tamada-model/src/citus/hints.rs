//! Adds `--group` to the `tamadactl` commands in a message. The log, the REST API, the dashboard and `tamadactl` do
//! that to their output, so that no hint has to know of Citus.

use std::borrow::Cow;

const PROGRAMS: [&str; 2] = ["tamadactl ", "patronictl "];

/// The commands that would fail, or act on other groups, without the option. A subcommand precedes its parent.
const COMMANDS: [&str; 37] = [
    "apply",
    "backup",
    "backups passphrase",
    "backups setup",
    "backups stanza",
    "backups verify",
    "backups",
    "demote-cluster",
    "dsn",
    "edit-config",
    "events",
    "export",
    "failover",
    "flush",
    "hba add",
    "hba list",
    "hba remove",
    "history",
    "member remove",
    "notify silence",
    "notify test",
    "pause",
    "pitr",
    "pooler add",
    "pooler list",
    "pooler remove",
    "promote-cluster",
    "query",
    "reinit",
    "reload",
    "remove",
    "restart",
    "resume",
    "show-config",
    "start-jobs",
    "switchover",
    "upgrade",
];

/// A command that has the option keeps it. The text may be JSON.
pub fn with_group_option(text: &str, group: Option<i64>) -> Cow<'_, str> {
    let Some(group) = group else { return text.into() };
    let starts = PROGRAMS.iter().flat_map(|program| text.match_indices(program).map(|(at, _)| at + program.len()));
    let mut places: Vec<usize> = starts.filter_map(|start| Some(start + command(&text[start..])?.len())).collect();
    places.sort_unstable();
    let mut result = Cow::from(text);
    for place in places.into_iter().rev() {
        result.to_mut().insert_str(place, &format!(" --group {group}"));
    }
    result
}

/// The command with which the text begins, if it needs the option.
fn command(text: &str) -> Option<&'static str> {
    // Reads a command line, which may come from an older agent or a stored event, and has no other form there.
    let clause = text.split(['\n', '`', ';', '"', '\\']).next()?.split("ctl ").next()?;
    let is_named = |command: &&str| {
        clause.strip_prefix(command).is_some_and(|rest| !rest.starts_with(|c: char| c.is_alphanumeric() || c == '-'))
    };
    let why = clause.contains(" --url").then_some("why");
    COMMANDS.into_iter().chain(why).find(is_named).filter(|_| !clause.contains(" --group"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_that_needs_the_group_gets_it_once() {
        for expected in [
            "run: tamadactl failover+ main --candidate b",
            "`patronictl backups setup+`, then tamadactl backups+; or tamadactl backup+.",
            "tamadactl pause+, and tamadactl resume --group 0",
            r#"{"hint": "sudo tamadactl reinit+ -- main b", "other": " --group"}"#,
            "tamadactl why+ main --url http://HOST:8008",
            "see tamadactl why main, tamadactl store status and tamadactl restarts",
        ] {
            let (plain, expected) = (expected.replace('+', ""), expected.replace('+', " --group 2"));
            assert_eq!(with_group_option(&plain, Some(2)), expected);
            assert_eq!(with_group_option(&expected, Some(3)), expected);
            assert_eq!(with_group_option(&plain, None), plain);
        }
    }
}
