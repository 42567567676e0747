//! The settings that the HA cycle's decisions depend on. Most come from the dynamic configuration.

use std::time::Duration;

use serde_json::Value;
use tamada_model::document::{scalar_text, truthy};
use tamada_model::{Document, FailsafeMode, RemoteMember, Settings, SynchronousMode, WalBytes};

use crate::path::{at, flag, integer, section, text, texts};
use crate::timing::Timing;

use super::{slots, watchdog};

/// `dynamic` must hold valid values only. Missing keys get their defaults.
pub fn settings(dynamic: &Document, effective: &Document, timing: Timing, warnings: &mut Vec<String>) -> Settings {
    let default = Settings::default();
    let standby_cluster = standby_cluster(dynamic);
    let strict = flag(dynamic, "synchronous_mode_strict");
    let use_slots = at(dynamic, "postgresql.use_slots").is_none() || flag(dynamic, "postgresql.use_slots");
    Settings {
        ttl: timing.ttl,
        loop_wait: timing.loop_wait,
        retry_timeout: timing.retry_timeout,
        maximum_lag_on_failover: integer(dynamic, "maximum_lag_on_failover", None)
            .map_or(default.maximum_lag_on_failover, |bytes| WalBytes::new(bytes.max(0) as u64)),
        maximum_lag_on_syncnode: integer(dynamic, "maximum_lag_on_syncnode", None)
            .unwrap_or(default.maximum_lag_on_syncnode),
        primary_start_timeout: seconds_or_old_key(
            dynamic,
            "primary_start_timeout",
            "master_start_timeout",
            default.primary_start_timeout,
        ),
        primary_stop_timeout: seconds_or_old_key(
            dynamic,
            "primary_stop_timeout",
            "master_stop_timeout",
            default.primary_stop_timeout,
        ),
        primary_stall_timeout: seconds(dynamic, "primary_stall_timeout", default.primary_stall_timeout.max(timing.ttl)),
        primary_race_backoff: seconds(dynamic, "primary_race_backoff", default.primary_race_backoff),
        check_timeline: flag(dynamic, "check_timeline"),
        max_timelines_history: integer(dynamic, "max_timelines_history", None)
            .map_or(0, |number| number.max(0) as usize),
        pause: flag(dynamic, "pause"),
        synchronous_mode: if standby_cluster.is_some() { SynchronousMode::Off } else { synchronous_mode(dynamic) },
        synchronous_mode_strict: strict,
        synchronous_node_count: node_count(dynamic, strict),
        failsafe_mode: failsafe_mode(dynamic),
        member_slots_ttl: seconds(dynamic, "member_slots_ttl", default.member_slots_ttl),
        standby_cluster,
        use_slots,
        use_pg_rewind: flag(effective, "postgresql.use_pg_rewind"),
        remove_data_directory_on_rewind_failure: flag(effective, "postgresql.remove_data_directory_on_rewind_failure"),
        remove_data_directory_on_diverged_timelines: flag(
            effective,
            "postgresql.remove_data_directory_on_diverged_timelines",
        ),
        auto_reinitialize: flag(dynamic, "auto_reinitialize"),
        permanent_slots: slots::permanent(dynamic, warnings),
        ignore_slots: slots::ignored(dynamic),
        guard: watchdog::guard_mode(effective),
    }
}

fn seconds(dynamic: &Document, key: &str, default: Duration) -> Duration {
    integer(dynamic, key, Some("s")).map_or(default, |seconds| Duration::from_secs(seconds.max(0) as u64))
}

/// The old name is read only if the new one is absent.
fn seconds_or_old_key(dynamic: &Document, key: &str, old: &str, default: Duration) -> Duration {
    let key = if dynamic.contains_key(key) { key } else { old };
    seconds(dynamic, key, default)
}

fn synchronous_mode(dynamic: &Document) -> SynchronousMode {
    match (is_quorum(dynamic, "synchronous_mode"), flag(dynamic, "synchronous_mode")) {
        (true, _) => SynchronousMode::Quorum,
        (false, true) => SynchronousMode::On,
        (false, false) => SynchronousMode::Off,
    }
}

fn failsafe_mode(dynamic: &Document) -> FailsafeMode {
    match (is_quorum(dynamic, "failsafe_mode"), flag(dynamic, "failsafe_mode")) {
        (true, _) => FailsafeMode::Quorum,
        (false, true) => FailsafeMode::All,
        (false, false) => FailsafeMode::Off,
    }
}

fn is_quorum(dynamic: &Document, key: &str) -> bool {
    text(dynamic, key).is_some_and(|mode| mode.eq_ignore_ascii_case("quorum"))
}

/// At least one in strict mode.
fn node_count(dynamic: &Document, strict: bool) -> u32 {
    let count = integer(dynamic, "synchronous_node_count", None).unwrap_or(1);
    count.clamp(i64::from(strict), i64::from(u32::MAX)) as u32
}

/// The cluster is a standby cluster only if the section has `host`, `port` or `restore_command`.
fn standby_cluster(dynamic: &Document) -> Option<RemoteMember> {
    let remote = section(dynamic, "standby_cluster")?;
    let port = remote.get("port").filter(|value| truthy(value)).and_then(port);
    // A port without a host means localhost.
    let host = text(remote, "host").or_else(|| port.map(|_| "localhost".to_owned()));
    let restore_command = text(remote, "restore_command");
    if host.is_none() && restore_command.is_none() {
        return None;
    }
    let methods = texts(remote, "create_replica_methods").filter(|methods| !methods.is_empty());
    Some(RemoteMember {
        host,
        port,
        primary_slot_name: text(remote, "primary_slot_name"),
        create_replica_methods: methods,
        restore_command,
        archive_cleanup_command: text(remote, "archive_cleanup_command"),
        recovery_min_apply_delay: text(remote, "recovery_min_apply_delay"),
    })
}

fn port(value: &Value) -> Option<u16> {
    scalar_text(value).trim().parse().ok()
}
