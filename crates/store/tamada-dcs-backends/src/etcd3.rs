//! The DCS backend for etcd v3, over gRPC.
//!
//! [`rpc`] is one connection, `client` chooses the node and retries, `lease` manages this process's lease, `leader`
//! and `writes` express the operations as transactions, and `watch` produces change notifications.

mod backend;
mod classify_error;
mod client;
mod leader;
mod lease;
mod login;
mod ops;
pub mod quota;
mod raw_key;
pub mod rpc;
pub mod survey;
mod topology;
mod translate;
mod version;
mod watch;
mod writes;

pub use crate::etcd_shared::LoginSettings;
pub use crate::http::Endpoint;
pub use backend::Etcd;
pub(crate) use raw_key::EtcdKey;
