//! Looking without touching: the data directory, what pg_control says, what a running server answers.

pub(crate) mod control;
pub(crate) mod data_dir;
pub(crate) mod history;
pub(crate) mod local_wal;
pub(crate) mod monitor;
pub(crate) mod replication_commands;
pub(crate) mod timeline_fingerprint;
pub(crate) mod wal_sample;
pub(crate) mod waldump;
