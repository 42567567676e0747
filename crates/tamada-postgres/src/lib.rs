//! Everything that touches PostgreSQL: looking at it, configuring it, and the long jobs from bootstrap to rewind.
//!
//! It knows nothing of the store, of leases, or of other members' agents, and decides nothing that could cost data: the
//! core says what shall be done, here is how. All of it may be cut in half at any point and is found again by looking.
//!
//! | to see | open |
//! |---|---|
//! | what a look tells | `look.rs`, `inspect/` |
//! | how a server is started, stopped, cloned, rewound | `job/` |
//! | what stands in postgresql.conf and why | `configure/` |
//! | what a crash in the middle leaves behind | `markers.rs` |
//! | which files a copy or a rewind may remove | `storage/` |

mod address;
mod adopt;
mod callbacks;
mod client;
mod clock;
mod configure;
mod connect;
mod conninfo;
mod disk;
mod divergence;
mod dsn;
mod error;
mod inspect;
mod job;
mod markers;
mod options;
mod pgpass;
mod probe;
mod process;
mod running;
mod session_settings;
mod setup;
mod shell_words;
mod slots;
mod storage;
mod supervisor;
mod synchronous;
#[cfg(test)]
mod testing;
mod tools;
mod wal;

pub use callbacks::Callback;
pub use client::{ResultColumn, ResultSet, Session};
pub use conninfo::{ConnInfo, ConnInfoError};
pub use error::{PgError, SetupError};
pub use job::{CancelToken, Cancellation, JobHandle, JobProgress};
pub use probe::ProbeOptions;
pub use process::primary::RunningPrimary;
pub use supervisor::Postgres;
