//! Gathers the planner's statistics relation by relation, so that one failure holds up no other.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use tamada_model::PgMajor;
use tamada_pg_client::Client;

use super::programs::listed;
use super::{Step, refused};
use crate::PgError;
use crate::configure::files;

const SESSIONS: usize = 2;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
const ROUGH: &str = " -c default_statistics_target=10 -c vacuum_cost_delay=0";
const COUNT: &str = "pg_stat_get_analyze_count(oid) + pg_stat_get_autoanalyze_count(oid)";
/// A lock was not granted, or the statement has timed out.
const TIMEOUTS: [&str; 2] = ["55P03", "57014"];

/// For each database whose relations are known, those that have failed, with the number of their analyses by then. A
/// later one, by the operator or by autovacuum, ends the repetition.
pub(super) type Failed = BTreeMap<String, BTreeMap<u32, u64>>;

struct Relation {
    database: String,
    database_oid: u32,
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

async fn log_progress(begun: &AtomicUsize, total: usize) -> Infallible {
    let mut logged = 0;
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        let number = begun.load(Ordering::Relaxed).min(total);
        if std::mem::replace(&mut logged, number) != number {
            tracing::info!("progress of the statistics: analyzing relation {number} of {total}");
        }
    }
}

impl Step<'_> {
    /// Returns what has failed. The first attempt analyzes everything, also where `pg_upgrade` has kept the statistics,
    /// because it keeps neither the extended ones nor the counters that trigger autovacuum. So does an agent that has
    /// not seen that attempt: the catalogs do not show which statistics are only the rough ones.
    pub(super) async fn gather_statistics(&self, is_first: bool) -> Result<Option<String>, PgError> {
        let analyzed = self.load_notes(&self.files.data_dir()).await?.analyzed;
        let mut failed = if is_first { Failed::new() } else { self.upgrade.unanalyzed.get() };
        let (mut due, mut problems) = (Vec::new(), Vec::new());
        for (oid, database) in self.open_databases().await? {
            let is_due = |relation: &Relation| match failed.get(&database) {
                _ if relation.is_manual() && !analyzed.get(&database).is_some_and(|it| it.contains(&relation.oid)) => {
                    false
                }
                Some(failed) => failed
                    .get(&relation.oid)
                    .is_some_and(|analyses| relation.analyses <= *analyses || !relation.has_all_statistics),
                None => true,
            };
            if failed.get(&database).is_some_and(BTreeMap::is_empty) {
                continue;
            }
            match self.relations(oid, &database).await {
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

    async fn relations(&self, database_oid: u32, database: &str) -> Result<Vec<Relation>, PgError> {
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
        let found = self.utf8_session(database, "").await?.query_rows(&sql).await?.into_iter().map(|row| Relation {
            database: database.to_owned(),
            database_oid,
            oid: row.number(0).unwrap_or_default(),
            name: row.text(1),
            kind: row.text(2),
            has_column_statistics: row.boolean(3),
            has_all_statistics: row.boolean(3) && row.boolean(4),
            analyses: row.number(5).unwrap_or_default(),
        });
        Ok(found.collect())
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
            tokio::select! {
                ended = join_all(workers) => failures.extend(ended.into_iter().flatten()),
                never = log_progress(&next, relations.len()) => match never {},
            }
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
                Some(_) | None => self.utf8_session(&relation.database, options).await,
            };
            let attempt = async {
                let mut client = client?;
                Ok((self.analyze_unless_crashed(relation, &mut client).await?, client))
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

    /// A backend that crashes restarts the whole server, and the OOM killer may take the agent too. So a file marks each
    /// statement until it is answered, with the time of the counters' last reset. A crash resets them, unlike a clean
    /// restart, so any analysis that they show then has succeeded since.
    async fn analyze_unless_crashed<'r>(
        &self,
        relation: &'r Relation,
        client: &mut Client,
    ) -> Result<Option<Failure<'r>>, PgError> {
        let name = format!("pg_stat/tamada.analyzing.{}.{}", relation.database_oid, relation.oid);
        let [read, created, removed] = [&name; 3].map(|name| self.files.data_dir().join(name));
        let reset_at = client.query_row("SELECT extract(epoch FROM stats_reset) FROM pg_stat_bgwriter").await?.text(0);
        let marked = self.files.run(move |_| Ok(std::fs::read_to_string(read).ok())).await?;
        let failure = if marked.is_none_or(|marked| marked == reset_at) {
            self.files.run(move |config| files::write_changed(config, &created, &reset_at)).await?;
            relation.analyze(client).await?
        } else if relation.analyses_now(client).await? == Some(0) {
            let error = refused("the server crashed while it ran, so it is not repeated; run it yourself");
            return Ok(Some(Failure { relation, error, analyses: u64::MAX }));
        } else {
            None
        };
        self.files.run(move |_| files::remove(&removed)).await?;
        Ok(failure)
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
        Ok(self.analyses_now(client).await?.map(|analyses| Failure { relation: self, error, analyses }))
    }

    /// `None` if the relation was dropped meanwhile.
    async fn analyses_now(&self, client: &mut Client) -> Result<Option<u64>, PgError> {
        Ok(client.query_row(&format!("SELECT {COUNT} FROM pg_class WHERE oid = {}", self.oid)).await?.number(0))
    }
}
