//! Asks a member for its copy of `pitr --beside`.

use std::time::Duration;

use hyper::Method;
use tamada_model::Member;
use tamada_wire::beside::{BESIDE_PATH, BesideResponse, CopyStatus};

use super::member::endpoint;
use super::{Call, Client};

const TIMEOUT: Duration = Duration::from_secs(5);

impl Client {
    /// `None` also if the member does not respond.
    pub async fn copy_beside(&self, member: &Member) -> Option<CopyStatus> {
        let (url, body) = (endpoint(member.api_url.as_ref()?, BESIDE_PATH)?, r#"{"action":"status"}"#.to_owned());
        let response = self.send(Call { method: Method::POST, url, body: Some(body) }, TIMEOUT).await.ok()?;
        serde_json::from_slice::<BesideResponse>(&response.body).ok()?.copy
    }
}
