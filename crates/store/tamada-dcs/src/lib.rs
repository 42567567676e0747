//! The [`Dcs`] interface, what its backends share, and the conformance suite that each must pass.
//!
//! This crate depends on no backend. It knows nothing about PostgreSQL or about which member should be the leader.

pub mod backend;
pub mod claim;
#[cfg(feature = "conformance")]
pub mod conformance;
pub mod key;
pub mod kv;
pub mod local_state;
mod lock;
mod member_key;
pub mod name;
pub mod notify;
mod outage;
pub mod port;
pub mod raw_key;
mod update;

pub use lock::interrupted;
pub use port::{AuxiliaryKey, BoxFuture, Dcs, DcsError, Grant, LockResult, Renewal, WriteResult, citus_groups};
pub use raw_key::RawKey;
pub use tamada_dcs_lock::known::Reset;
pub use update::{Change, UPDATE_ATTEMPTS, UpdateError, update};
