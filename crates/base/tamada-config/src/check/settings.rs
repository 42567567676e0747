//! The settings that the HA cycle's decisions depend on. Most come from the dynamic configuration.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use tamada_model::document::{scalar_text, truthy};
use tamada_model::{
    CrossSite, Document, FailsafeMode, MemberName, RemoteMember, Settings, Site, SynchronousMode, WalBytes,
};

use crate::path::{integer, section, text, texts};
use crate::rows::{Row, key, row};
use crate::timing::Timing;

use super::{slots, watchdog};

/// `dynamic` must hold valid values only. Missing keys get their defaults.
pub fn settings(dynamic: &Document, effective: &Document, timing: Timing, warnings: &mut Vec<String>) -> Settings {
    let standby_cluster = standby_cluster(dynamic);
    let strict = row!("synchronous_mode_strict").flag(dynamic);
    Settings {
        ttl: timing.ttl,
        loop_wait: timing.loop_wait,
        retry_timeout: timing.retry_timeout,
        maximum_lag_on_failover: WalBytes::new(row!("maximum_lag_on_failover").clamped(dynamic)),
        maximum_lag_on_syncnode: row!("maximum_lag_on_syncnode").integer(dynamic),
        primary_start_timeout: seconds_or_old_key(dynamic, row!("primary_start_timeout"), key!("master_start_timeout")),
        primary_stop_timeout: seconds_or_old_key(dynamic, row!("primary_stop_timeout"), key!("master_stop_timeout")),
        primary_stall_timeout: stall_timeout(dynamic, timing.ttl),
        primary_race_backoff: row!("primary_race_backoff").whole_seconds(dynamic),
        check_timeline: row!("check_timeline").flag(dynamic),
        max_timelines_history: row!("max_timelines_history").clamped(dynamic) as usize,
        pause: row!("pause").flag(dynamic),
        synchronous_mode: if standby_cluster.is_some() { SynchronousMode::Off } else { synchronous_mode(dynamic) },
        synchronous_mode_strict: strict,
        synchronous_node_count: node_count(dynamic, strict),
        synchronous_cross_site: row!("synchronous_cross_site").read(dynamic, CrossSite::parse),
        preferred_leader: text(dynamic, key!("preferred_leader")).map(MemberName::new),
        switchback_after: row!("switchback_after").whole_seconds(dynamic),
        voter_sites: voter_sites(dynamic),
        failsafe_mode: failsafe_mode(dynamic),
        fast_failover: row!("fast_failover").flag(dynamic),
        manage_synchronized_standby_slots: standby_cluster.is_none()
            && row!("manage_synchronized_standby_slots").flag(dynamic)
            && standby_slots_obstacle(dynamic).is_none(),
        max_slot_wal_keep_percent: row!("max_slot_wal_keep_percent").clamped(dynamic),
        member_slots_ttl: row!("member_slots_ttl").whole_seconds(dynamic),
        standby_cluster,
        use_slots: row!("postgresql.use_slots").flag(dynamic),
        use_pg_rewind: row!("postgresql.use_pg_rewind").flag(effective),
        remove_data_directory_on_rewind_failure: row!("postgresql.remove_data_directory_on_rewind_failure")
            .flag(effective),
        remove_data_directory_on_diverged_timelines: row!("postgresql.remove_data_directory_on_diverged_timelines")
            .flag(effective),
        auto_reinitialize: row!("auto_reinitialize").flag(dynamic),
        permanent_slots: slots::permanent(dynamic, warnings),
        ignore_slots: slots::ignored(dynamic),
        guard: watchdog::guard_mode(effective),
    }
}

/// A site has one voter or a list of them.
fn voter_sites(dynamic: &Document) -> BTreeMap<String, Site> {
    let mut sites = BTreeMap::new();
    for (site, voters) in section(dynamic, key!("voter_sites")).into_iter().flatten() {
        let voters = voters.as_array().map_or(std::slice::from_ref(voters), Vec::as_slice);
        let Some(site) = Site::new(site) else { continue };
        sites.extend(voters.iter().map(|voter| (scalar_text(voter), site.clone())));
    }
    sites
}

fn stall_timeout(dynamic: &Document, ttl: Duration) -> Duration {
    let default = Settings::default().primary_stall_timeout.max(ttl);
    integer(dynamic, key!("primary_stall_timeout"), Some("s"))
        .map_or(default, |seconds| Duration::from_secs(seconds.max(0) as u64))
}

/// The old name is read only if the new one is absent.
fn seconds_or_old_key(dynamic: &Document, row: Row, old: &'static str) -> Duration {
    let path = if dynamic.contains_key(row.path) { row.path } else { old };
    Row { path, ..row }.whole_seconds(dynamic)
}

fn synchronous_mode(dynamic: &Document) -> SynchronousMode {
    match (is_quorum(dynamic, key!("synchronous_mode")), row!("synchronous_mode").flag(dynamic)) {
        (true, _) => SynchronousMode::Quorum,
        (false, true) => SynchronousMode::On,
        (false, false) => SynchronousMode::Off,
    }
}

/// The setting that `manage_synchronized_standby_slots` needs, and that is off.
pub(crate) fn standby_slots_obstacle(dynamic: &Document) -> Option<&'static str> {
    let use_slots = row!("postgresql.use_slots");
    match synchronous_mode(dynamic) {
        SynchronousMode::Off => Some(key!("synchronous_mode")),
        SynchronousMode::On | SynchronousMode::Quorum => (!use_slots.flag(dynamic)).then_some(use_slots.path),
    }
}

fn failsafe_mode(dynamic: &Document) -> FailsafeMode {
    match (is_quorum(dynamic, key!("failsafe_mode")), row!("failsafe_mode").flag(dynamic)) {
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
    let count: i64 = row!("synchronous_node_count").integer(dynamic);
    count.clamp(i64::from(strict), i64::from(u32::MAX)) as u32
}

/// The cluster is a standby cluster only if the section has `host`, `port` or `restore_command`.
fn standby_cluster(dynamic: &Document) -> Option<RemoteMember> {
    let remote = section(dynamic, key!("standby_cluster"))?;
    let port = remote.get("port").filter(|value| truthy(value)).and_then(port);
    // A port without a host means localhost.
    let host = text(remote, key!("standby_cluster", "host")).or_else(|| port.map(|_| "localhost".to_owned()));
    let restore_command = text(remote, key!("standby_cluster", "restore_command"));
    if host.is_none() && restore_command.is_none() {
        return None;
    }
    let methods =
        texts(remote, key!("standby_cluster", "create_replica_methods")).filter(|methods| !methods.is_empty());
    Some(RemoteMember {
        host,
        port,
        primary_slot_name: text(remote, key!("standby_cluster", "primary_slot_name")),
        create_replica_methods: methods,
        restore_command,
        archive_cleanup_command: text(remote, key!("standby_cluster", "archive_cleanup_command")),
        recovery_min_apply_delay: text(remote, key!("standby_cluster", "recovery_min_apply_delay")),
    })
}

fn port(value: &Value) -> Option<u16> {
    scalar_text(value).trim().parse().ok()
}
