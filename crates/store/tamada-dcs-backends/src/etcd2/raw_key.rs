//! [`RawKey`] for a cluster that may use either API of etcd. The two have separate keys.
//!
//! Running agents renew keys that expire, so the cluster is where such keys are. What a former cluster has left in the
//! other API does not expire, or soon has. v3 wins for good, because a cluster that moves goes from v2 to v3.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tamada_dcs::raw_key::{LIST_LIMIT, RawKey};
use tamada_dcs::{BoxFuture, DcsError};
use tamada_model::{Etcd2Config, EtcdEndpoints, Mono, Secret, Settings, TlsFiles};
use tamada_net::Cause;
use tamada_net::dns::Dns;
use tamada_os::clock::mono;
use tamada_os::locked;
use tamada_wire::keys::MEMBERS;
use tokio::sync::Notify;
use tracing::info;

use crate::etcd_shared::{LoginSettings, http_options};
use crate::etcd2::client::Client;
use crate::etcd2::reply::Node;
use crate::etcd2::request;
use crate::etcd3::EtcdKey;
use crate::http::{Deadline, Endpoint, Options};

/// The search for the cluster pauses for this time after etcd has refused it, as one without the v2 API does.
const REFUSED_PAUSE: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq)]
enum Api {
    Unknown { refused_at: Option<Mono> },
    V2,
    V3,
}

pub struct EitherApiKey {
    v3: EtcdKey,
    v2: Arc<Client>,
    key: String,
    api: Mutex<Api>,
}

impl EitherApiKey {
    /// Uses only `endpoints`, each with its own scheme. Sends no request yet.
    pub fn new(
        endpoints: Vec<Endpoint>,
        username: Option<String>,
        password: Option<Secret>,
        login: LoginSettings,
        tls: TlsFiles,
        key: &str,
    ) -> Self {
        let v3 = EtcdKey::new(endpoints.clone(), username.clone(), password.clone(), login, tls.clone(), key);
        let hosts = endpoints.iter().map(|endpoint| (endpoint.host.clone(), endpoint.port)).collect();
        let config = Etcd2Config {
            endpoints: EtcdEndpoints { srv: None, hosts },
            fixed_endpoints: true,
            https: endpoints.iter().any(|endpoint| endpoint.https),
            username,
            password,
            tls,
            key_password: None,
        };
        let times = Arc::new(Settings::default().dcs_timeouts().into());
        let mut v2 = Client::new(&config, Options { endpoints, ..http_options(&config) }, times, Dns::System);
        v2.login = login;
        Self { v3, v2: Arc::new(v2), key: key.to_owned(), api: Mutex::new(Api::Unknown { refused_at: None }) }
    }

    async fn read_either(&self, deadline: Deadline) -> Result<Option<Vec<u8>>, DcsError> {
        let pair = self.v3.pair(deadline).await?;
        if pair.as_ref().is_some_and(|pair| pair.lease != 0) {
            self.choose(Api::V3);
        }
        let in_v3 = pair.map(|pair| pair.value);
        let is_settled = match self.api() {
            Api::Unknown { refused_at } => refused_at.is_some_and(|at| mono().since(at) < REFUSED_PAUSE),
            Api::V2 => false,
            Api::V3 => true,
        };
        if is_settled {
            return Ok(in_v3);
        }
        let in_v2 = self.search(deadline).await;
        match (self.api(), in_v2) {
            (Api::V2, in_v2) => return in_v2,
            (Api::Unknown { .. }, Err(DcsError::Refused(detail))) if detail.cause != Some(Cause::Credentials) => {
                self.choose(if in_v3.is_some() { Api::V3 } else { Api::Unknown { refused_at: Some(mono()) } });
            }
            // The cluster may be in v2, so neither a leftover in v3 nor its absence is the answer.
            (Api::Unknown { .. }, Err(error)) => return Err(error),
            (Api::Unknown { .. }, Ok(_)) | (Api::V3, _) => {}
        }
        Ok(in_v3)
    }

    /// Records which API has running members, and returns the key's value in v2.
    async fn search(&self, deadline: Deadline) -> Result<Option<Vec<u8>>, DcsError> {
        let members = format!("{}{MEMBERS}", self.key.rfind('/').map_or("", |slash| &self.key[..=slash]));
        let in_v3 = match self.v3.below(&members, deadline).await {
            // The user may be allowed to read only the key.
            Err(DcsError::Refused(_)) => Vec::new(),
            in_v3 => in_v3?,
        };
        if in_v3.iter().any(|pair| pair.lease != 0) {
            self.choose(Api::V3);
            return Ok(None);
        }
        let is_key = |node: &Node| node.key.as_deref().map(relative) == Some(relative(&self.key));
        let key = self.v2_keys(&self.key, deadline).await?.into_iter().find(|node| node.expires() && is_key(node));
        if key.is_some() || self.api() != Api::V2 && self.v2_keys(&members, deadline).await?.iter().any(Node::expires) {
            self.choose(Api::V2);
        }
        Ok(key.and_then(|node| node.value).map(String::into_bytes))
    }

    /// The key with this name, or all keys below this directory.
    async fn v2_keys(&self, path: &str, deadline: Deadline) -> Result<Vec<Node>, DcsError> {
        let request = request::list(format!("/{}", relative(path)).as_bytes());
        Ok(self.v2.call(request, deadline).await?.outcome.nodes().into_iter().cloned().collect())
    }

    async fn list_either(&self, prefix: &str, timeout: Duration) -> Result<Vec<String>, DcsError> {
        let (api, deadline) = (self.api(), Deadline::after(timeout));
        let mut names = if api == Api::V2 { Vec::new() } else { self.v3.list(prefix, timeout).await? };
        if api == Api::V3 || !names.is_empty() {
            return Ok(names);
        }
        match self.v2_keys(prefix, deadline).await {
            Ok(nodes) => {
                names.extend(nodes.into_iter().filter(|node| node.value.is_some()).filter_map(|node| node.key))
            }
            Err(DcsError::Refused(detail)) if detail.cause == Some(Cause::Credentials) => {
                return Err(DcsError::refused(detail.map(|text| format!("v3 has none, and in the v2 API {text}"))));
            }
            Err(error) if api == Api::V2 => return Err(error),
            Err(_) => {}
        }
        names.sort();
        names.truncate(LIST_LIMIT.into());
        Ok(names)
    }

    fn api(&self) -> Api {
        *locked(&self.api)
    }

    /// Reads may overlap, so a late one must not undo what another has found.
    fn choose(&self, new: Api) {
        let mut api = locked(&self.api);
        match (*api, new) {
            (Api::V3, _) | (Api::V2, Api::V2 | Api::Unknown { .. }) => return,
            (Api::V2, Api::V3) => info!("the cluster has moved to etcd's v3 API; reading {} there", self.key),
            (Api::Unknown { .. }, Api::V2) => info!("the cluster uses etcd's v2 API; reading {} there", self.key),
            (Api::Unknown { .. }, Api::V3 | Api::Unknown { .. }) => {}
        }
        *api = new;
    }
}

fn relative(key: &str) -> &str {
    key.trim_start_matches('/')
}

impl RawKey for EitherApiKey {
    fn read(&self, timeout: Duration) -> BoxFuture<'_, Result<Option<Vec<u8>>, DcsError>> {
        Box::pin(self.read_either(Deadline::after(timeout)))
    }

    /// A change in v2 is found only by the caller's next read.
    fn watch<'a>(&'a self, changed: &'a Notify, timeout: Duration) -> BoxFuture<'a, String> {
        self.v3.watch(changed, timeout)
    }

    fn list<'a>(&'a self, prefix: &'a str, timeout: Duration) -> BoxFuture<'a, Result<Vec<String>, DcsError>> {
        Box::pin(self.list_either(prefix, timeout))
    }
}
