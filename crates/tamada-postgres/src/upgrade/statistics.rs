//! Gathers the planner's statistics relation by relation, so that one failure holds up no other.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::future::join_all;
use tamada_model::PgMajor;
use tamada_pg_client::Client;

use super::Step;
use super::inventory::rows;
use super::programs::listed;
use crate::PgError;

const SESSIONS: usize = 2;
const ROUGH: &str = " -c default_statistics_target=10 -c vacuum_cost_delay=0";
/// Names are read and sent back, so they must survive as Rust strings.
const UTF8: &str = "SELECT set_config('client_encoding', 'UTF8', false) \
    WHERE getdatabaseencoding() NOT IN ('SQL_ASCII', 'MULE_INTERNAL')";
const COUNT: &str = "pg_stat_get_analyze_count(oid) + pg_stat_get_autoanalyze_count(oid)";
/// A lock was not granted, or the statement has timed out.
const TIMEOUTS: [&str; 2] = ["55P03", "57014"];

/// For each database whose relations are known, those that have failed, with the number of their analyses by then. A
/// later one, by the operator or by autovacuum, ends the repetition.
pub(super) type Failed = BTreeMap<String, BTreeMap<u32, u64>>;

struct Relation {
    database: String,
    oid: u32,
    name: String,
    kind: String,
    has_column_statistics: bool,
    /// It also has those of its children, its indexes' expressions and its statistics objects.
    has_all_statistics: bool,
    analyses: u64,
}

struct Failure<'r> {
    relation: &'r Relation,
    error: PgError,
    analyses: u64,
}

impl Step<'_> {
    /// Returns what has failed. The first attempt analyzes everything, also where `pg_upgrade` has kept the statistics,
    /// because it keeps neither the extended ones nor the counters that trigger autovacuum.
    pub(super) async fn gather_statistics(&self, is_first: bool) -> Result<Option<String>, PgError> {
        let analyzed = self.load_notes(&self.files.data_dir()).await?.analyzed;
        let mut failed = if is_first { Failed::new() } else { self.upgrade.unanalyzed.get() };
        let (mut due, mut problems) = (Vec::new(), Vec::new());
        for database in self.open_databases().await? {
            let is_due = |relation: &Relation| match failed.get(&database) {
                _ if relation.is_manual() && !analyzed.get(&database).is_some_and(|it| it.contains(&relation.oid)) => {
                    false
                }
                Some(failed) => failed
                    .get(&relation.oid)
                    .is_some_and(|analyses| relation.analyses <= *analyses || !relation.has_all_statistics),
                None => is_first || !relation.has_all_statistics,
            };
            if failed.get(&database).is_some_and(BTreeMap::is_empty) {
                continue;
            }
            match self.relations(&database).await {
                Ok(relations) => {
                    due.extend(relations.into_iter().filter(is_due));
                    failed.insert(database, BTreeMap::new());
                }
                Err(error) => problems.push(format!("the database {database}: {}", error.with_causes())),
            }
        }
        if is_first {
            // Clients are already back. A foreign table may be read whole, however small the sample.
            let urgent = due.iter().filter(|relation| !relation.has_column_statistics && relation.kind != "f");
            self.analyze_all(urgent.collect(), ROUGH).await;
        }
        for Failure { relation, error, analyses } in self.analyze_all(due.iter().collect(), "").await {
            failed.entry(relation.database.clone()).or_default().insert(relation.oid, analyses);
            problems.push(format!("{} in the database {}: {}", relation.name, relation.database, error.with_causes()));
        }
        // What is asked for after a success is about other data, such as that of the next upgrade.
        self.upgrade.unanalyzed.set(if problems.is_empty() { Failed::new() } else { failed });
        problems.sort();
        Ok(listed(problems).map(|problems| format!("statistics are missing, because ANALYZE fails for {problems}")))
    }

    async fn relations(&self, database: &str) -> Result<Vec<Relation>, PgError> {
        let sql = format!(
            "SELECT oid, oid::regclass, relkind, EXISTS (SELECT FROM pg_statistic WHERE starelid = c.oid), \
            (NOT relhassubclass OR EXISTS (SELECT FROM pg_statistic WHERE starelid = c.oid AND stainherit)) \
            AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indexprs IS NOT NULL AND relkind <> 'p' \
                AND NOT EXISTS (SELECT FROM pg_statistic WHERE starelid = indexrelid)) \
            AND NOT EXISTS (SELECT FROM pg_statistic_ext e WHERE stxrelid = c.oid \
                AND NOT EXISTS (SELECT FROM pg_statistic_ext_data WHERE stxoid = e.oid)), {COUNT} \
            FROM pg_class c WHERE relkind IN ('r', 'm', 'p', 'f') AND relpersistence <> 't' AND relispopulated \
            ORDER BY relkind = 'f', relpages DESC, 1"
        );
        let found = rows(&mut self.analyzer(database, "").await?, &sql).await?.into_iter().map(|row| Relation {
            database: database.to_owned(),
            oid: row.number(0).unwrap_or_default(),
            name: row.text(1),
            kind: row.text(2),
            has_column_statistics: row.boolean(3),
            has_all_statistics: row.boolean(3) && row.boolean(4),
            analyses: row.number(5).unwrap_or_default(),
        });
        Ok(found.collect())
    }

    async fn analyzer(&self, database: &str, options: &str) -> Result<Client, PgError> {
        let mut client = self.maintenance_session(database, options).await?;
        client.query(UTF8).await?;
        Ok(client)
    }

    /// A partitioned table comes last and alone, because it locks its partitions.
    async fn analyze_all<'r>(&self, relations: Vec<&'r Relation>, options: &str) -> Vec<Failure<'r>> {
        let (manual, ordinary): (Vec<&Relation>, Vec<&Relation>) = relations.into_iter().partition(|it| it.is_manual());
        let mut failures = Vec::new();
        for (relations, sessions) in [(ordinary, SESSIONS), (manual, 1)] {
            let (next, mut workers) = (AtomicUsize::new(0), Vec::new());
            for _ in 0..sessions {
                workers.push(self.analyze_next(&relations, &next, options));
            }
            failures.extend(join_all(workers).await.into_iter().flatten());
        }
        failures
    }

    async fn analyze_next<'r>(
        &self,
        relations: &[&'r Relation],
        next: &AtomicUsize,
        options: &str,
    ) -> Vec<Failure<'r>> {
        let (mut session, mut failures) = (None::<(&str, Client)>, Vec::new());
        while let Some(&relation) = relations.get(next.fetch_add(1, Ordering::Relaxed)) {
            let client = match session.take() {
                Some((database, client)) if database == relation.database => Ok(client),
                Some(_) | None => self.analyzer(&relation.database, options).await,
            };
            let attempt = async {
                let mut client = client?;
                Ok((relation.analyze(&mut client).await?, client))
            };
            match attempt.await {
                Ok((failure, client)) => {
                    failures.extend(failure);
                    session = Some((&relation.database, client));
                }
                Err(error) => failures.push(Failure { relation, error, analyses: u64::MAX }),
            }
        }
        failures
    }
}

impl Relation {
    /// Autovacuum analyzes neither partitioned nor foreign tables.
    fn is_manual(&self) -> bool {
        ["p", "f"].contains(&self.kind.as_str())
    }

    /// An error means that the session is lost.
    async fn analyze(&self, client: &mut Client) -> Result<Option<Failure<'_>>, PgError> {
        // Earlier versions always analyze the partitions again.
        let only = if self.kind == "p" && client.version.major() >= PgMajor::of(18) { "ONLY " } else { "" };
        let statement = format!("ANALYZE {only}{}", self.name);
        let error = match client.query(&statement).await.map_err(PgError::from) {
            Ok(_) => return Ok(None),
            Err(error @ PgError::Refused { .. }) => error,
            Err(error) => return Err(error),
        };
        let has_timed_out =
            matches!(&error, PgError::Refused { sqlstate, .. } if TIMEOUTS.contains(&sqlstate.as_str()));
        if !self.has_column_statistics && !has_timed_out && self.kind != "f" {
            // With a list of columns, ANALYZE skips the indexes' expressions, which are the usual cause.
            let columns = format!(
                "SELECT string_agg(quote_ident(attname), ', ') FROM pg_attribute \
                 WHERE attrelid = {} AND attnum > 0 AND NOT attisdropped",
                self.oid
            );
            let columns = client.query_row(&columns).await?.text(0);
            drop(client.query(&format!("{statement} ({columns})")).await);
        }
        // A relation that was dropped meanwhile has no row.
        let count = client.query_row(&format!("SELECT {COUNT} FROM pg_class WHERE oid = {}", self.oid)).await?;
        Ok(count.number(0).map(|analyses| Failure { relation: self, error, analyses }))
    }
}
