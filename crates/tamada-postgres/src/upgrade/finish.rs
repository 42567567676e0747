//! Updates extensions and gathers statistics on the upgraded primary.

use std::time::Duration;

use tamada_model::{PgMajor, UpgradeCheck, UpgradePlan};

use super::inventory::names;
use super::programs::quote;
use super::{Step, refused};
use crate::PgError;

const UPDATE_TIMEOUT: Duration = Duration::from_secs(600);
/// An extension is older than those that depend on it.
const UPDATES: &str = "SELECT format('ALTER EXTENSION %I UPDATE', extname) FROM pg_extension e \
    JOIN pg_available_extensions ON name = extname WHERE extversion <> default_version ORDER BY e.oid";

impl Step<'_> {
    /// Rough statistics come first, because clients are already back. From version 18 `pg_upgrade` keeps most of them,
    /// but not the counters that trigger autovacuum.
    pub(super) async fn finish(&self, plan: UpgradePlan) -> Result<UpgradeCheck, PgError> {
        let passes: &[&[&str]] = match plan.to >= PgMajor::of(18) {
            true => &[&["--analyze-in-stages", "--missing-stats-only"], &["--analyze-only"]],
            false => &[&["--analyze-in-stages"]],
        };
        for options in passes {
            let vacuumdb = self.client_program("vacuumdb")?.args(["--all", "--quiet", "--skip-locked", "--jobs=2"]);
            self.run_program(vacuumdb.args(*options), None).await?;
        }
        if plan.options.update_extensions {
            tokio::select! {
                updated = self.update_extensions() => updated?,
                () = self.cancel.cancelled() => return Err(PgError::Cancelled),
            }
        }
        Ok(UpgradeCheck::default())
    }

    /// One failure does not hold up the other extensions.
    async fn update_extensions(&self) -> Result<(), PgError> {
        let mut failures = Vec::new();
        for database in self.databases().await? {
            let statements = names(&mut self.session(Some(&database)).await?, UPDATES).await?;
            for statement in statements {
                // TimescaleDB accepts its update only as the first statement of a session.
                let mut client = self.session(Some(&database)).await?;
                client.timeout = Some(UPDATE_TIMEOUT);
                tracing::info!("in the database {database}: {statement}");
                if let Err(error) = client.query(&statement).await {
                    failures.push(format!("{statement} failed in the database {database}: {error}."));
                }
            }
        }
        if failures.is_empty() { Ok(()) } else { Err(refused(quote(failures.iter().map(String::as_str)))) }
    }
}
