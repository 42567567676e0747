//! The units of PostgreSQL's parameters. The numbers themselves are read by [`tamada_model::units`].

use tamada_model::units::{integer, with_unit};

/// An integer in the largest unit that loses nothing: 16384 of `8kB` is `128MB`. Other text is returned unchanged.
pub(crate) fn pretty(value: &str, unit: Option<&str>) -> String {
    let Some(number) = integer(value, unit) else { return value.to_owned() };
    unit.and_then(|unit| with_unit(number, unit)).unwrap_or_else(|| number.to_string())
}

/// Units of parameters, which `postgres --describe-config` does not tell. A parameter that is missing here is refused,
/// not brought into range, when its value carries a unit and is out of range.
const PARAMETERS: [(&str, &[&str]); 7] = [
    (
        "8kB",
        &[
            "backend_flush_after",
            "bgwriter_flush_after",
            "checkpoint_flush_after",
            "effective_cache_size",
            "min_parallel_index_scan_size",
            "min_parallel_table_scan_size",
            "shared_buffers",
            "temp_buffers",
            "wal_buffers",
            "wal_writer_flush_after",
            "commit_timestamp_buffers",
            "multixact_member_buffers",
            "multixact_offset_buffers",
            "notify_buffers",
            "serializable_buffers",
            "subtransaction_buffers",
            "transaction_buffers",
            "io_combine_limit",
            "io_max_combine_limit",
        ],
    ),
    (
        "B",
        &[
            "log_parameter_max_length",
            "log_parameter_max_length_on_error",
            "track_activity_query_size",
            "wal_decode_buffer_size",
        ],
    ),
    ("MB", &["max_slot_wal_keep_size", "max_wal_size", "min_dynamic_shared_memory", "min_wal_size", "wal_keep_size"]),
    (
        "kB",
        &[
            "autovacuum_work_mem",
            "gin_pending_list_limit",
            "huge_page_size",
            "log_rotation_size",
            "log_temp_files",
            "logical_decoding_work_mem",
            "maintenance_work_mem",
            "max_stack_depth",
            "temp_file_limit",
            "wal_skip_threshold",
            "work_mem",
            "vacuum_buffer_usage_limit",
        ],
    ),
    ("min", &["log_rotation_age", "old_snapshot_threshold", "wal_summary_keep_time"]),
    (
        "ms",
        &[
            "autovacuum_vacuum_cost_delay",
            "bgwriter_delay",
            "client_connection_check_interval",
            "deadlock_timeout",
            "idle_in_transaction_session_timeout",
            "idle_session_timeout",
            "lock_timeout",
            "log_autovacuum_min_duration",
            "log_autoanalyze_min_duration",
            "log_min_duration_sample",
            "log_min_duration_statement",
            "log_startup_progress_interval",
            "max_standby_archive_delay",
            "max_standby_streaming_delay",
            "recovery_min_apply_delay",
            "statement_timeout",
            "tcp_user_timeout",
            "transaction_timeout",
            "vacuum_cost_delay",
            "wal_receiver_timeout",
            "wal_retrieve_retry_interval",
            "wal_sender_timeout",
            "wal_writer_delay",
        ],
    ),
    (
        "s",
        &[
            "archive_timeout",
            "authentication_timeout",
            "autovacuum_naptime",
            "checkpoint_timeout",
            "checkpoint_warning",
            "idle_replication_slot_timeout",
            "post_auth_delay",
            "pre_auth_delay",
            "tcp_keepalives_idle",
            "tcp_keepalives_interval",
            "wal_receiver_status_interval",
        ],
    ),
];

pub(crate) fn of_parameter(name: &str) -> Option<&'static str> {
    PARAMETERS.iter().find(|(_, names)| names.contains(&name)).map(|(unit, _)| *unit)
}
