//! Requests to a member at the `api_url` of its key.

use std::time::Duration;

use hyper::Method;
use serde_json::Value;
use tamada_model::Member;
use tamada_wire::json;
use tamada_wire::rest::MemberStatus;

use super::{Call, CallError, Client, Response};

/// A request to a member's REST API.
pub struct Request<'a> {
    pub method: Method,
    /// `/restart`
    pub path: &'a str,
    pub body: Option<&'a Value>,
    pub timeout: Duration,
}

impl Request<'_> {
    pub fn status(timeout: Duration) -> Self {
        Self { method: Method::GET, path: "/patroni", body: None, timeout }
    }
}

/// Replaces the path of `api_url`.
pub fn endpoint(api_url: &str, path: &str) -> Option<String> {
    let (scheme, rest) = api_url.split_once("://")?;
    let host = rest.split(['/', '?', '#']).next().filter(|host| !host.is_empty())?;
    Some(format!("{scheme}://{host}{path}"))
}

impl Client {
    /// `None` without a response. One that is no status document has no `state`.
    pub async fn status_of(&self, member: &Member, timeout: Duration) -> Option<MemberStatus> {
        let response = self.call_member(member, Request::status(timeout)).await.ok()?;
        Some(MemberStatus::parse(&response.body).unwrap_or_default())
    }

    /// Sends a request to the member's REST API.
    pub async fn call_member(&self, member: &Member, request: Request<'_>) -> Result<Response, CallError> {
        let url = member.api_url.as_deref().and_then(|url| endpoint(url, request.path));
        let url = url.ok_or_else(|| CallError::Impossible("the member has no usable api_url".to_owned()))?;
        let body = request.body.map(json::spaced);
        self.send(Call { method: request.method, url, body }, request.timeout).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_keep_scheme_and_host() {
        let url = |api_url| endpoint(api_url, "/restart");
        assert_eq!(url("https://[::1]:8008/patroni").as_deref(), Some("https://[::1]:8008/restart"));
        assert_eq!(url("http://h:8008").as_deref(), Some("http://h:8008/restart"));
        assert_eq!(url("http:///patroni"), None);
        assert_eq!(url("nonsense"), None);
    }
}
