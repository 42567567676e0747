//! Requests for a member's events, and for a test of its notifications.

use std::time::Duration;

use hyper::Method;
use tamada_wire::events::{EVENTS_PATH, EventsDocument, NOTIFY_TEST_PATH, TestResult};

use super::member::endpoint;
use super::{Call, CallError, Client, Response};

const TIMEOUT: Duration = Duration::from_secs(3);
/// The member gives a notification 10 s.
const TEST_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, thiserror::Error)]
pub enum EventsError {
    #[error("it runs Patroni or an older Tamada")]
    Unsupported,
    #[error("its REST API refuses this client (status {0})")]
    Refused(u16),
    #[error("its response (status {0}) is not the expected one")]
    Malformed(u16),
    #[error("its REST API does not respond: {0}")]
    Unreachable(#[from] CallError),
}

impl Client {
    /// The member's events, after it has merged `ours` into them.
    pub async fn events(&self, api_url: &str, ours: Option<&EventsDocument>) -> Result<EventsDocument, EventsError> {
        let body = ours.and_then(|ours| serde_json::to_string(ours).ok());
        let response = self.about_events(api_url, EVENTS_PATH, body, TIMEOUT).await?;
        serde_json::from_slice(&response.body).map_err(|_| EventsError::Malformed(response.status))
    }

    pub async fn test_notify(&self, api_url: &str) -> Result<Vec<TestResult>, EventsError> {
        let response = self.about_events(api_url, NOTIFY_TEST_PATH, Some(String::new()), TEST_TIMEOUT).await?;
        serde_json::from_slice(&response.body).map_err(|_| EventsError::Malformed(response.status))
    }

    async fn about_events(
        &self,
        api_url: &str,
        path: &str,
        body: Option<String>,
        timeout: Duration,
    ) -> Result<Response, EventsError> {
        let url = endpoint(api_url, path).ok_or_else(|| CallError::Impossible("it has no usable api_url".into()))?;
        // To Patroni, a GET of an unknown path is a failed health check.
        let (method, if_unknown) = if body.is_some() { (Method::POST, 501) } else { (Method::GET, 503) };
        let response = self.send(Call { method, url, body }, timeout).await?;
        match response.status {
            status if status == if_unknown => Err(EventsError::Unsupported),
            status @ (401 | 403) => Err(EventsError::Refused(status)),
            _ => Ok(response),
        }
    }
}
