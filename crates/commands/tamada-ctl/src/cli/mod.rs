//! Parses the command line with clap. It accepts what patronictl accepts; help and usage errors are worded by clap.

mod commands;
mod drivers;
mod help;
mod overview;
#[cfg(test)]
mod reference;
mod suggest;

use std::collections::BTreeMap;
use std::ffi::OsStr;

use clap::builder::{PossibleValue, TypedValueParser};
use clap::error::{ContextKind, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, Command};
use tamada_config::help::Width;

pub use commands::*;
pub use drivers::Driver;

/// A valid command line.
pub struct Invocation {
    /// `list`, `store add`
    pub command: String,
    pub args: Args,
}

impl Invocation {
    /// Unless the command is strict, the JSON of `remove` is patronictl's list of the members.
    pub fn prints_report(&self) -> bool {
        let option = if self.command == "remove" && self.args.flag(STRICT) { FORMAT } else { REPORT };
        self.args.text(option) == Some("json")
    }
}

/// The arguments and options that were given, global ones included, by ID.
#[derive(Clone, Default)]
pub struct Args(BTreeMap<String, Vec<String>>);

impl Args {
    /// For a command that runs another one.
    pub fn with_flag(mut self, id: &str) -> Self {
        self.0.insert(id.to_owned(), Vec::new());
        self
    }

    pub fn with_texts(mut self, id: &str, texts: Vec<String>) -> Self {
        self.0.insert(id.to_owned(), texts);
        self
    }

    pub fn with_group(mut self, group: Option<i64>) -> Self {
        self.0.extend(group.map(|group| (GROUP.to_owned(), vec![group.to_string()])));
        self
    }

    pub fn flag(&self, id: &str) -> bool {
        self.0.contains_key(id)
    }

    pub fn texts(&self, id: &str) -> &[String] {
        self.0.get(id).map_or(&[], Vec::as_slice)
    }

    pub fn text(&self, id: &str) -> Option<&str> {
        self.texts(id).last().map(String::as_str)
    }

    pub fn integer(&self, id: &str) -> Option<i64> {
        self.text(id)?.trim().parse().ok()
    }

    pub fn float(&self, id: &str) -> Option<f64> {
        self.text(id)?.trim().parse().ok()
    }
}

/// The error is a usage error or the help page; `clap::Error::use_stderr` says which.
pub fn parse(prog: &str, words: &[String]) -> Result<Invocation, clap::Error> {
    parse_for_screen(prog, words, Width(None))
}

pub fn parse_for_screen(prog: &str, words: &[String], width: Width) -> Result<Invocation, clap::Error> {
    let root = overview::for_screen(definition(prog), prog, width);
    let words = without_separator_before_command(&root, words);
    parse_exactly(&root, &words)
        .or_else(|error| with_help_as_option(&error, &words).map_or(Err(error), |words| parse_exactly(&root, &words)))
        .map_err(|error| suggest::for_option(error, &root, &words))
        .map_err(|error| suggest::for_mistake(suggest::safely(error, prog), &words))
}

/// `help hba add` and `hba help add` mean `hba add --help`. clap's own `help` would hide a cluster of that name.
fn with_help_as_option(error: &clap::Error, words: &[String]) -> Option<Vec<String>> {
    error.get(ContextKind::InvalidSubcommand).filter(|word| word.to_string() == "help")?;
    // Without options, no word can take `--help` for its value and so let the command run.
    let at = words.iter().position(|word| word == "help")?;
    let path = words[at + 1..].iter().take_while(|word| !word.starts_with('-')).filter(|word| *word != "help");
    Some(words[..at].iter().chain(path).cloned().chain(["--help".to_owned()]).collect())
}

/// Whether a command, such as `hba add`, has this argument or option.
pub fn takes(command: &str, id: &str) -> bool {
    let root = definition("tamadactl");
    let found = command.split(' ').try_fold(&root, |parent, name| parent.find_subcommand(name));
    found.is_some_and(|command| command.get_arguments().any(|arg| arg.get_id() == id))
}

/// Whether an invalid command line was meant to print the JSON object.
pub fn asks_for_report(prog: &str, words: &[String]) -> bool {
    let root = definition(prog);
    let command = words.iter().fold(&root, |command, word| command.find_subcommand(word).unwrap_or(command));
    let line = format!("{} ", words.join(" "));
    command.get_arguments().any(|arg| arg.get_id() == REPORT)
        && [" --format json ", " --format=json ", " -f json ", " -fjson "].iter().any(|option| line.contains(option))
}

fn parse_exactly(root: &Command, words: &[String]) -> Result<Invocation, clap::Error> {
    let mut command = &mut root.clone();
    let matches = command.try_get_matches_from_mut(words)?;
    let (mut matches, mut path, mut args) = (&matches, Vec::new(), Args::default());
    loop {
        for arg in command.clone().get_arguments() {
            let id = arg.get_id().as_str();
            if matches.value_source(id) != Some(ValueSource::CommandLine) {
                continue;
            }
            let mut texts = Vec::new();
            if !matches!(arg.get_action(), ArgAction::SetTrue) {
                for value in matches.get_many::<Checked>(id).into_iter().flatten() {
                    texts.push(value.clone().map_err(|problem| command.error(ErrorKind::InvalidValue, problem))?);
                }
            }
            args.0.insert(id.to_owned(), texts);
        }
        let Some((name, inner)) = matches.subcommand() else { break };
        command = command.find_subcommand_mut(name).ok_or_else(|| clap::Error::new(ErrorKind::InvalidSubcommand))?;
        matches = inner;
        path.push(name);
    }
    if path == ["flush"] {
        let target =
            args.0.get_mut(MEMBERS).and_then(Vec::pop).filter(|word| word == "restart" || word == "switchover");
        let missing = || command.error(ErrorKind::InvalidValue, "the last argument must be 'restart' or 'switchover'");
        args.0.insert(FLUSH_TARGET.to_owned(), vec![target.ok_or_else(missing)?]);
    }
    require_operand(command, &mut args)?;
    Ok(Invocation { command: path.join(" "), args })
}

/// In `[CLUSTER_NAME] <OPERAND>`, a single word is the operand.
fn require_operand(command: &mut Command, args: &mut Args) -> Result<(), clap::Error> {
    let operand = command.get_positionals().find(|arg| OPERANDS.contains(&arg.get_id().as_str()));
    let is_given = |id: &str| args.flag(id) || id == WEBHOOK && args.flag(REMOVE);
    let Some(operand) = operand.filter(|arg| !is_given(arg.get_id().as_str())) else {
        return Ok(());
    };
    let (id, choices) = (operand.get_id().to_string(), operand.get_possible_values());
    let choices: Vec<_> = choices.iter().map(PossibleValue::get_name).collect();
    let Some(word) = args.0.remove(CLUSTER).and_then(|mut words| words.pop()) else {
        return Err(command.error(ErrorKind::MissingRequiredArgument, format!("the argument <{id}> is required")));
    };
    if !choices.is_empty() && !choices.contains(&word.as_str()) {
        let problem = format!("invalid value '{word}' for '<{id}>': expected one of {}", choices.join(", "));
        return Err(command.error(ErrorKind::InvalidValue, problem));
    }
    args.0.insert(id, vec![word]);
    Ok(())
}

/// patronictl accepts `-- list`, but clap does not look for a command after `--`.
fn without_separator_before_command(root: &Command, words: &[String]) -> Vec<String> {
    let lacks_command = |error: clap::Error| {
        matches!(error.kind(), ErrorKind::MissingSubcommand | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand)
    };
    let mut kept = Vec::new();
    for word in words {
        if word != "--" || !root.clone().try_get_matches_from(&kept).is_err_and(lacks_command) {
            kept.push(word.clone());
        }
    }
    kept
}

/// The type of a value.
#[derive(Clone, Copy)]
enum Kind {
    Text,
    Integer,
    Float,
    OneOf(&'static [&'static str]),
    /// Like `OneOf`, but ignores case. The choices and the value are in lower case.
    AnyCaseOf(&'static [&'static str]),
}

/// A value, or the message for an invalid one. The message is reported only after the whole line is parsed: as in
/// patronictl, an invalid value is ignored if `--help` or a repetition of its option follows.
type Checked = Result<String, String>;

impl TypedValueParser for Kind {
    type Value = Checked;

    fn parse_ref(&self, _: &Command, arg: Option<&Arg>, value: &OsStr) -> Result<Checked, clap::Error> {
        let text = value.to_string_lossy();
        let value = if matches!(self, Kind::AnyCaseOf(_)) { text.to_lowercase() } else { text.to_string() };
        let expected = match self {
            Kind::Integer if text.trim().parse::<i64>().is_err() => "an integer".to_owned(),
            Kind::Float if text.trim().parse::<f64>().is_err() => "a number".to_owned(),
            Kind::OneOf(choices) | Kind::AnyCaseOf(choices) if !choices.contains(&value.as_str()) => {
                format!("one of {}", choices.join(", "))
            }
            Kind::Text | Kind::Integer | Kind::Float | Kind::OneOf(_) | Kind::AnyCaseOf(_) => return Ok(Ok(value)),
        };
        let arg = arg.map(Arg::to_string).unwrap_or_default();
        Ok(Err(format!("invalid value '{text}' for '{arg}': expected {expected}")))
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        let (Kind::OneOf(choices) | Kind::AnyCaseOf(choices)) = self else { return None };
        Some(Box::new(choices.iter().copied().map(PossibleValue::new)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patronictls_forms_and_a_leading_cluster_name_are_accepted() {
        for (line, expected) in [
            ("list a -etfjson b", "list CLUSTER_NAME=a,b extended= format=json timestamp="),
            ("list -f html --format=tsv -e -e", "list extended= format=tsv"),
            ("list --group -1 -- -e --", "list CLUSTER_NAME=-e,-- group=-1"),
            ("-c list -k -- list", "list config-file=list insecure="),
            ("--dcs=x -- store -- status -W", "store status W= dcs-url=x"),
            ("-c a -d b query -c --x -d -- -f -", "query command=--x config-file=a dbname=-- dcs-url=b file=-"),
            ("switchover --primary a --scheduled=", "switchover leader=a scheduled="),
            ("edit-config -s a=1 -p b=2 --set c=3", "edit-config pg=b=2 set=a=1,c=3"),
            ("flush demo restart", "flush CLUSTER_NAME=demo MEMBER_NAMES= TARGET=restart"),
            ("flush demo a --force b restart", "flush CLUSTER_NAME=demo MEMBER_NAMES=a,b TARGET=restart force="),
            ("connect --driver pgJDBC", "connect driver=pgjdbc"),
            ("member remove a --force", "member remove NAME=a force="),
            ("member remove demo --force a", "member remove CLUSTER_NAME=demo NAME=a force="),
            ("member remove -- demo -a", "member remove CLUSTER_NAME=demo NAME=-a"),
            ("hba add demo --before 1 x", "hba add CLUSTER_NAME=demo LINE=x before=1"),
            ("backups demo -f json", "backups CLUSTER_NAME=demo format=json"),
            ("backups verify -f json", "backups verify report=json"),
            ("backups -f json verify", "backups CLUSTER_NAME=verify format=json"),
            ("backups verify verify", "backups verify CLUSTER_NAME=verify"),
            ("backups -- setup", "backups CLUSTER_NAME=setup"),
            ("backups setup demo --repo /r", "backups setup CLUSTER_NAME=demo repo=/r"),
            ("hba remove x", "hba remove LINE=x"),
            ("password show rewind", "password show NAME=rewind"),
            ("password rotate demo rewind", "password rotate CLUSTER_NAME=demo NAME=rewind"),
            ("notify silence paused --remove", "notify silence CODE=paused remove="),
            ("notify webhook u", "notify webhook URL=u"),
            ("notify webhook demo u", "notify webhook CLUSTER_NAME=demo URL=u"),
            ("notify webhook demo --remove", "notify webhook CLUSTER_NAME=demo remove="),
        ] {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            let Invocation { command, args } = parse("tamadactl", &words).unwrap_or_else(|error| panic!("{error}"));
            let args: String = args.0.iter().map(|(id, texts)| format!(" {id}={}", texts.join(","))).collect();
            assert_eq!(command + &args, expected, "{line}");
        }
    }

    #[test]
    fn tidy_knows_every_command_that_needs_the_group() {
        let known = Vec::from_iter(include_str!("../../../../../xtask/src/tidy/group_verbs.txt").lines());
        let shows_all = ["doctor", "list", "topology", "version", "why"];
        // Only some of their forms take a group.
        let mixed = ["notify", "pitr", "upgrade"];
        for command in definition("tamadactl").get_subcommands() {
            let mut forms = command.get_subcommands().chain([command]);
            let has_option = forms.any(|form| form.get_arguments().any(|arg| arg.get_id() == GROUP));
            let name = command.get_name();
            let needs_group = has_option && !shows_all.contains(&name) && !mixed.contains(&name);
            assert_eq!(known.contains(&name), needs_group, "{name}");
        }
    }

    #[test]
    fn every_command_has_the_options_for_scripts() {
        let root = definition("tamadactl");
        let commands = root.get_subcommands().flat_map(|parent| parent.get_subcommands().chain([parent]));
        for command in commands.filter(|command| !command.is_subcommand_required_set()) {
            let has = |long| command.get_arguments().any(|arg| arg.get_long() == Some(long));
            assert!(has(STRICT) && has(FORMAT), "{command}");
        }
    }

    #[test]
    fn short_help_works_under_every_name_but_patronictl() {
        for line in ["-h", "list -h", "store add -h"] {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            let is_help = |prog| parse(prog, &words).is_err_and(|error| error.kind() == ErrorKind::DisplayHelp);
            assert_eq!(["tamadactl", "tamada ctl", "patronictl"].map(is_help), [true, true, false], "{line}");
        }
    }
}
