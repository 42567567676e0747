//! What `pg_upgrade` warns of: the objects that must be rebuilt, and whether that has happened.
//!
//! Each object's row in the catalog is recorded before a client can reach the new version. The object is stale for as
//! long as that row is the same, and a materialized view also while its own rows are from before the upgrade.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use serde::{Deserialize, Serialize};
use tamada_model::PgMajor;
use tamada_pg_client::{Client, Target};

use super::notes::{FILE, Notes};
use super::programs::{listed, quote};
use super::servers::PrivateServer;
use super::{Step, unique_indexes};
use crate::PgError;
use crate::connect::connect;

/// The release notes of 18 advise this, and `pg_upgrade` does not check it.
const TEXT_SEARCH: &str = "SELECT indexrelid FROM pg_index, pg_database d, pg_opclass o \
    WHERE datname = current_database() AND to_jsonb(d) ->> 'datlocprovider' <> 'c' \
    AND o.oid = ANY (indclass) AND opcname ~ '^(tsvector|gin_trgm|gist_trgm)_ops$'";
const TEXT_SEARCH_CAUSE: &str = "From version 18, full-text search and pg_trgm use the database's locale provider.";
pub(super) const OTHER_COLLATION: &str = "datcollversion <> pg_database_collation_actual_version(oid)";
const NEXT_XID: &str = "pg_snapshot_xmax(pg_current_snapshot())::text::int8";
const COLLATION_CAUSE: &str = "The new version has another version of a database's collation.";

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Stale {
    database: u32,
    relation: u32,
    /// The row in the catalog, and its state.
    row: String,
    version: String,
    tablespace: u32,
    remedy: String,
    /// A materialized view's name, and the next transaction ID at that time.
    view: Option<(String, u64)>,
}

impl Stale {
    /// A move to another tablespace gives a relation a new file too, and so does `VACUUM FULL`. The latter rebuilds an
    /// index, but only a `REFRESH` gives a materialized view's rows a new `xmin`.
    async fn is_still(&self, now: &Self, client: &mut Client) -> Result<bool, PgError> {
        match (&self.view, &now.view) {
            _ if self.version == now.version => Ok(true),
            (Some((_, first)), Some((name, _))) => {
                let is_old = format!("(xmin::text::int8 - {first}) & {} >= {NEXT_XID} - {first}", u32::MAX);
                Ok(client.query_row(&format!("SELECT {is_old} FROM {name} LIMIT 1")).await?.boolean(0))
            }
            _ => Ok(self.tablespace != now.tablespace),
        }
    }
}

pub(super) fn oid_array(oids: &BTreeSet<u32>) -> String {
    format!("'{{{}}}'::oid[]", oids.iter().map(u32::to_string).collect::<Vec<_>>().join(","))
}

pub(super) fn sentences(first: Option<String>, second: Option<String>) -> Option<String> {
    first.into_iter().chain(second).reduce(|first, second| format!("{first} {second}"))
}

/// The objects in the session's database that depend on these relations' expressions, or on an outdated collation.
async fn objects(client: &mut Client, database: u32, relations: &BTreeSet<u32>) -> Result<Vec<Stale>, PgError> {
    let oids = oid_array(relations);
    let sql = format!(
        "WITH listed(id) AS (SELECT unnest({oids})) \
        SELECT id, 'relation ' || id, relfilenode::text, reltablespace, \
            CASE relkind WHEN 'i' THEN 'REINDEX INDEX CONCURRENTLY ' ELSE 'REFRESH MATERIALIZED VIEW ' END || id::regclass, \
            id::regclass::text, CASE relkind WHEN 'm' THEN {NEXT_XID} END \
            FROM listed JOIN pg_class ON oid = id WHERE relkind IN ('i', 'm') AND relispopulated \
        UNION ALL SELECT id, 'constraint ' || oid, '', 0, \
            format('drop the constraint %I of %s, and add it again', conname, id::regclass), '', NULL \
            FROM listed JOIN pg_constraint ON conrelid = id WHERE conislocal AND conbin::text ~ ':inputcollid [1-9]' \
        UNION ALL SELECT id, 'partition ' || inhrelid, i.xmin::text, 0, \
            format('detach the partition %s of %s, and attach it again', inhrelid::regclass, id::regclass), '', NULL \
            FROM listed JOIN pg_inherits i ON inhparent = id JOIN pg_partitioned_table ON partrelid = id \
            WHERE partexprs::text ~ ':inputcollid [1-9]' \
        UNION ALL SELECT 0, 'collation', '', 0, \
            format('REINDEX DATABASE %I, then ALTER DATABASE %1$I REFRESH COLLATION VERSION', datname), '', NULL \
            FROM pg_database WHERE datname = current_database() AND {OTHER_COLLATION} \
        ORDER BY 1, 2"
    );
    let found = client.query_rows(&sql).await?.into_iter().map(|row| Stale {
        database,
        relation: row.number(0).unwrap_or_default(),
        row: row.text(1),
        version: row.text(2),
        tablespace: row.number(3).unwrap_or_default(),
        remedy: row.text(4),
        view: row.number(6).map(|xid| (row.text(5), xid)),
    });
    Ok(found.collect())
}

impl Notes {
    pub async fn add_text_search(&mut self, client: &mut Client, database: &str, to: PgMajor) -> Result<(), PgError> {
        if client.version.major() < PgMajor::of(18) && to >= PgMajor::of(18) {
            for index in client.query_rows(TEXT_SEARCH).await?.iter().filter_map(|row| row.number(0)) {
                self.suspects.entry(database.to_owned()).or_default().insert(index);
                self.causes.insert(TEXT_SEARCH_CAUSE.to_owned());
            }
        }
        Ok(())
    }

    /// Reads the warnings in `pg_upgrade`'s output, and the lists that they refer to. Blocks on the disk.
    pub fn add_warnings(&mut self, output: &str) {
        let is_step = |line: &str| ["  ok", "  warning", "  notice"].iter().any(|result| line.ends_with(result));
        for warning in output.split("  warning\n").skip(1) {
            let lines = warning.trim_start().lines().take_while(|line| !line.is_empty() && !is_step(line));
            let (lists, text): (Vec<&str>, Vec<&str>) = lines.partition(|line| line.ends_with(".txt"));
            let text = quote(text.into_iter().filter(|line| !line.ends_with("file:")));
            let list: String = lists.iter().filter_map(|path| fs::read_to_string(path.trim()).ok()).collect();
            match self.add_suspects(&list) {
                true => self.causes.insert(format!("pg_upgrade: {text}")),
                false => self.warnings.insert(format!("pg_upgrade: {}", quote([text.as_str(), &list]))),
            };
        }
    }

    /// Returns whether the list names a relation.
    pub fn add_suspects(&mut self, list: &str) -> bool {
        let (mut database, mut has_found) = ("", false);
        for line in list.lines() {
            database = line.strip_prefix("In database: ").unwrap_or(database);
            let oid = line.strip_prefix("  (oid=").and_then(|rest| rest.split_once(')')?.0.parse().ok());
            if let Some(oid) = oid {
                self.suspects.entry(database.to_owned()).or_default().insert(oid);
                has_found = true;
            }
        }
        has_found
    }

    /// Disables the unique indexes among the suspects, and records the others' rows in the upgraded catalogs. Returns
    /// those rows with the names of their databases, and the disabled indexes.
    pub(super) async fn record_stale(
        &mut self,
        server: &PrivateServer<'_>,
    ) -> Result<(Vec<(String, Stale)>, Vec<String>), PgError> {
        let sql = format!("SELECT oid, datname, {OTHER_COLLATION} FROM pg_database WHERE datallowconn ORDER BY 2");
        let (mut found, mut disabled) = (Vec::new(), Vec::new());
        for row in connect(&server.target()).await?.query_rows(&sql).await? {
            let (name, has_other_collation) = (row.text(1), row.boolean(2));
            let mut relations = self.suspects.get(&name).cloned().unwrap_or_default();
            self.causes.extend(has_other_collation.then(|| COLLATION_CAUSE.to_owned()));
            if has_other_collation || !relations.is_empty() {
                let client = &mut connect(&Target { database: name.clone(), ..server.target() }).await?;
                for (oid, index) in unique_indexes::disable(client, &relations).await? {
                    relations.remove(&oid);
                    disabled.push(format!("{index} in the database {name}"));
                }
                let stale = objects(client, row.number(0).unwrap_or_default(), &relations).await?;
                found.extend(stale.into_iter().map(|stale| (name.clone(), stale)));
            }
        }
        self.stale = found.iter().map(|(_, stale)| stale.clone()).collect();
        Ok((found, disabled))
    }

    /// What the operator has to do about these objects and the other warnings; `None` if nothing.
    pub(super) fn describe(&self, stale: &[(String, Stale)]) -> Option<String> {
        let remedies = stale.iter().map(|(database, stale)| format!("in the database {database}, {}", stale.remedy));
        let rebuild = listed(remedies).map(|remedies| {
            let causes = quote(self.causes.iter().map(String::as_str));
            format!("queries on the new version may give wrong results until you do this there: {remedies}. {causes}")
        });
        let others = listed(self.warnings.iter().cloned())
            .map(|warnings| format!("{warnings} When that is cured, delete {FILE} on every member."));
        sentences(rebuild, others)
    }
}

impl Step<'_> {
    /// Rebuilds the unique indexes, and returns what is left to the operator.
    pub(super) async fn pending_rebuilds(&self) -> Result<Option<String>, PgError> {
        let notes = self.load_notes(&self.files.data_dir()).await?;
        // The operator may have deleted the notes.
        let failed = self.rebuild_unique_indexes(!notes.causes.is_empty()).await?;
        Ok(sentences(failed, notes.describe(&self.still_stale(&notes).await?)))
    }

    /// Another upgrade does not cure what the last one has left.
    pub(super) async fn inherited_suspects(&self) -> Result<Notes, PgError> {
        let last = self.load_notes(&self.files.data_dir()).await?;
        let mut notes = Notes { warnings: last.warnings.clone(), ..Notes::default() };
        for (database, stale) in self.still_stale(&last).await? {
            notes.suspects.entry(database).or_default().insert(stale.relation);
            notes.causes.clone_from(&last.causes);
        }
        Ok(notes)
    }

    /// With their present names, and those of their databases.
    async fn still_stale(&self, notes: &Notes) -> Result<Vec<(String, Stale)>, PgError> {
        let mut found = Vec::new();
        if notes.stale.is_empty() {
            return Ok(found);
        }
        for (database, name) in self.open_databases().await? {
            let recorded = notes.stale.iter().filter(|stale| stale.database == database);
            let recorded: BTreeMap<&str, &Stale> = recorded.map(|stale| (stale.row.as_str(), stale)).collect();
            if recorded.is_empty() {
                continue;
            }
            let relations = recorded.values().map(|stale| stale.relation).collect();
            // A `REFRESH` locks its view.
            let client = &mut self.utf8_session(&name, " -c lock_timeout=1min").await?;
            for now in objects(client, database, &relations).await? {
                if let Some(stale) = recorded.get(now.row.as_str())
                    && stale.is_still(&now, client).await?
                {
                    found.push((name.clone(), now));
                }
            }
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_without_relations_is_kept_with_its_text() {
        let mut notes = Notes::default();
        notes.add_warnings(
            "Checking for a     ok\nChecking for b     warning\nYour installation contains\nodd things.\n\
             Checking for c     ok\nChecking for extension updates     notice\n\nUpdate them.\n",
        );
        let expected = "pg_upgrade: Your installation contains odd things. When that is cured, delete \
                        pg_stat/tamada.upgrade.json on every member.";
        assert_eq!(notes.describe(&[]).as_deref(), Some(expected));
    }
}
