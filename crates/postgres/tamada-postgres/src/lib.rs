//! Manages the local PostgreSQL: probes it, configures it, and runs the long jobs from bootstrap to rewind.
//!
//! This crate knows nothing about the DCS, leases or other agents, and makes no decision that could lose data: the core
//! decides, and this crate executes. Any operation may be interrupted, and the next probe finds the state that it left.
//!
//! [`Postgres`] has the probe and the jobs. Each other topic has a type that owns its state; `supervisor.rs` builds them.
//!
//! | Topic | Files | Type |
//! |---|---|---|
//! | what several topics remember, and until when | `state.rs` | |
//! | what a probe reports | `probe.rs` | [`Postgres`] |
//! | how a server is started, stopped, cloned and rewound | `job/` | [`Postgres`] |
//! | how an interrupted clone or rewind is detected | `markers.rs` | `Markers` |
//! | how the agent logs in, also to restored data | `connect.rs`, `roles/` | `Connector` |
//! | finding and fencing the postmaster | `process/` | `ServerProcess` |
//! | how a hung disk or server is noticed | `stall/` | `Stalls` |
//! | what ends a step that makes no progress | `watch.rs` | `Waits`, `StartupWatch` |
//! | what is written to `postgresql.conf` | `configure/` | [`Configurator`] |
//! | the server's log file | `log_file.rs` | [`Postgres`] |
//! | the synchronous standbys | `synchronous.rs` | `SyncStandbys` |
//! | replication slots | `slots.rs` | `Slots` |
//! | the local WAL and `pg_control` | `local_wal.rs` | `WalReader` |
//! | whether this member has diverged, or cannot catch up | `divergence.rs` | `Histories` |
//! | which ID a promotion takes | `timelines.rs` | `Timelines` |
//! | WAL that is not archived yet | `archiver.rs` | `Archiver` |
//! | what `doctor` examines | `inspect/` | `Inspector` |
//! | backups, and what a repository holds | `pgbackrest.rs` | [`PgBackRest`] |
//! | the status of `pg_hba.conf`, and the checks before a change | `hba/` | [`hba::Hba`] |
//! | the steps of a major upgrade | `upgrade.rs` | [`MajorUpgrade`] |
//! | which files a clone or rewind may remove | `storage/` | |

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
mod log_file;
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
mod subscriptions;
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
pub use configure::Configurator;
pub use configure::files::setting as append_setting;
pub use copy::{CopyProgress, RestoredCopy, Verified};
pub use equivalence::{ClusterLibraries, Impact, Survey, UnmetNeed};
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
pub use stall::DatabaseDuty;
pub use storage::DiskSpace;
pub use storage::aside::{SetAside, data_set_aside};
pub use subscriptions::Subscription;
pub use supervisor::Postgres;
pub use tools::has_waldump;
pub use upgrade::MajorUpgrade;
pub use upgrade::manifest::{FetchError, ManifestSource};
