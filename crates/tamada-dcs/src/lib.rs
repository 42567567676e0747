//! One port to the configuration store, and the stores behind it. Knows keys and leases; knows nothing about
//! PostgreSQL, nor about who should lead.

pub mod clock;
#[cfg(feature = "conformance")]
pub mod conformance;
pub mod embedded;
pub mod etcd;
pub mod kv;
mod local_state;
mod notify;
pub mod port;
mod tls;

use std::sync::Arc;

use tamada_model::{DcsConfig, DcsScope};
use tamada_net::error_chain;
pub use tamada_net::{dns, resolver};

pub use port::{BoxFuture, Dcs, DcsError, Freshness, Renewal, WriteResult};

/// The store of the configuration, from outside: who runs a voter of the embedded one opens
/// [`embedded::Embedded`] with the voter's own client. Connects when it is first asked something; fails only for what an
/// operator must change, such as an unreadable certificate.
pub fn open(config: &DcsConfig, scope: DcsScope) -> Result<Arc<dyn Dcs>, DcsError> {
    match config {
        DcsConfig::Etcd3(config) => Ok(Arc::new(etcd::Etcd::open(config, scope)?)),
        DcsConfig::Raft(config) => {
            let client = tamada_raft::Client::remote(config.voters(), embedded::security(config));
            Ok(Arc::new(embedded::Embedded::open(client, scope)))
        }
    }
}
