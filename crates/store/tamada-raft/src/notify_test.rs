//! Carries `tamadactl notify test` to a witness, which has no other port. The result is opaque to the store.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::peers::{Peers, Rpc};
use crate::transport::{CallError, Security};

/// Runs a test. The future is polled on the store's thread, so it must not block.
pub type Handler = Box<dyn Fn() -> BoxFuture<'static, Vec<u8>> + Send + Sync>;

/// `None` if the node has no handler. Releases up to 0.3.0 refuse the request.
pub async fn request(address: &str, security: Security, timeout: Duration) -> Result<Option<Bytes>, CallError> {
    let result = Peers::of_client(security).at(address).call(Rpc::NotifyTest, Vec::new(), timeout).await?;
    Ok(Some(result).filter(|result| !result.is_empty()))
}
