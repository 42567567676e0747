//! Read-only inspection of the data directory, `pg_control`, the WAL and a running server.

pub(crate) mod catch_up;
pub(crate) mod control;
pub(crate) mod data_dir;
pub(crate) mod hba_rules;
pub(crate) mod history;
pub(crate) mod local_wal;
pub(crate) mod monitor;
pub(crate) mod recovery_log;
pub(crate) mod replication_commands;
pub(crate) mod sender_names;
pub(crate) mod startup_process;
pub(crate) mod timeline_fingerprint;
pub(crate) mod trials;
pub(crate) mod upkeep;
pub(crate) mod wal_sample;
pub(crate) mod waldump;
