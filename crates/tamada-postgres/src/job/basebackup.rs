//! Creates a replica with pg_basebackup.

use std::time::Duration;

use super::JobHandle;
use super::clone::Source;
use super::fill::Filler;
use crate::options::{Options, Program, options, tablespace_mapping_option};
use crate::process::child;
use crate::storage::staging::{Destinations, Targets};
use crate::tools::Tool;
use crate::{PgError, Postgres};

const ATTEMPTS: u8 = 2;
const RETRY_DELAY: Duration = Duration::from_secs(5);

impl Postgres {
    pub(super) async fn basebackup(&self, source: &Source, handle: &JobHandle) -> Result<(), PgError> {
        let options = options(&self.config().basebackup, Program::BaseBackup(self.0.program_version.major()));
        options.errors.iter().for_each(|error| tracing::error!("{error}"));
        for attempt in 1..=ATTEMPTS {
            let code = self.try_basebackup(source, &options, handle).await?;
            if code == 0 {
                return Ok(());
            }
            tracing::error!("Error when fetching backup: pg_basebackup exited with code={code}");
            if attempt < ATTEMPTS {
                tracing::warn!("Trying again in 5 seconds");
                tokio::select! {
                    () = tokio::time::sleep(RETRY_DELAY) => {}
                    () = handle.cancel.cancelled() => return Err(PgError::Cancelled),
                }
            }
        }
        Err(PgError::Misconfigured("pg_basebackup failed twice; see its output in the agent's log".to_owned()))
    }

    async fn try_basebackup(&self, source: &Source, options: &Options, handle: &JobHandle) -> Result<i32, PgError> {
        let destinations = Destinations {
            wal_dir: options.wal_dir(),
            mapping: options.tablespace_mapping(),
            source_tablespaces: self.source_tablespaces(source).await,
        };
        let command = |targets: &Targets| {
            let mut command = child::command(&self.tools().path(Tool::PgBasebackup));
            command.arg(format!("--pgdata={}", targets.data_dir.display())).args(["-X", "stream"]);
            // The first mapping and the last `waldir` win, so these two replace the configured ones.
            command.args(targets.mapping.iter().map(|(from, to)| tablespace_mapping_option(from, to)));
            command.arg(format!("--dbname={}", source.dsn)).args(&options.args);
            command.args(targets.wal_dir.as_ref().map(|directory| format!("--waldir={}", directory.display())));
            command.envs(source.passfile.as_ref().map(|file| ("PGPASSFILE", file)));
            command
        };
        self.run_replica_method(Filler::Tool, &destinations, command, handle).await
    }
}
