//! The follow-ups on the upgraded primary. Each says what is left of it, and is repeated until that is nothing.

use std::time::Duration;

use tamada_model::{FollowUp, FollowUps, UpgradeCheck, UpgradePlan};
use tamada_pg_client::Client;

use super::Step;
use super::inventory::names;
use super::programs::listed;
use crate::PgError;
use crate::connect::StatementTimeout;
use crate::session_settings::AS_CLIENT;

const LIMITS: &str = " -c statement_timeout=10min";
/// Backs up the `statement_timeout`, which a foreign server can defeat.
const TIMEOUT: Duration = Duration::from_secs(660);
pub(super) const UTF8: &str = "SELECT set_config('client_encoding', 'UTF8', false) \
    WHERE getdatabaseencoding() NOT IN ('SQL_ASCII', 'MULE_INTERNAL')";
/// An extension is older than those that depend on it.
const OUTDATED: &str = "SELECT quote_ident(extname), extversion, default_version FROM pg_extension e \
    JOIN pg_available_extensions ON name = extname WHERE extversion <> default_version ORDER BY e.oid";

impl Step<'_> {
    pub(super) async fn finish(&self, plan: UpgradePlan) -> Result<UpgradeCheck, PgError> {
        let extensions =
            if plan.options.update_extensions { FollowUp::ExtensionUpdates } else { FollowUp::OldExtensions };
        // Some tables refuse writes until the rebuilds are done.
        let steps = [FollowUp::Rebuilds, FollowUp::Statistics, extensions];
        tokio::select! {
            follow_ups = self.follow_up(&steps, true) => Ok(UpgradeCheck { follow_ups, ..UpgradeCheck::default() }),
            () = self.cancel.cancelled() => Err(PgError::Cancelled),
        }
    }

    pub(super) async fn follow_up(&self, steps: &[FollowUp], is_first: bool) -> FollowUps {
        let mut left = FollowUps::new();
        for step in steps {
            let result = match step {
                FollowUp::Statistics => Box::pin(self.gather_statistics(is_first)).await,
                FollowUp::ExtensionUpdates => self.update_extensions().await,
                FollowUp::OldExtensions => self.old_extensions().await,
                FollowUp::Rebuilds => self.pending_rebuilds().await,
            };
            let failure = |error: PgError| Some(format!("{} failed: {}", step.text(), error.with_causes()));
            left.extend(result.unwrap_or_else(failure).map(|text| (*step, text)));
        }
        left
    }

    /// Their OIDs and names.
    pub(super) async fn open_databases(&self) -> Result<Vec<(u32, String)>, PgError> {
        let sql = "SELECT oid, datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY 2";
        let found = self.session(None).await?.query_rows(sql).await?;
        Ok(found.iter().map(|row| (row.number(0).unwrap_or_default(), row.text(1))).collect())
    }

    /// The limits are no statements, because TimescaleDB accepts its update only as the first one of a session.
    async fn maintenance_session(&self, database: &str, options: &str) -> Result<Client, PgError> {
        let mut target = self.connector.local_target("upgrade", StatementTimeout::Unlimited, Some(database));
        (target.options, target.timeout) = (target.options + AS_CLIENT + LIMITS + options, Some(TIMEOUT));
        self.connector.log_in(target, &self.member.config().superuser.former_passwords).await
    }

    /// For names that are read and sent back, so that they survive as Rust strings.
    pub(super) async fn utf8_session(&self, database: &str, options: &str) -> Result<Client, PgError> {
        let mut client = self.maintenance_session(database, options).await?;
        client.query(UTF8).await?;
        Ok(client)
    }

    async fn update_extensions(&self) -> Result<Option<String>, PgError> {
        let mut failures = Vec::new();
        for (_, database) in self.open_databases().await? {
            let outdated = async { names(&mut self.session(Some(&database)).await?, OUTDATED).await };
            let outdated = outdated.await.unwrap_or_else(|error| {
                failures.push(format!("the database {database}: {}", error.with_causes()));
                Vec::new()
            });
            for name in outdated {
                let statement = format!("ALTER EXTENSION {name} UPDATE");
                let update = async { Ok(self.maintenance_session(&database, "").await?.query(&statement).await?) };
                match update.await.map_err(|error: PgError| error.with_causes()) {
                    Ok(_) => tracing::info!("in the database {database}: {statement}"),
                    Err(error) => failures.push(format!("{name} in the database {database}: {error}")),
                }
            }
        }
        Ok(listed(failures).map(|failures| format!("ALTER EXTENSION UPDATE fails for {failures}")))
    }

    async fn old_extensions(&self) -> Result<Option<String>, PgError> {
        let mut found = Vec::new();
        for (_, database) in self.open_databases().await? {
            for row in self.session(Some(&database)).await?.query_rows(OUTDATED).await? {
                found.push(format!(
                    "{} ({}, new: {}) in the database {database}",
                    row.text(0),
                    row.text(1),
                    row.text(2)
                ));
            }
        }
        Ok(listed(found).map(|found| format!("these extensions have kept their version: {found}")))
    }
}
