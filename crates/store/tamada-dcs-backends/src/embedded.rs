//! The DCS backend for the embedded store (`tamada-raft`).
//!
//! `request` sends one request with retries, `lease` manages this process's lease, `leader` and `writes` send the
//! transactions, and `watch` produces change notifications. [`tamada_dcs_lock`] says what a delayed write can do.
//!
//! The data model is etcd's, with two differences: one transaction can renew the lease, check the lock and write
//! `/status`, and a ttl may be fractional.

mod backend;
mod leader;
mod lease;
mod ops;
mod raw_key;
mod request;
mod setup;
#[cfg(test)]
mod tests;
mod translate;
mod watch;
mod writes;

pub use backend::Embedded;
pub use raw_key::EmbeddedKey;
pub use setup::{remote_client, security, voter_config};
