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

/// Identifies a member: its host, agent, PostgreSQL and guard. The index after the last member is the remote site, or a
/// clone.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Host(pub usize);

impl Host {
    pub fn named(name: &str) -> Option<Self> {
        (0..6).map(Host).find(|host| host.name() == name)
    }

    /// a, b, c, … This is the address, and also the member name unless the host is a clone.
    pub fn name(self) -> &'static str {
        ["a", "b", "c", "d", "e", "f"][self.0]
    }
}

/// Two hosts with one member name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Twins {
    pub original: Host,
    pub clone: Host,
}

impl Twins {
    /// The host with the same member name.
    pub fn other(self, host: Host) -> Option<Host> {
        (host == self.original).then_some(self.clone).or((host == self.clone).then_some(self.original))
    }
}
