//! Creates a replica with a custom replica method.

use serde_json::Value;
use tamada_model::Document;
use tamada_model::document::{scalar_text, truthy};
use tokio::process::Command;

use super::JobHandle;
use super::clone::Source;
use super::fill::Filler;
use crate::process::child;
use crate::storage::staging::Destinations;
use crate::{PgError, Postgres};
use crate::{shell_words, tools};

impl Postgres {
    pub(super) async fn custom_method(
        &self,
        name: &str,
        section: &Document,
        source: &Source,
        handle: &JobHandle,
    ) -> Result<(), PgError> {
        let line = section.get("command").map_or(name.to_owned(), scalar_text);
        let args = shell_words::split(&line).unwrap_or_default();
        let Some((program, first)) = args.split_first() else {
            return Err(PgError::Misconfigured(format!(
                "the command of replica method {name} is empty or has an open quote"
            )));
        };
        if !tools::can_run(program.as_ref()) {
            return Err(PgError::Misconfigured(format!("{program} does not exist or is not executable")));
        }
        let mut command = child::with_args(Command::new(program), first);
        command.args(self.arguments(section, source));
        command.envs(source.passfile.as_ref().map(|file| ("PGPASSFILE", file)));
        let keep = section.get("keep_data").is_some_and(truthy);
        let filler = if keep { Filler::ScriptKeepingData } else { Filler::Script };
        let source_tablespaces = self.source_tablespaces(source).await;
        let destinations = Destinations { source_tablespaces, ..Destinations::default() };
        match self.run_replica_method(filler, &destinations, |_| command, handle).await? {
            0 => Ok(()),
            code => Err(PgError::Exited {
                tool: line,
                code: code.to_string(),
                detail: "see its output in the agent's log".to_owned(),
            }),
        }
    }

    /// `--key=value` for every key, and the four standard ones unless `no_params`.
    fn arguments(&self, section: &Document, source: &Source) -> Vec<String> {
        let config = self.config();
        let no_params = section.get("no_params").is_some_and(truthy);
        let reserved = ["no_params", "no_leader", "keep_data"];
        let given = |key: &str| key != "command" && !(no_params && reserved.contains(&key));
        let mut arguments: Vec<(String, String)> = section
            .iter()
            .filter(|(key, value)| given(key) && !matches!(value, Value::Null))
            .map(|(key, value)| (key.clone(), scalar_text(value)))
            .collect();
        if !no_params {
            let standard = [
                ("scope", config.scope.clone()),
                ("role", "replica".to_owned()),
                ("datadir", config.data_dir.display().to_string()),
                ("connstring", source.dsn.clone()),
            ];
            arguments.extend(standard.map(|(key, value)| (key.to_owned(), value)));
        }
        arguments.into_iter().map(|(key, value)| format!("--{key}={value}")).collect()
    }
}
