//! [`RawKey`] for Consul.

use std::convert::Infallible;
use std::time::Duration;

use tamada_dcs::raw_key::{LIST_LIMIT, RawKey};
use tamada_dcs::{BoxFuture, DcsError};
use tamada_model::{ConsulConsistency, Secret, TlsFiles};
use tamada_net::tls::ClientOptions;
use tamada_os::clock::Deadline;
use tokio::sync::Notify;

use crate::consul::api::{Access, Api};
use crate::consul::store::Range;
use crate::http::Endpoint;

const WAIT: Duration = Duration::from_secs(10);

/// Names may have the leading slash that they have in etcd.
pub struct ConsulKey {
    api: Api,
    key: String,
}

impl ConsulKey {
    /// Sends no request yet. `token_setting` is the name by which errors refer to the token.
    pub fn new(
        endpoints: Vec<Endpoint>,
        token: Option<Secret>,
        token_setting: &'static str,
        tls: &TlsFiles,
        key: &str,
    ) -> Self {
        let api = Api::new(
            endpoints,
            ClientOptions::from_files(tls, None),
            Access { token, datacenter: None },
            token_setting,
        );
        Self { api, key: key.trim_start_matches('/').to_owned() }
    }

    async fn watch_once(&self, changed: &Notify, deadline: Deadline) -> Result<Infallible, DcsError> {
        let range = Range::Key(&self.key);
        let mut previous = self.api.read(range, deadline).await?;
        changed.notify_one();
        loop {
            let present = self.api.read_after(range, &previous, ConsulConsistency::Default, WAIT).await?;
            if present.entries != previous.entries {
                changed.notify_one();
            }
            previous = present;
        }
    }
}

impl RawKey for ConsulKey {
    fn read(&self, timeout: Duration) -> BoxFuture<'_, Result<Option<Vec<u8>>, DcsError>> {
        let deadline = Deadline::after(timeout);
        Box::pin(async move { Ok(self.api.read_key(&self.key, deadline).await?.map(|entry| entry.value)) })
    }

    fn watch<'a>(&'a self, changed: &'a Notify, timeout: Duration) -> BoxFuture<'a, String> {
        Box::pin(async move {
            let Err(reason) = self.watch_once(changed, Deadline::after(timeout)).await;
            reason.to_string()
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, timeout: Duration) -> BoxFuture<'a, Result<Vec<String>, DcsError>> {
        let (slashes, prefix) = prefix.split_at(prefix.len() - prefix.trim_start_matches('/').len());
        Box::pin(async move {
            let names = self.api.key_names(prefix, LIST_LIMIT, Deadline::after(timeout)).await?;
            Ok(names.iter().map(|name| format!("{slashes}{name}")).collect())
        })
    }
}
