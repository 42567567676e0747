//! [`RawKey`] for the embedded store, over its peer protocol.

use std::time::Duration;

use tamada_dcs::raw_key::{LIST_LIMIT, RawKey};
use tamada_dcs::{BoxFuture, DcsError};
use tamada_model::RaftConfig;
use tamada_os::clock::Deadline;
use tamada_raft::{Client, Consistency, KeyValue, Keys, Part, Range, StoreError};
use tokio::sync::Notify;

use super::request::dcs_error;
use super::setup::remote_client;

/// The pause after every voter has failed. The store may only be electing a Raft leader.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub struct EmbeddedKey {
    client: Client,
    key: Keys,
}

impl EmbeddedKey {
    /// Sends no request yet.
    pub fn new(config: &RaftConfig, key: &str) -> Self {
        Self { client: remote_client(config), key: Keys::One(key.to_owned().into()) }
    }

    async fn range(&self, range: Range, timeout: Duration) -> Result<Vec<KeyValue>, DcsError> {
        let deadline = Deadline::after(timeout);
        let mut reply = loop {
            match self.client.read(vec![range.clone()], Consistency::Linearizable, deadline.left()).await {
                Err(StoreError::Unreachable(_)) if deadline.left() > RETRY_PAUSE * 2 => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                result => break result.map_err(dcs_error)?,
            }
        };
        let found = reply.ranges.pop().transpose().map_err(|refusal| DcsError::refused(refusal.to_string()))?;
        Ok(found.unwrap_or_default().kvs)
    }
}

impl RawKey for EmbeddedKey {
    fn read(&self, timeout: Duration) -> BoxFuture<'_, Result<Option<Vec<u8>>, DcsError>> {
        let range = Range::of(self.key.clone());
        Box::pin(async move { Ok(self.range(range, timeout).await?.pop().map(|pair| pair.value.to_vec())) })
    }

    fn watch<'a>(&'a self, changed: &'a Notify, timeout: Duration) -> BoxFuture<'a, String> {
        Box::pin(async move {
            let mut watch = match self.client.watch(self.key.clone(), None, timeout).await {
                Ok(watch) => watch,
                Err(error) => return error.to_string(),
            };
            loop {
                changed.notify_one();
                if let Err(end) = watch.next().await {
                    return end.to_string();
                }
            }
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, timeout: Duration) -> BoxFuture<'a, Result<Vec<String>, DcsError>> {
        let range =
            Range { limit: LIST_LIMIT.into(), part: Part::KeysOnly, ..Range::of(Keys::prefix(prefix.as_bytes())) };
        Box::pin(async move {
            let pairs = self.range(range, timeout).await?;
            Ok(pairs.iter().map(|pair| String::from_utf8_lossy(&pair.key).into_owned()).collect())
        })
    }
}
