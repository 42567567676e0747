//! The routes for routers: `GET /tamada/topology` reads the DCS for them, and `GET /tamada/watch` says when to.
//!
//! As with the DCS's own watch, a notification has no cluster data. A member that is cut off or stalled can therefore fail to
//! notify, but cannot make a router believe an old state.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::{Request, StatusCode};
use serde_json::json;
use tamada_model::{Mono, Report, State};
use tamada_net::connections::Activity;
use tamada_wire::rest::{StatusView, TopologyDocument};
use tokio::time::timeout;

use super::query::Query;
use super::response::ApiResponse;
use super::{AgentHandle, Server};

/// After this time, `GET /tamada/topology` is answered from the agent's last read.
pub const TOPOLOGY_TIMEOUT: Duration = Duration::from_secs(2);
/// After this time, `GET /tamada/watch` is answered although nothing has changed.
pub const WATCH_TIMEOUT: Duration = Duration::from_secs(20);

impl<D: AgentHandle> Server<D> {
    pub(super) async fn topology(&self, request: &Request<Incoming>) -> ApiResponse {
        let read = evictable(request, timeout(TOPOLOGY_TIMEOUT, self.agent.read_cluster())).await.ok().flatten();
        let (report, is_current) = (self.agent.report(), read.is_some());
        let cluster = read.or_else(|| report.cluster.clone()).unwrap_or_default();
        let document = TopologyDocument { is_current, ..TopologyDocument::of(&cluster, &report.scope) };
        ApiResponse::json(StatusCode::OK, &document.to_json())
    }

    pub(super) async fn watch(&self, request: &Request<Incoming>) -> ApiResponse {
        let (query, mut reports) = (Query::parse(request.uri().query()), self.agent.reports());
        let current = || version(&self.agent.report(), self.agent.now().mono);
        let changed =
            async { while query.get("version") == Some(current().as_str()) && reports.changed().await.is_ok() {} };
        // The version tells the client whether the time has run out.
        let _ = evictable(request, timeout(WATCH_TIMEOUT, changed)).await;
        let report = self.agent.report();
        let is_stopping = matches!(report.state, State::Stopping | State::Restarting);
        let version = version(&report, self.agent.now().mono);
        ApiResponse::json(StatusCode::OK, &json!({"version": version, "stopping": is_stopping}))
    }
}

/// A connection counts as idle during this wait, so that no number of routers can keep a health check out.
fn evictable<F: Future>(request: &Request<Incoming>, wait: F) -> impl Future<Output = F::Output> + use<F> {
    let activity = request.extensions().get::<Arc<Activity>>().cloned().unwrap_or_default();
    async move { activity.await_client(wait).await }
}

/// Changes with whatever can change a route, and not with WAL positions or lease renewals.
fn version(report: &Report, now: Mono) -> String {
    let (view, mut hasher) = (StatusView::new(report, now), DefaultHasher::new());
    (view.state().text(), view.role().text(), view.is_locked()).hash(&mut hasher);
    if let Some(cluster) = &report.cluster {
        let (config, request) = (cluster.config.as_ref(), cluster.failover.as_ref());
        (cluster.leader_name(), config.map(|key| &key.version), request.map(|key| &key.version)).hash(&mut hasher);
        cluster.sync.as_ref().map(|sync| &sync.value.fast_failover.config).hash(&mut hasher);
        for (name, member) in &cluster.members {
            (name, &member.api_url, &member.conn_url).hash(&mut hasher);
        }
    }
    format!("{:016x}", hasher.finish())
}
