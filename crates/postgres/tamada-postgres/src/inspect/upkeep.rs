//! Facts about archiving, slots and TLS files that only `tamadactl doctor` needs. They are read on request, on a
//! connection of their own, so they cannot delay a probe.

use std::path::PathBuf;

use tamada_model::Live;
use tamada_pg_client::{Client, ClientError, Row};
use tamada_wire::diagnostics::{Server, Slot};

use super::Inspector;
use crate::PgError;
use crate::connect::StatementTimeout;
use crate::slots::is_table_copy;

const SERVER: &str = "SELECT current_setting('archive_mode') = 'always' \
        OR current_setting('archive_mode') = 'on' AND NOT pg_is_in_recovery(), \
    CASE WHEN last_failed_time > coalesce(last_archived_time, '-infinity') THEN last_failed_wal END, \
    pg_size_bytes(current_setting('max_wal_size')), pg_size_bytes(current_setting('wal_keep_size')), \
    pg_size_bytes(current_setting('max_slot_wal_keep_size')), \
    CASE WHEN NOT pg_is_in_recovery() THEN (SELECT pg_current_wal_lsn() - redo_lsn FROM pg_control_checkpoint() \
        WHERE checkpoint_time < now() - 3 * current_setting('checkpoint_timeout')::interval) END \
    FROM pg_catalog.pg_stat_archiver";

/// `failover` exists from PostgreSQL 17. The sixth column is the position of a slot that lacks any completed
/// segment. `tamada free-space` leaves unarchived segments, and the `.backup` and `.partial` files of removed ones.
const SLOTS: &str = "WITH present AS MATERIALIZED (SELECT DISTINCT \
        pg_wal_lsn_diff((substr(file, 9, 8) || '/0')::pg_lsn, '0/0') \
        + ('x' || substr(file, 17))::bit(32)::bigint * pg_size_bytes(current_setting('wal_segment_size')) AS start \
        FROM pg_ls_dir('pg_wal') AS file WHERE file ~ '^[0-9A-F]{24}$') \
    SELECT slot_name, active, retained, \
    to_json(slot) ->> 'wal_status' = 'lost', \
    CASE WHEN slot_type = 'logical' AND NOT temporary AND NOT pg_is_in_recovery() THEN coalesce( \
        to_json(slot) ->> 'failover' = 'true' AND current_setting('synchronized_standby_slots', true) <> '', false) END, \
    CASE WHEN NOT active AND oldest < newest THEN (SELECT restart_lsn FROM present \
        WHERE start >= oldest AND start < newest HAVING count(*) * segment < newest - oldest) END, restart_lsn \
    FROM pg_get_replication_slots() AS slot, pg_size_bytes(current_setting('wal_segment_size')) AS segment, \
        pg_wal_lsn_diff(CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END, \
            restart_lsn) AS retained, pg_wal_lsn_diff(restart_lsn, '0/0') AS needed, \
        LATERAL (SELECT div(needed, segment) * segment, div(needed + retained, segment) * segment) AS span (oldest, newest) \
    ORDER BY 1";

/// The parameter and the column `failover` exist from PostgreSQL 17.
const BLOCKING_SLOTS: &str = "SELECT listed[1] \
    FROM regexp_matches(lower(current_setting('synchronized_standby_slots', true)), '[a-z0-9_]+', 'g') AS listed \
    WHERE NOT pg_is_in_recovery() \
    AND EXISTS (SELECT FROM pg_catalog.pg_replication_slots AS slot WHERE to_json(slot) ->> 'failover' = 'true') \
    AND listed[1] NOT IN (SELECT slot_name FROM pg_catalog.pg_replication_slots WHERE active AND slot_type = 'physical')";

/// A value of this session's role or database says nothing about the clients.
const PARAMETERS: &str = "SELECT name, setting FROM pg_catalog.pg_settings \
    WHERE name IN ('fsync', 'full_page_writes', 'wal_log_hints', 'data_checksums', 'synchronous_commit', \
        'max_wal_senders', 'max_replication_slots') \
    AND source NOT IN ('database', 'user', 'database user', 'client', 'session')";

const TLS_FILES: &str = "SELECT name, setting FROM pg_catalog.pg_settings \
    WHERE name IN ('ssl_cert_file', 'ssl_ca_file') AND setting <> '' AND current_setting('ssl')::boolean";

pub struct Upkeep {
    pub server: Server,
    /// The certificate files in use, by parameter.
    pub tls_files: Vec<(String, PathBuf)>,
}

impl Inspector {
    /// Searches once for each start of the agent or the server, and when streaming begins or ends. Otherwise a member
    /// would publish a logical slot that `tamada free-space` has given up as usable, until the next diagnostics.
    pub(crate) async fn find_slots_without_wal(
        &self,
        client: &mut Client,
        postmaster: i32,
        live: &Live,
    ) -> Result<(), PgError> {
        let now = (postmaster, live.is_streaming());
        let searched = self.server.with(|server| server.slot_copies.last_search.replace(now));
        if searched != Some(now) && live.slots.iter().any(|slot| slot.logical) {
            let rows = match client.query(SLOTS).await {
                Err(ClientError::Refused { .. }) => return Ok(()),
                rows => rows?.concat(),
            };
            self.note_slots_without_wal(&rows);
        }
        Ok(())
    }

    /// A consumer that retries makes its slot active for a moment, which does not bring the WAL back.
    fn note_slots_without_wal(&self, rows: &[Row]) {
        self.server.with(|server| {
            let known = &mut server.slot_copies.without_wal;
            let retried = |row: &Row| row.lsn(6).filter(|at| row.boolean(1) && known.contains(at));
            *known = rows.iter().filter_map(|row| row.lsn(5).or_else(|| retried(row))).collect();
        });
    }

    pub async fn upkeep(&self) -> Result<Upkeep, PgError> {
        let mut client = self.connector.connect_locally("diagnostics", StatementTimeout::Short).await?;
        let server = client.query_row(SERVER).await?;
        let tls_files = client.query(TLS_FILES).await?.concat();
        let server = Server {
            archives: server.boolean(0),
            failed_archive: server.get(1).map(str::to_owned),
            max_wal_bytes: server.number(2).unwrap_or_default(),
            parameters: client
                .query(PARAMETERS)
                .await?
                .iter()
                .flatten()
                .map(|row| (row.text(0), row.text(1)))
                .collect(),
            wal_keep_bytes: server.number(3),
            max_slot_wal_bytes: server.number(4),
            wal_since_old_checkpoint: server.number(5),
            slots: slots(self, &mut client).await?,
            blocking_slots: client.query(BLOCKING_SLOTS).await?.iter().flatten().map(|row| row.text(0)).collect(),
            wraparound: Some(self.wraparound(&mut client).await?),
            checksums: Some(self.checksums(&mut client).await?),
        };
        let tls_files = tls_files.iter().map(|row| (row.text(0), self.files.data_dir().join(row.text(1)))).collect();
        Ok(Upkeep { server, tls_files })
    }
}

async fn slots(inspector: &Inspector, client: &mut Client) -> Result<Vec<Slot>, PgError> {
    let rows = client.query(SLOTS).await?.concat();
    inspector.note_slots_without_wal(&rows);
    let slots = rows.iter().map(|row| Slot {
        name: row.text(0),
        active: row.boolean(1),
        // A slot without a position, or ahead of a standby's replay, retains nothing.
        retained_bytes: row.number(2).unwrap_or(0),
        lost: row.boolean(3) || row.get(5).is_some(),
        held: row.get(4).filter(|_| !is_table_copy(&row.text(0))).map(|_| row.boolean(4)),
        gap: None,
    });
    Ok(slots.collect())
}
