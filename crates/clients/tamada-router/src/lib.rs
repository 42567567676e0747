//! Routes client connections to the primary or to a replica.
//!
//! `follow` decides the routes from the DCS and the members' REST APIs, and [`proxy`] moves the bytes. [`Router`] runs
//! both.

mod follow;
mod http;
pub mod proxy;
mod router;
mod settings;
mod status;
mod wal_history;

pub use follow::{KnownMembers, MemberError, try_members};
pub use router::Router;
pub use settings::{ClusterAccess, Policy, Settings};
pub use status::Monitor;
pub use wal_history::{ReplicaWal, STALE_AFTER, WalHistory};
