//! Parses the command lines of the agent, the voter and the router. Options may come in any order, as in Patroni.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, ArgAction, ArgGroup, Command, ValueHint, value_parser};

use crate::ListenPorts;
use crate::help::{Help, Width};

pub const USAGE: &str = "\
Usage: tamada COMMAND [ARGUMENT …]
       tamada [OPTIONS] [CONFIG]
       tamada --version";

/// The commands of `tamada`, as its help groups them.
pub const COMMANDS: [(&str, &[(&str, &str)]); 2] = [
    (
        "Everyday commands:",
        &[
            ("init", "Create a cluster, install its hosts, and add or replace one"),
            ("ctl", "Inspect and manage a cluster; the same as tamadactl"),
            ("free-space", "Remove old WAL from this member's full disk"),
            ("demo", "Run a cluster to try out on this machine"),
        ],
    ),
    (
        "What the services run:",
        &[
            ("run", "The agent that manages PostgreSQL; the same as `tamada CONFIG`"),
            ("voter", "A witness, which votes in the DCS and has no PostgreSQL"),
            ("router", "A router of clients to the primary and the replicas"),
            ("vip", "A keeper of a virtual IP; the same as vip-manager"),
        ],
    ),
];

const FILE_OPTIONS: &str = "\
For a configuration of your own:
  tamada --validate-config [-i] [-p] [CONFIG]
  tamada --generate-sample-config [FILE]
  tamada --generate-config [--dsn DSN] [FILE]

Without CONFIG, the configuration comes from the PATRONI_* variables.
`tamada COMMAND --help` describes a command.";

const AGENT_HELP: Help = Help::new(
    "tamada run",
    "reference/commands.md",
    &[
        "sudo -u postgres tamada --validate-config -i /etc/tamada/tamada.yml",
        "tamada run /etc/tamada/tamada.yml    # what tamada.service runs",
    ],
);
const VOTER_HELP: Help = Help::new(
    "tamada voter",
    "start/concepts.md#Two nodes and a witness",
    &["tamada voter /etc/tamada/witness.yml    # what tamada-witness.service runs"],
);
const ROUTER_HELP: Help = Help::new(
    "tamada router",
    "setups/proxies.md#Router",
    &[
        "sudo tamada router --validate-config /etc/tamada/router.yml",
        "tamada router /etc/tamada/router.yml    # what tamada-router.service runs",
    ],
);
const FREE_SPACE_HELP: Help =
    Help::new("tamada free-space", "troubleshoot/full-disk.md", &["sudo -u postgres tamada free-space"]).caution(
        "with --give-up-slot, the slot's consumer loses the changes that it has not read. Without it, only WAL that is no longer needed is deleted.",
    );

const VALIDATE: &str = "validate-config";
const SAMPLE: &str = "generate-sample-config";
const GENERATE: &str = "generate-config";
const IGNORE_PORT: &str = "ignore-listen-port";
const PRINT: &str = "print";
const DSN: &str = "dsn";
pub const FILE: &str = "file";
pub const GIVE_UP_SLOT: &str = "give-up-slot";
const MODE: &str = "mode";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Program {
    Agent,
    Voter,
    Router,
}

#[derive(PartialEq, Eq, Debug)]
pub enum Action {
    Run { config: Option<PathBuf> },
    Validate { config: Option<PathBuf>, ports: ListenPorts, print: bool },
    GenerateSample { file: Option<PathBuf> },
    Generate { file: Option<PathBuf>, dsn: Option<String> },
    Help,
    Version,
}

#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub enum UsageError {
    #[error("unknown option {0}")]
    UnknownOption(String),
    #[error("only one configuration file or directory may be given")]
    ExtraArgument,
    #[error("--{VALIDATE}, --{SAMPLE} and --{GENERATE} exclude each other")]
    SeveralModes,
    #[error("--{option} can be used only with --{mode}")]
    NeedsMode { option: &'static str, mode: &'static str },
    #[error("{0}")]
    Other(String),
}

pub fn parse(program: Program, arguments: Vec<OsString>) -> Result<Action, UsageError> {
    // clap stops at the first mistake, but a request for help is answered even after one.
    if arguments.iter().any(|argument| argument == "--help" || argument == "-h") {
        return Ok(Action::Help);
    }
    let matches = match grammar(program).try_get_matches_from(arguments) {
        Ok(matches) => matches,
        Err(error) => return classify(&error),
    };
    let file = matches.get_one::<OsString>(FILE).map(PathBuf::from);
    if file.as_ref().is_some_and(|file| file.as_os_str() == "-") {
        return Err(UsageError::UnknownOption("-".to_owned()));
    }
    if program == Program::Router && matches.get_flag(VALIDATE) {
        return Ok(Action::Validate { config: file, ports: ListenPorts::MayBeTaken, print: false });
    }
    if program != Program::Agent {
        return Ok(Action::Run { config: file });
    }
    let dsn = matches.get_one::<String>(DSN).cloned();
    if matches.get_flag(VALIDATE) {
        let ports = if matches.get_flag(IGNORE_PORT) { ListenPorts::MayBeTaken } else { ListenPorts::MustBeFree };
        return Ok(Action::Validate { config: file, ports, print: matches.get_flag(PRINT) });
    }
    if matches.get_flag(SAMPLE) {
        return Ok(Action::GenerateSample { file });
    }
    if matches.get_flag(GENERATE) {
        return Ok(Action::Generate { file, dsn });
    }
    // An operator who forgot the mode wanted a check or a file, so the agent must not start.
    if let Some(option) = [IGNORE_PORT, PRINT].into_iter().find(|option| matches.get_flag(option)) {
        return Err(UsageError::NeedsMode { option, mode: VALIDATE });
    }
    if dsn.is_some() {
        return Err(UsageError::NeedsMode { option: DSN, mode: GENERATE });
    }
    Ok(Action::Run { config: file })
}

/// What `--help` prints. The agent's is also that of `tamada` itself, so it lists all commands.
pub fn help(program: Program) -> String {
    let name = match program {
        Program::Agent => {
            let commands =
                COMMANDS.map(|(heading, rows)| Width(None).table(heading, rows.iter().copied())).join("\n\n");
            let (files, footer) = (Width(None).paragraph(FILE_OPTIONS), AGENT_HELP.footer());
            return format!("{USAGE}\n\n{commands}\n\n{files}\n\n{footer}\n");
        }
        Program::Voter => "tamada voter",
        Program::Router => "tamada router",
    };
    grammar(program).bin_name(name).render_help().to_string()
}

/// The agent's help texts are only for the man pages and the completions.
pub fn grammar(program: Program) -> Command {
    let flag = |name: &'static str, help: &'static str| Arg::new(name).long(name).help(help).action(ArgAction::SetTrue);
    let file = Arg::new(FILE).value_name("CONFIG").value_parser(value_parser!(OsString)).value_hint(ValueHint::AnyPath);
    let validate = flag(VALIDATE, "Check the configuration, print each problem, and exit");
    let common = Command::new("tamada")
        .no_binary_name(true)
        .infer_long_args(true)
        .args_override_self(true)
        .version(env!("CARGO_PKG_VERSION"))
        .disable_help_flag(true)
        .arg(flag("help", "Print help").short('h').action(ArgAction::Help))
        .arg(file.help("The configuration file or directory; default: the PATRONI_* environment variables"));
    match program {
        Program::Voter => {
            VOTER_HELP.add_to(common).about("Run a witness, which votes in the DCS and has no PostgreSQL")
        }
        Program::Router => {
            ROUTER_HELP.add_to(common).about("Route clients to the primary and the replicas").arg(validate)
        }
        Program::Agent => AGENT_HELP.add_to(common).group(ArgGroup::new(MODE)).args([
            validate.group(MODE),
            flag(SAMPLE, "Write a sample configuration to CONFIG or to standard output").group(MODE),
            flag(GENERATE, "Write a running server's configuration to CONFIG or to standard output").group(MODE),
            flag(IGNORE_PORT, "With --validate-config: a port to listen on may be in use").short('i'),
            flag(PRINT, "With --validate-config: print the configuration").short('p'),
            Arg::new(DSN).long(DSN).help("With --generate-config: the server to connect to"),
        ]),
    }
}

pub fn free_space() -> Command {
    let file = Arg::new(FILE).value_name("CONFIG").value_parser(value_parser!(PathBuf));
    let slot = Arg::new(GIVE_UP_SLOT).long(GIVE_UP_SLOT).value_name("SLOT").action(ArgAction::Append);
    FREE_SPACE_HELP
        .add_to(Command::new("free-space"))
        .about("Remove WAL that is archived and no longer needed from this member's full disk")
        .args([
            file.help("The agent's configuration; default: /etc/tamada/tamada.yml, or else the environment"),
            slot.help("Also remove WAL that this slot retains; its consumer loses what it has not read"),
        ])
}

/// An extra argument is not quoted: it may be the password in a connection string that lacks its quotes.
fn classify(error: &clap::Error) -> Result<Action, UsageError> {
    let argument = error.get(ContextKind::InvalidArg).map(ToString::to_string).unwrap_or_default();
    match error.kind() {
        ErrorKind::DisplayHelp => Ok(Action::Help),
        ErrorKind::DisplayVersion => Ok(Action::Version),
        ErrorKind::UnknownArgument if argument.starts_with('-') => Err(UsageError::UnknownOption(argument)),
        ErrorKind::UnknownArgument => Err(UsageError::ExtraArgument),
        ErrorKind::ArgumentConflict => Err(UsageError::SeveralModes),
        _ => {
            let text = error.to_string();
            Err(UsageError::Other(text.lines().next().unwrap_or_default().trim_start_matches("error: ").to_owned()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(program: Program, line: &str) -> Result<Action, UsageError> {
        parse(program, line.split_whitespace().map(OsString::from).collect())
    }

    #[test]
    fn options_may_come_in_any_order() {
        for line in [
            "--validate-config -i -p c.yml",
            "c.yml --validate-config -ip",
            "-pi c.yml --validate-config -i",
            "--print --validate --ignore-listen-port -- c.yml",
        ] {
            let expected =
                Action::Validate { config: Some("c.yml".into()), ports: ListenPorts::MayBeTaken, print: true };
            assert_eq!(parsed(Program::Agent, line), Ok(expected), "{line}");
        }
        for line in ["--generate-config --dsn port=1 c.yml", "c.yml --dsn=port=1 --generate-config"] {
            let expected = Action::Generate { file: Some("c.yml".into()), dsn: Some("port=1".to_owned()) };
            assert_eq!(parsed(Program::Agent, line), Ok(expected), "{line}");
        }
        for program in [Program::Agent, Program::Voter, Program::Router] {
            assert_eq!(parsed(program, "c.yml --version"), Ok(Action::Version));
            assert_eq!(parsed(program, "-V"), Ok(Action::Version));
            assert_eq!(parsed(program, "c.yml -h"), Ok(Action::Help));
            assert_eq!(parsed(program, "a.yml b.yml --bogus --help"), Ok(Action::Help));
            assert_eq!(parsed(program, ""), Ok(Action::Run { config: None }));
        }
    }

    #[test]
    fn mistakes_never_start_the_agent() {
        for (line, expected) in [
            ("c.yml --bogus", "unknown option --bogus"),
            ("a.yml b.yml", "only one configuration file"),
            ("--validate-config --verbose a.yml", "unknown option --verbose"),
            ("--generate-sample-config a.yml b.yml", "only one configuration file"),
            ("--validate-config --generate-config", "exclude each other"),
            ("c.yml -i", "--ignore-listen-port can be used only with --validate-config"),
            ("c.yml --dsn=port=1", "--dsn can be used only with --generate-config"),
            ("--generate-config --dsn", "a value is required"),
        ] {
            let message = parsed(Program::Agent, line).unwrap_err().to_string();
            assert!(message.contains(expected), "{line}: {message}");
        }
        assert!(parsed(Program::Voter, "c.yml --validate-config").is_err());
    }
}
