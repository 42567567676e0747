//! The PostgreSQL parameters whose change needs a restart, and those among them that decide the order of restarts.

use crate::{ChangedValue, units};

/// A standby needs at least its primary's value of each. Otherwise it pauses replay, or shuts down before version 14.
pub const STANDBY_LIMITS: [&str; 5] = [
    "max_connections",
    "max_prepared_transactions",
    "max_locks_per_transaction",
    "max_worker_processes",
    "max_wal_senders",
];

/// The built-in parameters with context `postmaster` in any supported version, for programs that have no server to
/// query.
const READ_AT_START: &str = "\
    archive_mode autovacuum_freeze_max_age autovacuum_max_workers autovacuum_multixact_freeze_max_age \
    autovacuum_worker_slots bonjour bonjour_name cluster_name commit_timestamp_buffers config_file data_directory \
    data_sync_retry debug_io_direct dynamic_shared_memory_type event_source external_pid_file hba_file hosts_file \
    hot_standby huge_page_size huge_pages ident_file ignore_invalid_pages io_max_combine_limit io_max_concurrency \
    io_method jit_provider listen_addresses logging_collector max_active_replication_origins max_connections \
    max_files_per_process max_locks_per_transaction max_logical_replication_workers max_notify_queue_pages \
    max_pred_locks_per_transaction max_prepared_transactions max_repack_replication_slots max_replication_slots \
    max_wal_senders max_worker_processes min_dynamic_shared_memory multixact_member_buffers multixact_offset_buffers \
    notify_buffers old_snapshot_threshold port recovery_target recovery_target_action recovery_target_inclusive \
    recovery_target_lsn recovery_target_name recovery_target_time recovery_target_timeline recovery_target_xid \
    reserved_connections serializable_buffers shared_buffers shared_memory_type shared_preload_libraries \
    subtransaction_buffers superuser_reserved_connections trace_connection_negotiation track_activity_query_size \
    track_commit_timestamp transaction_buffers unix_socket_directories unix_socket_group unix_socket_permissions \
    wal_buffers wal_decode_buffer_size wal_level wal_log_hints";

/// Whether a change of this built-in parameter needs a restart. The parameters of extensions are not known.
pub fn needs_restart(name: &str) -> bool {
    READ_AT_START.split(' ').any(|known| known.eq_ignore_ascii_case(name))
}

/// How one of the [`STANDBY_LIMITS`] changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LimitChange {
    /// The standbys must get the value first.
    Raised,
    /// The primary must get the value first.
    Lowered,
}

impl LimitChange {
    /// `None` for any other parameter.
    pub fn of(name: &str, change: &ChangedValue) -> Option<Self> {
        STANDBY_LIMITS.iter().find(|limit| limit.eq_ignore_ascii_case(name))?;
        let (old, new) = (units::integer(&change.old, None)?, units::integer(&change.new, None)?);
        (old != new).then_some(if new > old { LimitChange::Raised } else { LimitChange::Lowered })
    }
}
