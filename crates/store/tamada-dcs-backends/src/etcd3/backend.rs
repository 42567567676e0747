//! The state of the etcd backend: its client, its lease, and what it last wrote.

use std::sync::{Arc, Mutex};

use tamada_dcs::DcsError;
use tamada_dcs::kv::{KvBackend, KvDcs};
use tamada_dcs::local_state::LocalState;
use tamada_dcs_lock::Holder;
use tamada_model::{DcsScope, Etcd3Config};
use tamada_net::tls::TlsClient;
use tamada_wire::keys::LEADER;

use super::client::Client;
use super::lease::Lease;
use super::rpc::HTTP2;
use crate::etcd_shared::{LoginSettings, tls_options};

/// One member's access to one cluster's keys in etcd.
pub struct Etcd {
    pub(super) client: Arc<Client>,
    pub(super) local: LocalState,
    pub(super) lease: Lease,
    pub(super) holder: Mutex<Holder>,
}

impl Etcd {
    /// Sends no request yet. Fails only if the TLS files cannot be loaded.
    pub fn open(config: &Etcd3Config, scope: DcsScope) -> Result<KvDcs<Self>, DcsError> {
        if config.https {
            TlsClient::load(&tls_options(config, HTTP2))
                .map_err(|reason| DcsError::refused(format!("etcd3: {reason}")))?;
        }
        let local = LocalState::new(scope);
        let client = Client::new(config.clone(), LoginSettings::V3, local.times.clone(), local.keys.key(LEADER));
        Ok(KvDcs::new(Self { client, holder: Mutex::new(Holder::new(local.me())), local, lease: Lease::default() }))
    }
}

impl KvBackend for Etcd {
    const NAME: &'static str = "etcd";

    fn local(&self) -> &LocalState {
        &self.local
    }

    fn leave_host(&self, names: &[String]) {
        self.client.leave_host(names);
    }
}
