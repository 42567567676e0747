//! The facts that a client without credentials may read. A field is private unless a table here names it.

use serde_json::Value;

use crate::diagnostics::HIDDEN_PATH;

/// The path of each public object, and its public fields. A list has the path of its items.
///
/// `*` stands for the keys of a map. A field with `~` is one that readers depend on: it stays, without its content.
type Table = &'static [(&'static str, &'static str)];

/// What load balancers and routers read, and the positions and flags of the leader race, whose safety must not depend
/// on a password.
const STATUS: Table = &[
    ("", "state role postmaster_start_time server_version timeline database_system_identifier tags patroni"),
    ("", "xlog xlog_age_ms newest_timeline history origin reads_own_wal waits_for_delay restored detached_at"),
    ("", "replication_state sync_standby quorum_standby stuck stale pending_restart pause"),
    ("", "cluster_unlocked has_lease failsafe_mode_is_active failsafe_mode_is_unknown dcs_last_seen"),
    ("", "~stalled logins_fail login_age_ms watchdog_failed"),
    ("/xlog", "location received_location replayed_location replayed_timestamp paused"),
    ("/origin", "timeline checksum"),
    ("/tags", "*"),
    ("/patroni", "version scope name"),
];

const ID_SPACE: &str = "used vacuum_at limit database allows_connections table";
const OLD_TABLE: &str = "name is_temporary vacuum_pid";

/// What the events may say, and what `GET /tamada/diagnostics` has.
const DIAGNOSTICS: Table = &[
    ("", "member received_at sent_at reads_dcs voter voter_failure peers guard unapplied secrets equivalence"),
    ("", "unapplied_items stalled_step login crash_loop services server host routing preconditions"),
    ("/peers", "member rest_error postgres_error"),
    ("/unapplied_items", "*"),
    ("/secrets", "key_ids revisions is_primary pending"),
    ("/secrets/key_ids", "*"),
    ("/secrets/revisions", "*"),
    ("/equivalence", "differences is_pending incomplete"),
    ("/equivalence/differences", "code name text ~affected affected_count needs_preload is_fatal"),
    ("/login", "obstacle detail"),
    ("/services", "name failures seconds_since_failure has_stopped seconds_since_round overdue_round_seconds"),
    ("/services", "~problems"),
    ("/server", "error archives failed_archive max_wal_bytes parameters wal_keep_bytes max_slot_wal_bytes"),
    ("/server", "proves_damage wal_since_old_checkpoint slots blocking_slots wraparound checksums"),
    ("/server/parameters", "*"),
    ("/server/slots", "name active retained_bytes lost held gap"),
    ("/server/wraparound", "transactions multixacts multixact_members holders"),
    ("/server/wraparound/transactions", ID_SPACE),
    ("/server/wraparound/transactions/table", OLD_TABLE),
    ("/server/wraparound/multixacts", ID_SPACE),
    ("/server/wraparound/multixacts/table", OLD_TABLE),
    ("/server/wraparound/multixact_members", ID_SPACE),
    ("/server/wraparound/multixact_members/table", OLD_TABLE),
    ("/server/wraparound/holders", "kind name database age seconds"),
    ("/server/checksums", "enabled failures"),
    ("/server/checksums/failures", "oid database count last_at"),
    ("/host", "error volumes certificates watchdog methods_without_program has_waldump debian_clusters"),
    ("/host", "archive_backlog"),
    ("/host/volumes", "~path space contents growth"),
    ("/host/volumes/space", "error used_bytes free_bytes inodes"),
    ("/host/volumes/space/inodes", "used free"),
    ("/host/volumes/contents", "wal_bytes unarchived_bytes slots kept_wal_bytes log_bytes"),
    ("/host/volumes/contents/slots", "*"),
    ("/host/volumes/growth", "seconds bytes_per_hour inodes_per_hour"),
    ("/host/certificates", "setting ~file expires_at valid_from authority"),
    ("/host/certificates/expires_at", "~error"),
    ("/host/watchdog", "~device required problem"),
    ("/host/archive_backlog", "error files oldest_at"),
    ("/routing", "problems has_router has_pgbouncer poolers router_sources"),
    ("/routing/problems", "code message public_message hint"),
    ("/routing/poolers", "name address version problems"),
    ("/routing/poolers/problems", "code message hint"),
    ("/routing/router_sources", "member address"),
    ("/preconditions", "uses_pg_rewind kill_mode removes_ipc consul_leaves etcd_used_percent unread public_unread"),
];

/// The public part of a status document.
pub fn status(mut document: Value) -> Value {
    keep(&mut document, "", STATUS, "(hidden)");
    document
}

/// The public part of [`crate::diagnostics::Diagnostics`], which is still such a document.
pub fn diagnostics(mut document: Value) -> Value {
    keep(&mut document, "", DIAGNOSTICS, HIDDEN_PATH);
    // Released clients expect the key.
    document["restricted"] = Value::Null;
    document
}

fn keep(value: &mut Value, path: &str, table: Table, placeholder: &str) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| keep(item, path, table, placeholder)),
        Value::Object(fields) => fields.retain(|name, field| {
            let mut declared = table.iter().filter(|(of, _)| *of == path).flat_map(|(_, names)| names.split(' '));
            match declared.find(|it| *it == "*" || it.trim_start_matches('~') == name) {
                None => return false,
                Some("*") => {}
                Some(it) if it == name => keep(field, &format!("{path}/{name}"), table, placeholder),
                Some(_) if field.is_array() => *field = Value::Array(Vec::new()),
                Some(_) => *field = placeholder.into(),
            }
            true
        }),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::diagnostics::Diagnostics;
    use crate::rest::parse_peer_status;

    #[test]
    fn a_new_fact_is_private_at_every_depth() {
        let sample = include_str!("../samples/diagnostics.json");
        let public = |text: &str| diagnostics(serde_json::from_str(text).unwrap());
        assert_eq!(public(&sample.replace('{', r#"{"added": 1, "#)), public(sample));
        let facts: Diagnostics = serde_json::from_value(public(sample)).unwrap();
        let volume = facts.host.unwrap().volumes.remove(0);
        assert_eq!((facts.restricted, volume.path.as_str(), volume.space.unwrap().free_bytes), (None, HIDDEN_PATH, 1));
    }

    #[test]
    fn the_public_status_hides_texts_and_gives_the_same_vote() {
        let mut full = json!({
            "state": "stalled", "role": "replica", "timeline": 2, "newest_timeline": 3, "xlog_age_ms": 5,
            "xlog": {"received_location": 9, "replayed_location": 8, "paused": true}, "history": [[1, 7]],
            "tags": {"failover_priority": 2}, "detached_at": "4", "login_age_ms": 6, "dcs_last_seen": 1,
            "replication_state": "streaming", "stalled": "a write to /s3cret does not complete",
            "pending_restart_reason": {"x": {"new_value": "s3cret"}}, "replication": [{"usename": "s3cret"}],
        });
        let flags = "reads_own_wal watchdog_failed logins_fail failsafe_mode_is_active failsafe_mode_is_unknown \
                     cluster_unlocked has_lease restored";
        flags.split(' ').for_each(|flag| full[flag] = true.into());
        let public = status(full.clone()).to_string();
        assert!(!public.contains("s3cret"), "{public}");
        assert_eq!(parse_peer_status(public.as_bytes()), parse_peer_status(full.to_string().as_bytes()));
    }
}
