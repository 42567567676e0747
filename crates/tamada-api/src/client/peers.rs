//! Concurrent requests to other members: their status for the leader race, and `POST /failsafe`.
//!
//! Status responses are delivered as they arrive, so the caller can stop as soon as the missing ones cannot change the
//! outcome. Dropping [`PeerRequests`] cancels the requests that are still open.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::Method;
use tamada_model::{FailsafeRequest, FailsafeResponse, MemberName, PeerResponse};
use tokio::task::JoinSet;
use tracing::{info, warn};

use super::{Call, Client};

/// Status requests in flight.
#[derive(Debug)]
pub struct PeerRequests(JoinSet<(MemberName, PeerResponse)>);

impl PeerRequests {
    /// The next response, or `None` after the last. Waits no longer than the timeout of the requests.
    pub async fn next(&mut self) -> Option<(MemberName, PeerResponse)> {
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
            let call = Call { method: Method::POST, url: failsafe_url(api_url), body: Some(body) };
            requests.spawn(async move {
                let reply = client.send_failsafe_to(&name, call, timeout).await;
                (name, reply)
            });
        }
        let mut replies = BTreeMap::new();
        while let Some(result) = requests.join_next().await {
            match result {
                Ok((name, reply)) => drop(replies.insert(name, reply)),
                // Only a panic ends the task this way. A member that is missing from the result has not acknowledged.
                Err(error) => warn!("a request to a member ended unexpectedly: {error}"),
            }
        }
        replies
    }

    async fn send_failsafe_to(&self, name: &MemberName, call: Call, timeout: Duration) -> FailsafeResponse {
        let url = call.url.clone();
        match self.send(call, timeout).await {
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

    async fn poll_peer(&self, name: &MemberName, url: &str, timeout: Duration) -> PeerResponse {
        match self.get(url, timeout).await {
            Ok(response) => {
                info!("Got response from {name} {url}: {}", response.text());
                tamada_wire::rest::parse_peer_status(&response.body)
            }
            Err(error) => {
                warn!("Request failed to {name}: GET {url} ({error})");
                PeerResponse::Unreachable { error: error.to_string() }
            }
        }
    }
}

/// `http://a:8008/patroni` → `http://a:8008/failsafe`
fn failsafe_url(api_url: &str) -> String {
    let host_from = api_url.find("://").map_or(0, |at| at + 3);
    let path_from = api_url[host_from..].find('/').map_or(api_url.len(), |at| host_from + at);
    format!("{}/failsafe", &api_url[..path_from])
}

#[cfg(test)]
mod tests {
    use super::failsafe_url;

    #[test]
    fn failsafe_url_keeps_scheme_and_host() {
        for api_url in ["http://a:8008/patroni", "http://a:8008", "http://a:8008/"] {
            assert_eq!(failsafe_url(api_url), "http://a:8008/failsafe");
        }
    }
}
