//! The guard: a small second process that stops PostgreSQL when the leader's lease ends and the agent has failed to.
//!
//! Without it, the primary of a frozen or killed agent keeps accepting writes after another member has been promoted.
//!
//! ```text
//!  agent ──commands──▶ shared memory ◀──reads── guard ──SIGQUIT, SIGKILL──▶ PostgreSQL
//!    ▲                       │
//!    └───acknowledgements────┘
//! ```
//!
//! The guard knows a data directory, its postmaster, a deadline and any virtual IP addresses, and decides nothing.
//! Whatever stalls the agent must not stall the guard, so it waits for no connection, allocates nothing, touches no disk,
//! and is not a child of the agent.

mod addresses;
mod controller;
mod fencer;
mod mlock;
pub mod own_unit;
mod postgres_processes;
mod previous;
mod process;
mod process_handle;
mod run;
pub mod shm;
mod shm_file;
mod supervisor;
mod track;

#[cfg(test)]
mod alloc_counter;

pub use addresses::{Address, AddressDeadlines};
pub use controller::GuardController;
pub use previous::{is_armed_for, unguarded_lease_end};
pub use process::{Process, boot_id, command_lines};
pub use run::run;
