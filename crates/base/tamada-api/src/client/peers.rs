//! Concurrent requests to other members: their status for the leader race, and `POST /failsafe`.
//!
//! Status responses are delivered as they arrive, so the caller can stop as soon as the missing ones cannot change the
//! outcome. Dropping [`PeerRequests`] cancels the requests that are still open.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::Method;
use tamada_model::{FailsafeRequest, FailsafeResponse, MemberName, Mono, PeerResponse};
use tamada_os::clock::mono;
use tamada_os::locked;
use tokio::task::JoinSet;
use tracing::{info, warn};

use super::{Call, Client, Password};
use crate::routes;

/// Patroni's default `loop_wait`, and so how often it logs a member's response.
const REPEAT_POLL: Duration = Duration::from_secs(10);

/// What was last logged for each member. A stalled leader polls every second, which would bury its `Why:` line.
#[derive(Debug, Default)]
pub(super) struct LoggedPolls(BTreeMap<MemberName, (String, Mono)>);

impl LoggedPolls {
    fn admits(&mut self, name: &MemberName, gist: String, now: Mono) -> bool {
        self.0.retain(|_, (_, at)| now.since(*at) < REPEAT_POLL);
        let is_new = self.0.get(name).is_none_or(|(last, _)| *last != gist);
        if is_new {
            self.0.insert(name.clone(), (gist, now));
        }
        is_new
    }
}

/// A status document without the fields that change from one HA cycle to the next.
fn gist(body: &[u8]) -> String {
    let mut status: serde_json::Map<_, _> = serde_json::from_slice(body).unwrap_or_default();
    status.retain(|field, _| !["dcs_last_seen", "xlog", "xlog_age_ms"].contains(&field.as_str()));
    serde_json::Value::Object(status).to_string()
}

/// Status requests in flight.
#[derive(Debug)]
pub struct PeerRequests<R = PeerResponse>(JoinSet<(MemberName, R)>);

impl<R: 'static> PeerRequests<R> {
    /// The next response, or `None` after the last. Waits no longer than the timeout of the requests.
    pub async fn next(&mut self) -> Option<(MemberName, R)> {
        loop {
            match self.0.join_next().await? {
                Ok(result) => return Some(result),
                // Only a panic ends the task this way. The member is missing from the results, which counts as
                // unreachable.
                Err(error) => warn!("a request to a member ended unexpectedly: {error}"),
            }
        }
    }
}

impl Client {
    /// Sends `GET` to all URLs concurrently. There are no retries, and the HTTP status is ignored.
    pub fn poll_peers(&self, urls: &[(MemberName, String)], timeout: Duration) -> PeerRequests {
        let mut requests = JoinSet::new();
        for (name, url) in urls {
            let (client, name, url) = (self.clone(), name.clone(), url.clone());
            requests.spawn(async move {
                let result = client.poll_peer(&name, &url, timeout).await;
                (name, result)
            });
        }
        PeerRequests(requests)
    }

    /// Sends `POST /failsafe` to all members concurrently. A timeout counts as a refusal.
    pub async fn send_failsafe(
        &self,
        claim: &FailsafeRequest,
        members: &BTreeMap<MemberName, String>,
        timeout: Duration,
    ) -> BTreeMap<MemberName, FailsafeResponse> {
        let body = tamada_wire::rest::claim_json(claim);
        let mut requests = JoinSet::new();
        for (name, api_url) in members {
            let (client, name, body) = (self.clone(), name.clone(), body.clone());
            let call =
                Call { method: Method::POST, url: failsafe_url(api_url), body: Some(body), password: Password::Always };
            requests.spawn(async move {
                let reply = client.send_failsafe_to(&name, call, timeout).await;
                (name, reply)
            });
        }
        let (mut requests, mut replies) = (PeerRequests(requests), BTreeMap::new());
        while let Some((name, reply)) = requests.next().await {
            replies.insert(name, reply);
        }
        replies
    }

    async fn send_failsafe_to(&self, name: &MemberName, call: Call, timeout: Duration) -> FailsafeResponse {
        let url = call.url.clone();
        match self.send_to(name, call, timeout).await {
            Ok(response) => {
                info!("Got response from {name} {url}: {}", response.text());
                let position = response.headers.get("lsn").and_then(|value| value.to_str().ok());
                tamada_wire::rest::parse_failsafe_reply(response.status, &response.body, position)
            }
            Err(error) => {
                warn!("Request failed to {name}: POST {url} ({error})");
                FailsafeResponse::Refused { reason: error.to_string() }
            }
        }
    }

    pub async fn poll_peer(&self, name: &MemberName, url: &str, timeout: Duration) -> PeerResponse {
        let is_new = |gist| locked(&self.polls).admits(name, gist, mono());
        match self.get_from(name, url, timeout).await {
            Ok(response) => {
                if is_new(gist(&response.body)) {
                    info!("Got response from {name} {url}: {}", response.text());
                }
                tamada_wire::rest::parse_peer_status(&response.body)
            }
            Err(error) => {
                if is_new(error.to_string()) {
                    warn!("Request failed to {name}: GET {url} ({error})");
                }
                PeerResponse::Unreachable { error: error.to_string() }
            }
        }
    }
}

/// `http://a:8008/patroni` → `http://a:8008/failsafe`
fn failsafe_url(api_url: &str) -> String {
    let host_from = api_url.find("://").map_or(0, |at| at + 3);
    let path_from = api_url[host_from..].find('/').map_or(api_url.len(), |at| host_from + at);
    format!("{}{}", &api_url[..path_from], routes::Failsafe::ROUTE.path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failsafe_url_keeps_scheme_and_host() {
        for api_url in ["http://a:8008/patroni", "http://a:8008", "http://a:8008/"] {
            assert_eq!(failsafe_url(api_url), "http://a:8008/failsafe");
        }
    }

    #[test]
    fn an_unchanged_response_is_logged_every_ten_seconds() {
        let mut polls = LoggedPolls::default();
        for (second, timeline, is_logged) in [(0, 1, true), (9, 1, false), (10, 1, true), (11, 2, true)] {
            let body = format!(r#"{{"timeline": {timeline}, "dcs_last_seen": {second}}}"#);
            let now = Mono::new(Duration::from_secs(second));
            assert_eq!(polls.admits(&"b".into(), gist(body.as_bytes()), now), is_logged, "at {second} s");
        }
    }
}
