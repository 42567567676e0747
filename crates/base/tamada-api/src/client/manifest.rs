//! A standby's request for a chunk of the leader's manifest, in a major upgrade.

use std::time::Duration;

use hyper::Method;
use serde_json::json;
use tamada_model::MemberName;

use super::member::endpoint;
use super::{Call, CallError, Client, Response};

const TIMEOUT: Duration = Duration::from_secs(10);

impl Client {
    pub async fn manifest_chunk(&self, api_url: &str, me: &MemberName, offset: u64) -> Result<Response, CallError> {
        let url = endpoint(api_url, "/tamada/upgrade/manifest");
        let url = url.ok_or_else(|| CallError::Impossible("the leader has no usable api_url".into()))?;
        let body = Some(json!({"member": me.as_str(), "offset": offset}).to_string());
        self.send(Call { method: Method::POST, url, body }, TIMEOUT).await
    }
}
