//! Manages the local PostgreSQL: probes it, configures it, and runs the long jobs from bootstrap to rewind.
//!
//! This crate knows nothing about the DCS, leases or other agents, and makes no decision that could lose data: the core
//! decides, and this crate executes. Any operation may be interrupted, and the next probe finds the state that it left.
//!
//! | Topic | Files |
//! |---|---|
//! | what is remembered, and until when | `state.rs` |
//! | what a probe reports | `probe.rs`, `inspect/` |
//! | how a hung disk or server is noticed | `stall/` |
//! | how a server is started, stopped, cloned and rewound | `job/` |
//! | what ends a step that makes no progress | `watch.rs` |
//! | what is written to `postgresql.conf` | `configure/` |
//! | how an interrupted clone or rewind is detected | `markers.rs` |
//! | how the agent logs in to restored data, and sets its roles | `roles/` |
//! | backups, and what a repository holds | [`PgBackRest`] |
//! | the status of `pg_hba.conf`, and the checks before a change | [`hba::Hba`] |
//! | the steps of a major upgrade | [`MajorUpgrade`] |
//! | which files a clone or rewind may remove | `storage/` |

mod address;
mod adopt;
mod archiver;
mod bootstrap_record;
mod callbacks;
mod citus;
mod configure;
mod connect;
mod copy;
mod disk;
mod divergence;
mod equivalence;
mod error;
mod guarded;
pub mod hba;
mod inspect;
mod job;
mod lifecycle;
mod local_wal;
mod markers;
mod options;
mod passwords;
mod pgbackrest;
mod pgpass;
mod pooler;
mod probe;
mod process;
mod programs;
pub mod readers;
mod recovered;
mod roles;
mod session_settings;
mod setup;
mod slots;
mod stall;
mod state;
mod storage;
mod supervisor;
mod synchronous;
#[cfg(test)]
mod testing;
mod timelines;
mod tools;
mod upgrade;
mod wal;
mod watch;

pub use archiver::old_wal::{FreedSpace, WalUsage, kept_wal_directories};
pub use callbacks::Callback;
pub use citus::CitusSession;
pub use configure::files::setting as append_setting;
pub use copy::{CopyProgress, RestoredCopy, Verified};
pub use equivalence::{ClusterLibraries, Survey, UnmetNeed};
pub use error::{PgError, SetupError};
pub use inspect::trials::{ArchiveTrial, PrimarySettings};
pub use inspect::upkeep::Upkeep;
pub use job::{BackedUpSettings, PlannedRestore, RestorePlanner};
pub use job::{CancelToken, Cancellation, JobHandle, JobProgress, REWIND_FUNCTIONS};
pub use pgbackrest::{PgBackRest, Recheck, RecordReader, TrialAction, TrialError, TrialResult, repository_variables};
pub use probe::ProbeOptions;
pub use process::primary::{RunningPrimary, RunningServer};
pub use roles::{ADOPTED_ROLE_COMMENT, ADOPTED_ROLES};
pub use slots::{SlotGap, SlotIdentity};
pub use storage::DiskSpace;
pub use storage::aside::{SetAside, data_set_aside};
pub use supervisor::Postgres;
pub use tools::has_waldump;
pub use upgrade::MajorUpgrade;
pub use upgrade::manifest::{FetchError, ManifestSource};
