//! The [`Dcs`] interface and its backends: etcd v3 and the embedded store.
//!
//! This crate handles keys and leases. It knows nothing about PostgreSQL or about which member should be the leader.

#[cfg(feature = "conformance")]
pub mod conformance;
pub mod embedded;
pub mod etcd;
pub mod kv;
mod local_state;
mod notify;
pub mod port;
mod raw_key;
mod tls;

use std::sync::Arc;

use tamada_model::{DcsConfig, DcsScope};

pub use port::{AuxiliaryKey, BoxFuture, Dcs, DcsError, Freshness, Renewal, WriteResult};
pub use raw_key::RawKey;

/// Opens a client for the configured DCS. It connects on first use, so this fails only for configuration errors such as
/// an unreadable certificate.
///
/// For the embedded store the client is a remote one. A process that runs a voter opens [`embedded::Embedded`] with
/// that voter's client instead.
pub fn open(config: &DcsConfig, scope: DcsScope) -> Result<Arc<dyn Dcs>, DcsError> {
    match config {
        DcsConfig::Etcd3(config) => Ok(Arc::new(etcd::Etcd::open(config, scope)?)),
        DcsConfig::Raft(config) => {
            let client = tamada_raft::Client::remote(config.voters(), embedded::security(config));
            Ok(Arc::new(embedded::Embedded::open(client, scope)))
        }
    }
}
