//! The formats that other processes read or write: DCS values, REST bodies, and the timestamps in them.
//!
//! Patroni and third-party tools depend on these formats. Each has its parser next to its serializer, and golden
//! samples in `samples/`. The crate does no network I/O and reads no clock.

pub mod adapters;
pub mod backup_tasks;
pub mod backup_trial;
pub mod backups;
pub mod beside;
pub mod certificates;
pub mod code;
pub mod diagnostics;
pub mod equivalence;
pub mod events;
#[cfg(any(test, feature = "fixture"))]
pub mod fixture;
pub mod hba;
pub mod integrity;
pub mod json;
pub mod keys;
pub mod parameters;
pub mod public;
pub mod rest;
pub mod stanza;
pub mod time;
pub mod url;
pub mod vip;
