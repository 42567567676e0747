//! The guard: a second, small process that stops PostgreSQL when its lease ends and the agent is not there to do it.
//!
//! 1. a leads and is frozen, or killed. Its PostgreSQL goes on.
//! 2. Its lease ends; b takes the lock and is promoted.
//! 3. Both take writes, until somebody notices.
//!
//! ```text
//!  agent ──── keeper ──orders──▶ page (a file in memory) ◀──reads── guard ──SIGQUIT, SIGKILL──▶ PostgreSQL
//!                 ▲                     │
//!                 └──────answers────────┘
//! ```
//!
//! The guard knows a data directory, its postmaster and an instant, and decides nothing. It cannot be stopped by what
//! stops the agent: it has no connections, allocates nothing, touches no disk, and is no child of the agent.
//! See `docs/decisions/0006-guard.md`.

mod controller;
mod fencer;
mod mlock;
mod postgres_processes;
mod previous;
mod process;
mod process_handle;
mod run;
mod shm;
mod shm_file;
mod supervisor;
mod track;

#[cfg(test)]
mod alloc_counter;

pub use controller::GuardController;
pub use previous::is_armed_for;
pub use process::command_lines;
pub use run::run;
