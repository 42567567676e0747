//! The monitoring query: one round trip for everything that an HA cycle needs from a running server.

use tamada_model::{
    Live, LocalWal, PgMajor, RecoveryStatus, Slot, SlotOrigin, Standby, SyncCommits, SyncNames, Synchronous,
    WalReceiver, WalSender,
};
use tamada_pg_client::{Client, Row, Rows};

use crate::{PgError, local_wal};

/// The caller fills in the standby's timeline, which needs a replication connection, and the fields that only the agent
/// knows.
pub(crate) async fn query(client: &mut Client) -> Result<Live, PgError> {
    let version = client.version;
    let mut sets = client.query(&sql(version.major())).await?.into_iter();
    let mut next = || sets.next().unwrap_or_default();
    let (state, senders, slots, failover_slots) = (next(), next(), next(), next());
    let row = state.into_iter().next().unwrap_or_default();
    Ok(Live {
        server_version: version,
        postmaster_start_time: row.timestamp(7).unwrap_or_default(),
        recovery: role_state(&row),
        replication: senders.iter().map(sender).collect(),
        slots: slots_from(&slots),
        failover_slots: failover_slots.iter().map(|row| row.text(0)).collect(),
        restore_command: row.text(8),
        synchronous: synchronous(&row),
    })
}

/// The checkpointer reloads its configuration before each of these two wait events.
fn synchronous(row: &Row) -> Synchronous {
    let wait_event = row.get(17).unwrap_or_default();
    Synchronous {
        names: SyncNames::parse(&row.text(15)),
        commits: SyncCommits::parse(&row.text(16)),
        checkpointer_idle: ["CheckpointerMain", "CheckpointWriteDelay"].contains(&wait_event),
        checkpointer_started: row.timestamp(19),
        has_waiting_commit: row.boolean(18),
        ..Synchronous::default()
    }
}

/// Recovery may end between two function calls, so each call that would then fail checks `pg_is_in_recovery()` itself.
/// The startup process's wait event is read before the replay position, so that the position is final if the event
/// shows the end of the local WAL. After a crash, `pg_stat_activity` can list a process twice.
const STATE: &str = "\
SELECT CASE WHEN pg_is_in_recovery() THEN 0
       ELSE ('x' || substr(pg_walfile_name(pg_current_wal_flush_lsn()), 1, 8))::bit(32)::int END,
       CASE WHEN pg_is_in_recovery() THEN NULL ELSE pg_current_wal_flush_lsn() END,
       CASE WHEN pg_is_in_recovery() AND (pg_last_wal_receive_lsn() IS NULL OR status IS DISTINCT FROM 'streaming'
                                          OR pg_last_wal_replay_lsn() < pg_last_wal_receive_lsn())
       THEN (SELECT coalesce(wait_event, '') FROM pg_stat_get_activity(NULL) WHERE backend_type = 'startup'
             ORDER BY backend_start DESC LIMIT 1) END,
       pg_last_wal_replay_lsn(), pg_last_wal_receive_lsn(),
       CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() ELSE false END,
       (extract(epoch from pg_last_xact_replay_timestamp()) * 1000000)::bigint,
       (extract(epoch from pg_postmaster_start_time()) * 1000000)::bigint,
       current_setting('restore_command'),
       status, received_tli, written_lsn, slot_name, conninfo, latest_end_lsn,
       current_setting('synchronous_standby_names'), current_setting('synchronous_commit'),
       CASE WHEN current_setting('synchronous_standby_names') <> ''
       THEN (SELECT wait_event FROM pg_stat_get_activity(NULL) WHERE backend_type = 'checkpointer'
             ORDER BY backend_start DESC LIMIT 1) END,
       CASE WHEN current_setting('synchronous_commit') = 'remote_apply'
       THEN EXISTS (SELECT FROM pg_stat_get_activity(NULL) WHERE wait_event = 'SyncRep') ELSE false END,
       CASE WHEN current_setting('synchronous_standby_names') <> ''
       THEN (SELECT (extract(epoch from max(backend_start)) * 1000000)::bigint FROM pg_stat_get_activity(NULL)
             WHERE backend_type = 'checkpointer') END,
       pid
  FROM pg_stat_get_wal_receiver();";

/// A walsender takes its slot before it streams, so the slots are read after the senders. The agent's own sessions may
/// be walsenders too.
const SENDERS: &str = "\
SELECT pid, pg_get_userbyid(usesysid), application_name, client_addr, sender.state, sync_state, sync_priority,
       write_lsn, flush_lsn, replay_lsn,
       (SELECT max(slot_name::text) FROM pg_get_replication_slots() WHERE active_pid = pid),
       (SELECT bool_or(slot_type = 'logical') FROM pg_get_replication_slots() WHERE active_pid = pid)
  FROM pg_stat_get_activity(NULL) JOIN pg_stat_get_wal_senders() AS sender USING (pid)
 WHERE datid IS NULL OR application_name <> 'Patroni heartbeat';";

/// Like `pg_get_userbyid`, this reads the session's cache, which needs no lock. 1262 is the OID of `pg_database`.
const DATABASE: &str = "(pg_identify_object_as_address(1262, datoid, 0)).object_names[1]";

fn slots_sql(major: PgMajor) -> String {
    let failover = if major >= PgMajor::of(17) { "failover, synced" } else { "false, false" };
    format!(
        "SELECT slot_name, slot_type, active, xmin, catalog_xmin, restart_lsn, confirmed_flush_lsn, {DATABASE}, \
         plugin, wal_status, {failover}, current_setting('max_slot_wal_keep_size') <> '-1' \
         FROM pg_get_replication_slots() WHERE NOT temporary"
    )
}

/// A standby's copy stays temporary until the primary's slot needs nothing that the standby lacks. A promotion drops
/// temporary copies.
const FAILOVER_SLOTS: &str = "\
SELECT slot_name FROM pg_get_replication_slots()
 WHERE failover AND NOT temporary AND invalidation_reason IS NULL AND (synced OR NOT pg_is_in_recovery())";

fn sql(major: PgMajor) -> String {
    let failover_slots = if major >= PgMajor::of(17) { FAILOVER_SLOTS } else { "" };
    format!("{STATE}\n{SENDERS}\n{};\n{failover_slots}", slots_sql(major))
}

fn role_state(row: &Row) -> RecoveryStatus {
    match (row.timeline(0), row.lsn(1)) {
        (Some(timeline), Some(flushed)) => RecoveryStatus::Primary { timeline, flushed },
        (Some(_) | None, _) => RecoveryStatus::Standby(Box::new(standby(row))),
    }
}

fn standby(row: &Row) -> Standby {
    let received = row.lsn(4).max(row.lsn(11)).filter(|lsn| !lsn.is_zero());
    Standby {
        received,
        replayed: row.lsn(3),
        replayed_at: row.timestamp(6),
        replay_paused: row.boolean(5),
        waits_for_delay: row.get(2) == Some("RecoveryApplyDelay") && row.get(9) != Some("streaming"),
        torn_record_end: None,
        replay_conflict: row.get(2).filter(|event| is_conflict(event)).map(str::to_owned),
        local_wal: row.get(2).filter(|_| row.get(4).is_none()).map_or(LocalWal::Replayed, local_wal::from_wait_event),
        // PostgreSQL 19 also shows a receiver that has no connection yet, with the values of the previous one.
        receiver: row.get(9).filter(|status| *status != "connecting").map(|_| receiver(row)),
        timeline: None,
        stuck: None,
    }
}

/// Whether the startup process, with this wait event, waits for a session. `BufferPin` is `BufferCleanup` from
/// PostgreSQL 19.
pub(crate) fn is_conflict(wait_event: &str) -> bool {
    wait_event.starts_with("RecoveryConflict") || ["relation", "BufferPin", "BufferCleanup"].contains(&wait_event)
}

/// The receiver's timeline is valid only after the first message from the upstream, which may take long if that is
/// idle.
fn receiver(row: &Row) -> WalReceiver {
    let latest_end = row.lsn(14);
    WalReceiver {
        pid: row.number(20).unwrap_or_default(),
        status: row.text(9),
        timeline: row.timeline(10).filter(|_| latest_end.is_some()),
        slot_name: row.text(12),
        conninfo: row.text(13),
        latest_end,
    }
}

fn sender(row: &Row) -> WalSender {
    WalSender {
        pid: row.number(0).unwrap_or_default(),
        usename: row.text(1),
        application_name: row.text(2),
        client_addr: row.get(3).map(str::to_owned),
        state: row.text(4),
        sync_state: row.text(5),
        sync_priority: row.number(6).unwrap_or_default(),
        written: row.lsn(7),
        flushed: row.lsn(8),
        replayed: row.lsn(9),
        slot: row.get(10).map(str::to_owned),
        is_logical: row.boolean(11),
        name_conflict: None,
    }
}

fn slots_from(rows: &Rows) -> Vec<Slot> {
    let slot = |row: &Row| Slot {
        name: row.text(0),
        logical: row.get(1) == Some("logical"),
        active: row.boolean(2),
        xmin: row.number(3),
        catalog_xmin: row.number(4),
        restart_lsn: row.lsn(5),
        confirmed_flush_lsn: row.lsn(6),
        database: row.get(7).map(str::to_owned),
        plugin: row.get(8).map(str::to_owned),
        wal_status: row.get(9).map(str::to_owned),
        failover: row.boolean(10),
        synced: row.boolean(11),
        permanent: false,
        has_wal_limit: row.boolean(12),
        origin: SlotOrigin::default(),
    };
    rows.iter().map(slot).collect()
}

/// Queries only the slots. Omits those that PostgreSQL's own slot synchronization manages on a standby.
pub(crate) async fn slots(client: &mut Client) -> Result<Vec<Slot>, PgError> {
    let major = client.version.major();
    let synced = if major >= PgMajor::of(17) { " AND NOT (failover AND synced AND pg_is_in_recovery())" } else { "" };
    let sets = client.query(&format!("{}{synced}", slots_sql(major))).await?;
    Ok(sets.first().map(slots_from).unwrap_or_default())
}
