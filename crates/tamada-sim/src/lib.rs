//! The world in one thread: members that run the shipped decision core, and models of everything around them.
//!
//! Nothing here has a clock, a thread or chance of its own. A run is made by its seed, and made again by it.
//!
//! ```text
//! swarm, scenario ──► Script ──► World ──► Outcome
//!                                  │
//!      members: Agent, guard ──────┤ queue: what is due, in order
//!      fleet: PostgreSQL, WAL ─────┤
//!      store: keys, leases ────────┤ promises: looked at from outside, after each happening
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

/// A member's place in the world: its host, agent, PostgreSQL and guard. The one after the last member is at another site.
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
