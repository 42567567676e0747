//! A deterministic, single-threaded simulator: each member runs the real `tamada-core`, and everything around it is a
//! model.
//!
//! A simulation uses no real clock, thread or randomness. The seed determines a run and reproduces it.
//!
//! ```text
//! swarm, scenario ──► Script ──► World ──► Outcome
//!                                  │
//!      members: Agent, guard ──────┤ queue: pending events, in time order
//!      pg: PostgreSQL, WAL ────────┤
//!      dcs: keys, leases ──────────┤ invariants: checked after each event
//!      network, clients, operators ┘
//! ```

pub mod campaign;
mod clock;
pub mod dcs;
pub mod fault;
mod fingerprint;
pub mod invariant;
pub mod ledger;
pub mod member;
pub mod mutant;
pub mod net;
pub mod postgres;
mod queue;
pub mod rng;
pub mod scenario;
pub mod script;
pub mod shrink;
pub mod swarm;
pub mod time;
pub mod trace;
pub mod wal;
pub mod world;

pub use rng::Rng;
pub use script::Script;
pub use time::{Clock, Moment};

/// Identifies a member: its host, agent, PostgreSQL and guard. The index after the last member is the remote site.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Host(pub usize);

impl Host {
    pub fn named(name: &str) -> Option<Self> {
        (0..6).map(Host).find(|host| host.name() == name)
    }

    /// a, b, c, …
    pub fn name(self) -> &'static str {
        ["a", "b", "c", "d", "e", "f"][self.0]
    }
}
