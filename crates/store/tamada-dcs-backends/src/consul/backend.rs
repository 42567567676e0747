//! The state of the Consul backend, and its settings.

use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use tamada_dcs::DcsError;
use tamada_dcs::kv::{KvBackend, KvDcs};
use tamada_dcs::local_state::LocalState;
use tamada_model::{ConsulConfig, ConsulConsistency, DcsConfig, DcsScope};
use tamada_net::tls::{ClientOptions, TlsClient, Verify};
use tamada_os::locked;

use crate::consul::api::{self, Access, Api};
use crate::consul::restore::Memory;
use crate::consul::service::Service;
use crate::consul::session::Sessions;
use crate::http::{Deadline, Endpoint};

/// Named by every message about a missing or insufficient token.
const TOKEN_SETTING: &str = "consul.token";

/// One member's access to one cluster's keys in Consul.
pub struct Consul {
    pub(super) api: Api,
    pub(super) local: LocalState,
    /// `service/batman/`: keys in Consul have no leading slash.
    pub(super) prefix: String,
    pub(super) sessions: Sessions,
    pub(super) service: Service,
    pub(super) memory: Mutex<Memory>,
    /// The index of the leader key for which a release was last sent.
    pub(super) released: AtomicU64,
    pub(super) consistency: Mutex<ConsulConsistency>,
}

impl Consul {
    /// Sends no request yet. Fails only if the TLS files cannot be loaded.
    pub fn open(config: &ConsulConfig, scope: DcsScope) -> Result<KvDcs<Self>, DcsError> {
        if config.https {
            TlsClient::load(&tls(config)).map_err(|reason| DcsError::refused(format!("consul: {reason}")))?;
        }
        Ok(KvDcs::new(Self {
            api: new_api(config),
            prefix: format!("{}/", scope.base.trim_matches('/')),
            sessions: Sessions::new(format!("{}-{}", config.scope, scope.name), config.checks.clone()),
            service: Service::new(&config.scope, &scope.name, config.service.clone()),
            memory: Mutex::default(),
            released: AtomicU64::new(0),
            consistency: Mutex::new(config.consistency),
            local: LocalState::new(scope),
        }))
    }

    pub(super) fn key(&self, relative: &str) -> String {
        format!("{}{relative}", self.prefix)
    }
}

impl KvBackend for Consul {
    const NAME: &'static str = api::NAME;

    fn local(&self) -> &LocalState {
        &self.local
    }

    fn granted_ttl(&self) -> Option<Duration> {
        self.sessions.usable(self.local.times()).map(|session| session.lifetime)
    }

    fn reconfigure(&self, config: &DcsConfig) {
        let DcsConfig::Consul(config) = config else { return };
        self.api.set_access(access(config));
        *locked(&self.consistency) = config.consistency;
        self.service.configure(config.service.clone());
    }
}

/// Whether the Consul agent leaves the cluster on SIGTERM, which ends its sessions.
pub async fn leaves_on_terminate(config: &ConsulConfig, deadline: Deadline) -> Result<bool, DcsError> {
    let api = new_api(config);
    let response = api.get("agent/self", &[], deadline).await?;
    if response.status != 200 {
        return Err(api.rejection(&response, "agent:read"));
    }
    let agent: serde_json::Value = serde_json::from_slice(&response.body).unwrap_or_default();
    agent["DebugConfig"]["LeaveOnTerm"].as_bool().ok_or_else(|| DcsError::refused("this Consul does not report it"))
}

fn new_api(config: &ConsulConfig) -> Api {
    let endpoint = Endpoint { https: config.https, host: config.host.clone(), port: config.port };
    Api::new(vec![endpoint], tls(config), access(config), TOKEN_SETTING)
}

fn tls(config: &ConsulConfig) -> ClientOptions {
    let verify = if config.verify { Verify::ChainAndHost } else { Verify::None };
    ClientOptions { verify, ..ClientOptions::from_files(&config.tls, None) }
}

fn access(config: &ConsulConfig) -> Access {
    Access { token: config.token.clone(), datacenter: config.datacenter.clone() }
}
