//! What one member needs of etcd: a client, one lease, and what it wrote last.

use std::sync::{Arc, Mutex};

use tamada_model::{Etcd3Config, StoreScope, StoreTimes};
use tamada_net::tls::TlsClient;
use tamada_wire::keys::LEADER;

use super::client::Client;
use super::lease::Lease;
use super::restore::LockMemory;
use super::rpc::HTTP2;
use crate::StoreError;
use crate::ours::Ours;
use crate::tls;
use crate::tree::{Tree, TreeStore};

/// One cluster's keys in etcd, as one member sees them.
pub struct Etcd {
    pub(super) client: Arc<Client>,
    pub(super) ours: Ours,
    pub(super) lease: Lease,
    pub(super) lock_memory: Mutex<LockMemory>,
    /// The value that the agent last gave for its member key, whether or not etcd has it.
    pub(super) member_record: Mutex<Option<String>>,
}

impl Etcd {
    /// Nothing is asked yet; only the certificate files must be readable.
    pub fn open(config: &Etcd3Config, scope: StoreScope) -> Result<TreeStore<Self>, StoreError> {
        if config.https {
            TlsClient::load(&tls::options(config, HTTP2))
                .map_err(|why| StoreError::Refused(format!("etcd3: {why}")))?;
        }
        let times = scope.times;
        let ours = Ours::new(scope);
        let client = Client::new(config.clone(), times, ours.keys.key(LEADER));
        Ok(TreeStore::new(Self {
            client,
            ours,
            lease: Lease::default(),
            lock_memory: Mutex::default(),
            member_record: Mutex::default(),
        }))
    }
}

impl Tree for Etcd {
    const NAME: &'static str = "etcd";

    fn set_times(&self, times: StoreTimes) {
        self.client.set_times(times);
    }
}
