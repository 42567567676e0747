//! The DCS backends, a module for each, and [`open`] for the configured one.
//!
//! This crate handles keys and leases. It knows nothing about PostgreSQL or about which member should be the leader.

pub mod consul;
pub mod embedded;
pub mod etcd2;
pub mod etcd3;
pub mod etcd_shared;
pub mod http;
pub mod kubernetes;
mod lock;
pub mod zookeeper;

use std::sync::Arc;

use tamada_dcs::{Dcs, DcsError};
use tamada_model::{DcsConfig, DcsScope};

/// Opens a client for the configured DCS. It connects on first use, so this fails only for configuration errors such as
/// an unreadable certificate.
///
/// For the embedded store the client is a remote one. A process that runs a voter opens [`embedded::Embedded`] with
/// that voter's client instead.
pub fn open(config: &DcsConfig, scope: DcsScope) -> Result<Arc<dyn Dcs>, DcsError> {
    match config {
        DcsConfig::Etcd3(config) => Ok(Arc::new(etcd3::Etcd::open(config, scope)?)),

        DcsConfig::Etcd2(config) => Ok(Arc::new(etcd2::Etcd2::open(config, scope)?)),

        DcsConfig::Consul(config) => Ok(Arc::new(consul::Consul::open(config, scope)?)),

        DcsConfig::ZooKeeper(config) => Ok(Arc::new(zookeeper::ZooKeeper::open(config, scope)?)),

        DcsConfig::Exhibitor(config) => Ok(Arc::new(zookeeper::ZooKeeper::open_with_exhibitor(config, scope)?)),

        DcsConfig::Kubernetes(config) => Ok(Arc::new(kubernetes::Kubernetes::open(config, scope)?)),

        DcsConfig::Raft(config) => {
            let client = embedded::remote_client(config);
            Ok(Arc::new(embedded::Embedded::open(client, scope)))
        }
    }
}

/// The readers of replies, for the properties in `tamada-fuzz`.
pub mod readers {
    pub use crate::consul::api::{Access, Api, classify};
    pub use crate::consul::session::minimum_ttl;
    pub use crate::consul::store::Range;
    pub use crate::consul::txn::{Rollback, last_index, rollback};
    pub use crate::etcd2::reply::{Outcome, header, outcome, without_v2};
}
