//! Opens the configured DCS. The backends for etcd v3 and the embedded store are here; the others have their own crates.
//!
//! This crate handles keys and leases. It knows nothing about PostgreSQL or about which member should be the leader.

pub mod embedded;
pub mod etcd;
mod lock;

use std::sync::Arc;

use tamada_model::{DcsConfig, DcsScope};

pub use tamada_dcs_consul as consul;
pub use tamada_dcs_port::{
    AuxiliaryKey, BoxFuture, Dcs, DcsError, Freshness, Grant, LockResult, RawKey, Renewal, WriteResult,
};

/// Opens a client for the configured DCS. It connects on first use, so this fails only for configuration errors such as
/// an unreadable certificate.
///
/// For the embedded store the client is a remote one. A process that runs a voter opens [`embedded::Embedded`] with
/// that voter's client instead.
pub fn open(config: &DcsConfig, scope: DcsScope) -> Result<Arc<dyn Dcs>, DcsError> {
    match config {
        DcsConfig::Etcd3(config) => Ok(Arc::new(etcd::Etcd::open(config, scope)?)),

        DcsConfig::Etcd2(config) => Ok(Arc::new(tamada_dcs_etcd2::Etcd2::open(config, scope)?)),

        DcsConfig::Consul(config) => Ok(Arc::new(consul::Consul::open(config, scope)?)),

        DcsConfig::ZooKeeper(config) => Ok(Arc::new(tamada_dcs_zookeeper::ZooKeeper::open(config, scope)?)),

        DcsConfig::Exhibitor(config) => {
            Ok(Arc::new(tamada_dcs_zookeeper::ZooKeeper::open_with_exhibitor(config, scope)?))
        }

        DcsConfig::Kubernetes(config) => Ok(Arc::new(tamada_dcs_kubernetes::Kubernetes::open(config, scope)?)),

        DcsConfig::Raft(config) => {
            let client = tamada_raft::Client::remote(config.voters(), embedded::security(config));
            Ok(Arc::new(embedded::Embedded::open(client, scope)))
        }
    }
}
