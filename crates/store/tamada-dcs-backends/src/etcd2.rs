//! The DCS backend for etcd's v2 API, over HTTP.
//!
//! The v2 API has neither leases nor transactions: each key has its own ttl, and a request compares and writes one key.
//! `request` and `reply` are the wire format, `client` chooses the node and rejects stale responses, and `keys`, `lock`
//! and `watch` are the operations.

mod backend;
mod client;
mod keys;
mod lock;
mod raw_key;
pub(crate) mod reply;
mod request;
mod topology;
mod watch;

pub use backend::Etcd2;
pub use raw_key::EitherApiKey;
