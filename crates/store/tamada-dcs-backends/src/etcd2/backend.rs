//! The state of the backend: its client, and what it last wrote.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tamada_dcs::DcsError;
use tamada_dcs::kv::{KvBackend, KvDcs};
use tamada_dcs::local_state::LocalState;
use tamada_model::{DcsScope, Etcd2Config, KeyVersion, Mono};
use tamada_net::dns::Dns;
use tamada_net::tls::TlsClient;

use crate::etcd_shared::http_options;
use crate::etcd2::client::Client;

/// One member's access to one cluster's keys in etcd's v2 store.
pub struct Etcd2 {
    pub(super) client: Arc<Client>,
    pub(super) local: LocalState,
    /// The versions that this client last gave to `/leader` and the keys that it writes with it. They save a read
    /// before the next compare-and-swap; a wrong one costs a round trip.
    pub(super) versions: Mutex<BTreeMap<&'static str, KeyVersion>>,
    /// A lock with this member's name may have been written by this process, and not by another with the same name.
    pub(super) may_hold_lock: AtomicBool,
    /// When the last successful write of the member key was sent, and its ttl.
    pub(super) member_written: Mutex<Option<(Mono, Duration)>>,
}

impl Etcd2 {
    /// Sends no request yet. Fails only if the TLS files cannot be loaded.
    pub fn open(config: &Etcd2Config, scope: DcsScope) -> Result<KvDcs<Self>, DcsError> {
        Self::open_with_dns(config, scope, Dns::System)
    }

    /// `dns` answers the queries for SRV records.
    pub fn open_with_dns(config: &Etcd2Config, scope: DcsScope, dns: Dns) -> Result<KvDcs<Self>, DcsError> {
        let options = http_options(config);
        if config.https {
            TlsClient::load(&options.tls).map_err(|reason| DcsError::refused(format!("etcd: {reason}")))?;
        }
        let local = LocalState::new(scope);
        Ok(KvDcs::new(Self {
            client: Arc::new(Client::new(config, options, local.times.clone(), dns)),
            local,
            versions: Mutex::default(),
            may_hold_lock: AtomicBool::new(false),
            member_written: Mutex::default(),
        }))
    }

    /// The ttl of the lock and the member key. etcd takes whole seconds.
    pub(super) fn ttl(&self) -> Duration {
        Duration::from_secs((self.client.times().lock_ttl.as_secs_f64().ceil() as u64).max(1))
    }
}

impl KvBackend for Etcd2 {
    const NAME: &'static str = "etcd";

    fn local(&self) -> &LocalState {
        &self.local
    }
}
