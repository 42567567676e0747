//! Keeps clients from a unique index whose keys the new version may compute or order differently, and rebuilds it.
//!
//! Such an index misses rows, and so accepts duplicates. It cannot be rebuilt before the upgrade is committed: `REINDEX`
//! truncates the old file, which is a hard link to the old version's. So only the new catalogs are changed, before the
//! standbys get them. The index becomes invalid, which hides it from queries, and a constraint that no row satisfies
//! stops the table's inserts and updates. The primary undoes both in the transaction that rebuilds the index.

use std::collections::BTreeSet;
use std::time::Duration;

use tamada_pg_client::{Client, ClientError};

use super::finish::UTF8;
use super::programs::listed;
use super::rebuilds::{OTHER_COLLATION, oid_array};
use super::{Step, refused};
use crate::PgError;

/// The name of the constraint, up to the OID of the index.
const CONSTRAINT: &str = "tamada_upgrade_must_rebuild_index_";
/// Neither an event trigger of the application nor TimescaleDB, which refuses to alter a chunk, takes part.
const NO_HOOKS: &str = "SET session_replication_role = replica; SET timescaledb.restoring = on";
const REBUILD_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
const LOCK_ATTEMPTS: u32 = 6;
const LOCK_NOT_AVAILABLE: &str = "55P03";
/// `unique_violation` and `exclusion_violation`.
const DUPLICATES: [&str; 2] = ["23505", "23P01"];

/// Disables the unique and exclusion indexes that are among `suspects`, or use an outdated default collation. Returns
/// their OIDs and names.
pub(super) async fn disable(client: &mut Client, suspects: &BTreeSet<u32>) -> Result<Vec<(u32, String)>, PgError> {
    client.query(&format!("{UTF8}; {NO_HOOKS}")).await?;
    // 100 is the OID of the default collation.
    let sql = format!(
        "SELECT indexrelid, indexrelid::regclass, indrelid::regclass FROM pg_index JOIN pg_class t ON t.oid = indrelid \
        WHERE (indisunique OR indisexclusion) AND relkind = 'r' AND indexrelid >= 16384 AND (indexrelid = ANY ({}) \
            OR (100 = ANY (indcollation) OR concat(indexprs, indpred) ~ ':inputcollid 100 ') \
            AND (SELECT {OTHER_COLLATION} FROM pg_database WHERE datname = current_database())) ORDER BY 1",
        oid_array(suspects)
    );
    let mut disabled = Vec::new();
    for row in client.query_rows(&sql).await? {
        let (index, table) = (row.number(0).unwrap_or_default(), row.text(2));
        // Neither statement reads the table, whose files are the old version's too.
        let sql = format!(
            "ALTER TABLE ONLY {table} ADD CONSTRAINT {CONSTRAINT}{index} CHECK (false) NO INHERIT NOT VALID; \
            UPDATE pg_index SET indisvalid = false WHERE indexrelid = {index}"
        );
        client.query(&sql).await?;
        disabled.push((index, row.text(1)));
    }
    Ok(disabled)
}

/// The table of each disabled index, and the statements that enable it. The operator may have rebuilt or dropped the
/// index. The constraint goes first, so that clients wait for its lock instead of failing.
async fn repairs(client: &mut Client) -> Result<Vec<(String, String)>, PgError> {
    let sql = format!(
        "SELECT conrelid::regclass, format('ALTER TABLE ONLY %s DROP CONSTRAINT %I', conrelid::regclass, conname) \
            || coalesce('; REINDEX INDEX ' || indexrelid::regclass, '') \
        FROM pg_constraint LEFT JOIN pg_index ON conname = '{CONSTRAINT}' || indexrelid AND NOT indisvalid \
        WHERE starts_with(conname, '{CONSTRAINT}') ORDER BY conname"
    );
    Ok(client.query_rows(&sql).await?.iter().map(|row| (row.text(0), row.text(1))).collect())
}

/// Runs one of the [`repairs`]. Its wait for the lock holds up the table's readers, so that is short and repeated.
async fn repair(client: &mut Client, sql: &str) -> Result<(), ClientError> {
    for _ in 1..LOCK_ATTEMPTS {
        match client.query(sql).await {
            Err(ClientError::Refused { sqlstate, .. }) if sqlstate == LOCK_NOT_AVAILABLE => {}
            result => return result.map(drop),
        }
    }
    client.query(sql).await.map(drop)
}

impl Step<'_> {
    /// Rebuilds the disabled indexes. Returns what the operator has to know of those that fail, and if there
    /// `are_expected` any, of the databases that cannot be searched.
    pub(super) async fn rebuild_unique_indexes(&self, are_expected: bool) -> Result<Option<String>, PgError> {
        let mut failures = Vec::new();
        for (_, database) in self.open_databases().await? {
            match self.rebuild_in(&database).await {
                Ok(found) => failures.extend(found),
                Err(error) if are_expected => {
                    failures.push(format!("perhaps some in the database {database}: {}", error.with_causes()));
                }
                Err(_) => {}
            }
        }
        Ok(listed(failures).map(|failures| {
            format!("these tables refuse inserts and updates until the agent has rebuilt a unique index: {failures}.")
        }))
    }

    async fn rebuild_in(&self, database: &str) -> Result<Vec<String>, PgError> {
        let limits = format!(" -c lock_timeout=10s -c statement_timeout={}s", REBUILD_TIMEOUT.as_secs());
        let mut client = self.utf8_session(database, &limits).await?;
        client.query(NO_HOOKS).await?;
        let (pending, mut failures) = (repairs(&mut client).await?, Vec::new());
        client.timeout = Some(REBUILD_TIMEOUT);
        for (table, sql) in pending {
            let Err(error) = repair(&mut client, &sql).await else { continue };
            let has_duplicates =
                matches!(&error, ClientError::Refused { sqlstate, .. } if DUPLICATES.contains(&sqlstate.as_str()));
            let hint = if has_duplicates { ", so delete the duplicates or drop the index" } else { "" };
            failures.push(format!("{table} in the database {database}: {error}{hint}"));
        }
        Ok(failures)
    }
}

/// Refuses another upgrade while an index is disabled, because `pg_upgrade` leaves out an invalid index.
pub(super) async fn require_none_disabled(client: &mut Client, database: &str) -> Result<(), PgError> {
    match listed(repairs(client).await?.into_iter().map(|(table, _)| table)) {
        None => Ok(()),
        Some(tables) => Err(refused(format!(
            "a unique index of {tables} in the database {database} is not rebuilt since the last upgrade; tamadactl \
             doctor says why"
        ))),
    }
}
