//! The decisions of one cluster member, as a state machine without I/O, clock, threads or randomness.
//!
//! [`Agent`] takes events with the current time and returns effects. Production drives it with sockets and processes;
//! the simulator drives the same code with models. One HA cycle is:
//!
//! ```text
//! observe ──► View ──► Situation ──► Decision ──► Plan ──► act ──► update state ──► publish
//! ```
//!
//! The crate has three layers under the event loop. Each imports only from those below it, which a test in
//! `layers.rs` checks.
//!
//! | Folder | Holds |
//! |---|---|
//! | [`agent`] | the event loop: runs cycles, turns decisions into effects, fences |
//! | [`situations`] | classifies a view, and decides: one file per situation |
//! | [`rules`] | what several situations share: leader race, divergence, synchronous replication, failsafe, slots |
//! | [`types`] | views, decisions, leases and the agent's state |

pub mod agent;
pub mod rules;
pub mod situations;
pub mod types;

#[cfg(test)]
mod cases;
#[cfg(test)]
mod layers;

pub use agent::plan::Plan;
pub use agent::{Agent, Arm, Effect, Event, ISOLATED_LEASE, JobId, LastKeyWrite, REPEAT_EXPLANATION, RequestId, Setup};
pub use rules::pitr::requests::{PitrRefusal, next_pitr};
pub use rules::upgrade::requests::{UpgradeRefusal, next_upgrade};
pub use situations::classify::{Situation, situation};
pub use types::action::{Command, DcsWrite};
pub use types::decision::{
    Decision, Exit, Fact, Housekeeping, Ineligible, Note, NoteLevel, Reason, RewindResumes, Step, Verdict,
};
pub use types::failsafe::{FailsafeAcks, FailsafeQuery};
pub use types::fast_failover::FastFailoverStep;
pub use types::fencing::{GuardState, WatchdogState};
pub use types::lease::{GrantedTtl, Grantor, HeldLease};
pub use types::state::{AgentState, Departure, StateUpdate};
pub use types::view::{CompareWith, DcsRead, Gathered, JobView, Observation, PeerQuery, View};
