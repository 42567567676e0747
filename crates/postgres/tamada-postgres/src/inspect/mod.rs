//! Read-only inspection of the data directory, `pg_control`, the WAL and a running server.

mod checksums;
pub mod control;
pub(crate) mod data_dir;
pub(crate) mod hba_rules;
pub mod history;
pub(crate) mod monitor;
pub mod recovery_log;
pub mod replication_commands;
pub(crate) mod startup_process;
pub(crate) mod superusers;
pub mod timeline_fingerprint;
pub(crate) mod trials;
pub(crate) mod upkeep;
pub mod wal_sample;
mod wraparound;
