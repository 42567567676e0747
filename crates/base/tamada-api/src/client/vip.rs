//! Copies the client connections of a virtual IP to another member.

use std::time::Duration;

use hyper::Method;
use tamada_wire::vip::{ConnectionsReply, ConnectionsUpdate, VIP_PATH};

use super::member::endpoint;
use super::{Call, CallError, Client};

const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
pub enum UpdateError {
    #[error("it runs Patroni or an older Tamada")]
    Unsupported,
    #[error("it does not have that address in its vip section")]
    NotConfigured,
    #[error("its REST API responds with status {0}")]
    Refused(u16),
    #[error("its REST API does not respond: {0}")]
    Unreachable(#[from] CallError),
}

impl Client {
    pub async fn update_connections(
        &self,
        api_url: &str,
        update: &ConnectionsUpdate,
    ) -> Result<ConnectionsReply, UpdateError> {
        let url =
            endpoint(api_url, VIP_PATH).ok_or_else(|| CallError::Impossible("it has no usable api_url".into()))?;
        let body = serde_json::to_string(update).ok();
        let response = self.send(Call { method: Method::POST, url, body }, TIMEOUT).await?;
        serde_json::from_slice(&response.body).map_err(|_| match response.status {
            501 => UpdateError::Unsupported,
            404 => UpdateError::NotConfigured,
            status => UpdateError::Refused(status),
        })
    }
}
