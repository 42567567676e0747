//! Builds and explains the command of a custom bootstrap method or replica method.

use tamada_model::Document;
use tamada_model::document::{scalar_text, truthy};
use tamada_process::{child, pasteable, shell_words};
use tokio::process::Command;

use crate::watch::tool_run::ToolExit;
use crate::{PgError, tools};

/// The words of a method's `command`, and the options that the agent appends.
pub(super) struct MethodCommand {
    /// The method's section, such as `bootstrap.pgbackrest`.
    section: String,
    words: Vec<String>,
    /// The keys of the section that become options.
    keys: Vec<(String, String)>,
    /// `--scope` and the others that `no_params` omits.
    standard: Vec<(&'static str, String)>,
    standard_first: bool,
}

impl MethodCommand {
    /// `line` gets `--scope` and `--datadir`, then an option for every key that the agent does not interpret.
    pub fn for_bootstrap(
        name: &str,
        section: &Document,
        standard: Vec<(&'static str, String)>,
    ) -> Result<Self, PgError> {
        let line = section.get("command").map(scalar_text).unwrap_or_default();
        let never = ["no_params", "keep_existing_recovery_conf", "recovery_conf", "scope", "datadir"];
        let mut command = Self::new(format!("bootstrap.{name}"), &line, section, standard)?;
        command.keys.retain(|(key, _)| !never.contains(&key.as_str()));
        Ok(Self { standard_first: true, ..command })
    }

    /// The command gets an option for every key that has a value, then the standard ones.
    pub fn for_replica(name: &str, section: &Document, standard: Vec<(&'static str, String)>) -> Result<Self, PgError> {
        let line = section.get("command").map_or(name.to_owned(), scalar_text);
        let mut command = Self::new(format!("postgresql.{name}"), &line, section, standard)?;
        command.keys.retain(|(key, _)| !section[key].is_null());
        Ok(command)
    }

    fn new(
        path: String,
        line: &str,
        section: &Document,
        standard: Vec<(&'static str, String)>,
    ) -> Result<Self, PgError> {
        let Some(words) = shell_words::split(line).filter(|words| !words.is_empty()) else {
            return Err(PgError::Misconfigured(format!("{path}.command is empty or has an unclosed quote")));
        };
        if !tools::can_run(words[0].as_ref()) {
            return Err(PgError::Misconfigured(format!("{} does not exist or is not executable", words[0])));
        }
        if let Some(word) = shell_words::needs_shell(&words) {
            tracing::warn!(
                "{path}.command is not run by a shell, so {} is passed as it stands; use sh -c '…' or a script",
                pasteable::quote(&pasteable::mask(word))
            );
        }
        let no_params = section.get("no_params").is_some_and(truthy);
        let is_passed = |key: &str| match key {
            "command" | "no_master" => false,
            "no_params" | "no_leader" | "keep_data" => !no_params,
            _ => true,
        };
        let keys =
            section.iter().filter(|(key, _)| is_passed(key)).map(|(key, value)| (key.clone(), scalar_text(value)));
        let standard = if no_params { Vec::new() } else { standard };
        Ok(Self { section: path, words, keys: keys.collect(), standard, standard_first: false })
    }

    pub fn command(&self) -> Command {
        let keys = self.keys.iter().map(|(key, value)| format!("--{key}={value}")).collect::<Vec<_>>();
        let standard = self.standard.iter().map(|(key, value)| format!("--{key}={value}")).collect();
        let options = if self.standard_first { [standard, keys] } else { [keys, standard] };
        child::with_args(Command::new(&self.words[0]), self.words[1..].iter().chain(&options.concat()))
    }

    /// After a failure, names the options that are not in `command`, because the program may have refused one.
    pub fn result(&self, exit: ToolExit) -> Result<(), PgError> {
        let (section, failed) = (&self.section, !exit.is_success());
        if failed && !self.keys.is_empty() {
            let options: Vec<_> = self.keys.iter().map(|(key, _)| format!("--{key}")).collect();
            tracing::warn!("these arguments came from keys of {section}: {}", options.join(", "));
        }
        if failed && !self.standard.is_empty() {
            let options: Vec<_> = self.standard.iter().map(|(key, _)| format!("--{key}")).collect();
            tracing::warn!("the agent added {}; {section}.no_params: true omits them", options.join(", "));
        }
        exit.into_result()
    }
}
