//! Keeps a request open at a member, which answers it when its own state or its view of the cluster changes.

use std::time::Duration;

use serde_json::Value;
use tamada_api::client::Client;
use tamada_api::routes::{self, Route};
use tamada_api::server::WATCH_TIMEOUT;
use tamada_model::Mono;

use super::check::base_url;
use super::pace::MIN_INTERVAL;

/// A member at its limit of connections closes an open request for each new one, so a retry must not follow at once.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct ClusterWatch {
    pub is_running: bool,
    /// `None` unless the last request has succeeded.
    version: Option<String>,
    not_before: Mono,
}

pub enum Answer {
    Version {
        version: String,
        is_stopping: bool,
    },
    /// The member runs Patroni, or a release up to 0.3.0.
    Unsupported,
    Failed,
}

impl ClusterWatch {
    pub fn is_established(&self) -> bool {
        self.version.is_some()
    }

    pub fn begin(&mut self, client: Client, api_url: &str, now: Mono) -> impl Future<Output = Answer> + use<> {
        self.is_running = true;
        let Route { path, timeout, .. } = routes::Watch::ROUTE;
        let url = format!("{}{path}?version={}", base_url(api_url), self.version.as_deref().unwrap_or_default());
        let pause = now.until(self.not_before);
        async move {
            tokio::time::sleep(pause).await;
            let Ok(response) = client.poll(&url, timeout).await else { return Answer::Failed };
            let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
            let Some(version) = body["version"].as_str() else { return Answer::Unsupported };
            Answer::Version { version: version.to_owned(), is_stopping: body["stopping"] == true }
        }
    }

    /// Returns whether something may have changed.
    pub fn end(&mut self, answer: Answer, now: Mono) -> bool {
        let (version, pause) = match answer {
            Answer::Version { version, .. } => (Some(version), MIN_INTERVAL),
            Answer::Unsupported => (None, WATCH_TIMEOUT),
            Answer::Failed => (None, RETRY_INTERVAL),
        };
        (self.is_running, self.not_before) = (false, now + pause);
        std::mem::replace(&mut self.version, version) != self.version
    }
}
