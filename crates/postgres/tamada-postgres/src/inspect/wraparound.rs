//! How many transaction and multixact IDs are in use, and what keeps vacuum from freeing them. No query here takes an ID.

use std::collections::BTreeSet;
use std::time::Duration;

use tamada_model::PgMajor;
use tamada_pg_client::{Client, Row};
use tamada_wire::integrity::{DEFAULT_FREEZE_AGE, Holder, IdSpace, OldTable, Wraparound};
use tokio::time::timeout;

use super::Inspector;
use crate::PgError;
use crate::connect::StatementTimeout;
use crate::equivalence::locked_databases;

/// The table is a detail, and must not cost the rest of the diagnostics.
const TABLE_TIMEOUT: Duration = Duration::from_secs(1);

/// SQL shows the members' space only by its files. A file has 32 pages, and four members take 20 bytes.
const MEMBERS: &str = "SELECT count(*), current_setting('block_size')::int / 20 * 4 * 32 \
    FROM pg_ls_dir('pg_multixact/members')";

/// Every snapshot, also a standby's, is as old as the oldest transaction, so of equal ages only the likeliest cause is
/// listed. A running vacuum holds back no other.
const HOLDERS: &str = "\
SELECT DISTINCT ON (age) kind, name, database, age, extract(epoch FROM now() - since)::int8 FROM (
    SELECT 1, 'prepared', gid, database, age(transaction), prepared FROM pg_prepared_xacts
    UNION ALL SELECT CASE WHEN age(backend_xid) >= coalesce(age(backend_xmin), 0) THEN 2 ELSE 4 END, 'session',
        pid::text, datname, greatest(age(backend_xid), age(backend_xmin)), xact_start FROM pg_stat_activity
        WHERE datname IS NOT NULL AND pid <> pg_backend_pid() AND pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum)
    UNION ALL SELECT CASE slot_type WHEN 'logical' THEN 3 ELSE 5 END, 'slot', slot_name::text, database,
        greatest(age(xmin), age(catalog_xmin)), NULL FROM pg_replication_slots AS slot
        WHERE to_json(slot) ->> 'wal_status' IS DISTINCT FROM 'lost'
    UNION ALL SELECT 6, 'standby', application_name, NULL, age(backend_xmin), NULL FROM pg_stat_replication
) AS holder(rank, kind, name, database, age, since) WHERE age > 0 ORDER BY age DESC, rank, since LIMIT 5";

/// PostgreSQL's limits leave out a database whose `DROP` was interrupted.
fn oldest_database(age: &str, setting: &str) -> String {
    format!(
        "SELECT {age}, current_setting('{setting}'), datname, datallowconn FROM pg_database \
         WHERE datconnlimit <> -2 ORDER BY 1 DESC, 4 DESC LIMIT 1"
    )
}

impl Inspector {
    pub(super) async fn wraparound(&self, client: &mut Client) -> Result<Wraparound, PgError> {
        let major = client.version.major();
        let reserve = if major >= PgMajor::of(14) { 3_000_000 } else { 1_000_000 };
        let space = |row: Row| IdSpace {
            used: row.number(0).unwrap_or_default(),
            vacuum_at: row.number(1).unwrap_or_default(),
            limit: (1 << 31) - 1 - reserve,
            database: row.text(2),
            allows_connections: row.boolean(3),
            table: None,
        };
        let sql = oldest_database("age(datfrozenxid)", "autovacuum_freeze_max_age");
        let mut transactions = space(client.query_row(&sql).await?);
        let sql = oldest_database("mxid_age(datminmxid)", "autovacuum_multixact_freeze_max_age");
        let mut multixacts = space(client.query_row(&sql).await?);
        let mut multixact_members = None;
        if major < PgMajor::of(19) {
            let row = client.query_row(MEMBERS).await?;
            let [files, each] = [0, 1].map(|column| row.number::<u64>(column).unwrap_or_default());
            let limit = (1 << 32) - 2 * each;
            multixact_members = Some(IdSpace { used: files * each, vacuum_at: 1 << 31, limit, ..multixacts.clone() });
        }
        let is_old = transactions.used > transactions.vacuum_at.min(DEFAULT_FREEZE_AGE)
            || multixacts.is_overdue()
            || multixact_members.as_ref().is_some_and(IdSpace::is_overdue);
        let rows = if is_old { client.query(HOLDERS).await?.concat() } else { Vec::new() };
        let locked = if is_old { locked_databases(client).await? } else { BTreeSet::new() };
        let tables = async {
            self.find_oldest_table(&mut transactions, "age(relfrozenxid)", &locked).await?;
            self.find_oldest_table(&mut multixacts, "mxid_age(relminmxid)", &locked).await?;
            match &mut multixact_members {
                Some(members) => self.find_oldest_table(members, "mxid_age(relminmxid)", &locked).await,
                None => Ok(()),
            }
        };
        if let Ok(Err(error)) = timeout(TABLE_TIMEOUT, Box::pin(tables)).await {
            tracing::debug!("looking for the oldest table: {}", error.with_causes());
        }
        Ok(Wraparound {
            transactions,
            multixacts,
            multixact_members,
            holders: rows.iter().filter_map(holder).collect(),
        })
    }

    async fn find_oldest_table(
        &self,
        space: &mut IdSpace,
        age: &str,
        locked: &BTreeSet<String>,
    ) -> Result<(), PgError> {
        if !space.is_overdue() || !space.allows_connections || locked.contains(&space.database) {
            return Ok(());
        }
        let sql = format!(
            "SELECT oid::regclass, relpersistence = 't', pid FROM pg_class \
             LEFT JOIN pg_stat_progress_vacuum ON relid = oid AND datname = current_database() \
             WHERE relkind IN ('r', 'm', 't') AND NOT relfrozenxid = '0' ORDER BY {age} DESC, relkind = 't', pid LIMIT 1"
        );
        let database = Some(space.database.as_str());
        let mut client = self.connector.connect_to_database("diagnostics", StatementTimeout::Short, database).await?;
        let row = client.query_row(&sql).await?;
        space.table = Some(OldTable { name: row.text(0), is_temporary: row.boolean(1), vacuum_pid: row.number(2) });
        Ok(())
    }
}

fn holder(row: &Row) -> Option<Holder> {
    Some(Holder {
        kind: serde_json::from_value(row.text(0).into()).ok()?,
        name: row.text(1),
        database: row.get(2).map(str::to_owned),
        age: row.number(3)?,
        seconds: row.number(4),
    })
}
