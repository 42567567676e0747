//! The checksum failures that this server has counted.
//!
//! A crash resets PostgreSQL's counters and repairs no page, so the agent keeps a record beside the data directory. An
//! entry ends when the data is replaced, the database is dropped, or the operator resets that database's statistics.

use std::time::Duration;

use tamada_model::{PgMajor, Wall};
use tamada_pg_client::{Client, Row};
use tamada_wire::integrity::{ChecksumFailures, Checksums};

use super::Inspector;
use crate::PgError;
use crate::markers::Marker;

const DISK_TIMEOUT: Duration = Duration::from_secs(2);

/// After a crash, `stats_reset` is null from PostgreSQL 15 on. Earlier versions show a crash as a reset.
const COUNTERS: &str = "SELECT datid, datname, checksum_failures, \
    (date_part('epoch', checksum_last_failure) * 1e6)::int8, (date_part('epoch', stats_reset) * 1e6)::int8 \
    FROM pg_stat_database ORDER BY 1";

impl Inspector {
    pub(super) async fn checksums(&self, client: &mut Client) -> Result<Checksums, PgError> {
        if client.version.major() < PgMajor::of(12) {
            return Ok(Checksums::default());
        }
        let (rows, markers) = (client.query(COUNTERS).await?.concat(), self.markers.clone());
        let update = move || {
            let stored = markers.read(Marker::ChecksumFailures).and_then(|text| serde_json::from_str(&text).ok());
            let known: Vec<ChecksumFailures> = stored.unwrap_or_default();
            let failures: Vec<_> = rows.iter().filter_map(|row| failures(row, &known)).collect();
            if failures != known
                && let Err(error) =
                    markers.write_text(Marker::ChecksumFailures, &serde_json::json!(failures).to_string())
            {
                tracing::warn!("could not record the checksum failures, so a crash would hide them: {error}");
            }
            Checksums { enabled: rows.iter().any(|row| row.get(2).is_some()), failures }
        };
        Ok(self.files.disk.records.run(DISK_TIMEOUT, update).await?)
    }
}

fn failures(row: &Row, known: &[ChecksumFailures]) -> Option<ChecksumFailures> {
    let (oid, database) = (row.number(0)?, row.get(1).map(str::to_owned));
    let [last_at, reset_at] = [3, 4].map(|column| row.number(column).map(Wall::from_micros));
    let known = known.iter().find(|known| known.oid == oid && reset_at < Some(known.last_at));
    let count = row.number(2).max(known.map(|known| known.count))?;
    Some(ChecksumFailures { oid, database, count, last_at: last_at.or(known.map(|known| known.last_at))? })
}
