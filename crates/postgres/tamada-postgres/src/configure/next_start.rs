//! Tries whether the server would start again with its files as they are now, for `tamadactl doctor`.
//!
//! A running server keeps its TLS files, rules and program when they are damaged. Its other settings are checked after
//! each reload, and its libraries by the comparison of the hosts.

use super::Configurator;
use super::access::AccessFile;
use super::trial::start_problems;
use super::verify::first_invalid_line;
use crate::PgError;
use crate::connect::StatementTimeout;

/// The values of the next start.
const TLS_SETTINGS: &str = "SELECT name, coalesce((SELECT setting FROM pg_file_settings AS file \
        WHERE lower(file.name) = known.name ORDER BY seqno DESC LIMIT 1), setting) \
    FROM pg_settings AS known WHERE name ~ '^ssl' AND context = 'sighup'";

impl Configurator {
    /// PostgreSQL's message, if it would not start.
    pub async fn try_next_start(&self) -> Result<Option<String>, PgError> {
        let mut client = self.connector.connect_locally("diagnostics", StatementTimeout::Short).await?;
        if let Some((line, error)) = first_invalid_line(&mut client, AccessFile::Hba).await? {
            return Ok(Some(format!("line {line} of pg_hba.conf is invalid: {error}")));
        }
        let mut settings =
            Vec::from_iter(client.query_rows(TLS_SETTINGS).await?.iter().map(|row| (row.text(0), row.text(1))));
        drop(client);
        for (name, value) in settings.iter_mut().filter(|(_, value)| !value.is_empty()) {
            if name.ends_with("_file") || name.ends_with("_dir") {
                *value = self.files.data_dir().join(&*value).display().to_string();
            }
        }
        // Such a command may ask a person, so only the program is tried.
        if settings.iter().any(|(name, value)| name == "ssl_passphrase_command" && !value.is_empty()) {
            settings.clear();
        }
        let output = self.start_second_postmaster(&settings).await?;
        Ok(match start_problems(&output.stderr, None, None) {
            Some(problems) => problems.into_iter().next(),
            None => Some(format!("postgres exits with code {}: {}", output.code, loader_error(&output.stderr))),
        })
    }
}

/// The log also has the environment, so no other line is quoted.
fn loader_error(log: &str) -> &str {
    log.lines().next().filter(|line| line.contains("error")).unwrap_or("it gives no reason")
}
