//! Dispatches requests, and serves the read endpoints from the agent's report.

use std::sync::{Arc, Mutex};

use hyper::body::{Bytes, Incoming};
use hyper::{HeaderMap, Method, Request, Response, StatusCode};
use serde_json::Value;
use tamada_backup::CatalogDepth;
use tamada_model::{Code, MemberName, Now, Report, Severity, Wait, Waiting};
use tamada_os::locked;
use tamada_wire::rest::{self, ClusterMode, StatusView, TimedFlags};
use tamada_wire::{json, public};

use super::query::Query;
use super::refresh::{Freshness, position_age_ms};
use super::response::{ApiResponse, JSON, ResponseBody};
use super::{AgentHandle, Server, access, health, probe, route, upgrade, why};
use crate::addressee::is_for_another;
use crate::metrics::Page;
use crate::routes::{Handler, Read};

const OPENAPI: &str = include_str!("../../openapi.yaml");

impl<D: AgentHandle> Server<D> {
    pub(super) async fn respond(&self, peer: access::Peer, request: Request<Incoming>) -> Response<ResponseBody> {
        let version = request.version();
        let policy = self.policy();
        let response = match route::find(request.method(), request.uri()) {
            // Checked for each request, because the connection may be older than the revocation.
            _ if peer.certificate.is_some_and(|certificate| self.agent.is_revoked(certificate)) => {
                ApiResponse::text(StatusCode::FORBIDDEN, "the client certificate is that of a removed or replaced host")
            }
            Some((route, handler)) => {
                let answer = async {
                    self.check_addressee(request.headers())?;
                    self.await_first_cycle(route).await?;
                    access::check(&policy, &self.agent, peer, request.headers(), route).await?;
                    self.handle(*handler, peer, request).await
                };
                answer.await.unwrap_or_else(|refusal| refusal)
            }
            None if matches!(*request.method(), Method::HEAD | Method::OPTIONS) => {
                self.refresher.refresh(&self.agent, Freshness::of_health_check).await;
                ApiResponse::StatusOnly(self.health(&request, false).0)
            }
            None => ApiResponse::ErrorPage(StatusCode::NOT_IMPLEMENTED),
        };
        response.into_response(version, &policy, self.date.at(self.agent.now().wall))
    }

    /// Refuses a request that is meant for another member, and names this one as the status document does.
    fn check_addressee(&self, headers: &HeaderMap) -> Result<(), ApiResponse> {
        let report = self.agent.report();
        if !is_for_another(headers, report.name.as_str(), &report.scope) {
            return Ok(());
        }
        let own = serde_json::json!({"patroni": {"name": report.name.as_str(), "scope": report.scope}});
        Err(ApiResponse::json(StatusCode::MISDIRECTED_REQUEST, &own))
    }

    async fn handle(
        &self,
        handler: Handler,
        peer: access::Peer,
        request: Request<Incoming>,
    ) -> Result<ApiResponse, ApiResponse> {
        match handler {
            Handler::Read(route) => Ok(self.read(route, peer, &request).await),
            Handler::Write(route) => Box::pin(self.write(route, request)).await,
            Handler::Service(route) => Box::pin(self.forward(route, request)).await,
        }
    }

    async fn read(&self, route: Read, peer: access::Peer, request: &Request<Incoming>) -> ApiResponse {
        let (agent, query) = (&self.agent, || Query::parse(request.uri().query()));
        let status_only = |is_healthy| ApiResponse::StatusOnly(ApiResponse::health_status(is_healthy));
        let may_read = || access::check_reader(&self.policy(), peer, request.headers()).is_ok();
        match route {
            Read::Health => {
                self.refresher.refresh_health(agent, &query()).await;
                let (status, body) = self.health(request, may_read());
                ApiResponse::Body { status, content_type: JSON, body }
            }
            Read::Liveness => status_only(probe::is_alive(&agent.report(), agent.now().mono)),
            Read::Readiness => {
                self.refresher.refresh(agent, Freshness::of_health_check).await;
                status_only(probe::is_ready(&query(), &StatusView::new(&agent.report(), agent.now().mono)))
            }
            Read::Status => self.status(may_read()).await,
            Read::Metrics => self.metrics().await,
            Read::Progress => self.progress(),
            Read::Cluster => cluster(&agent.report(), agent.now()),
            Read::UpgradeState => upgrade::show(&agent.report()),
            Read::History => history(&agent.report()),
            Read::Config => config(&agent.report()),
            Read::FailsafeMembers => failsafe(&agent.report()),
            Read::Why => {
                why::respond(&agent.report(), agent.progress(), agent.voter_problem(), agent.citus(), agent.now())
            }
            Read::OpenApi => {
                let body = Bytes::from_static(OPENAPI.as_bytes());
                ApiResponse::Body { status: StatusCode::OK, content_type: "application/yaml", body }
            }
            Read::Topology => Box::pin(self.topology(request)).await,
            Read::Watch => Box::pin(self.watch(request)).await,
            Read::BackupsOnly => self.backups(CatalogDepth::BackupsOnly).await,
            Read::Backups => self.backups(CatalogDepth::WithArchive).await,
            Read::AllRepositories => self.backups(CatalogDepth::AllRepositories).await,
            Read::Dashboard => self.dashboard(peer, request.uri().path(), request.headers()).await,
        }
    }

    async fn status(&self, may_read: bool) -> ApiResponse {
        let requested_at = self.agent.now().mono;
        self.refresher.refresh(&self.agent, Freshness::of_status).await;
        let (report, now) = (self.agent.report(), self.agent.now());
        let (addresses, age) = (self.agent.virtual_ips(), position_age_ms(&report, requested_at));
        let stale = self.agent.staleness();
        if addresses.is_none() && age.is_none() && stale.is_none() {
            let body = self.status.body(&report, now, may_read);
            return ApiResponse::Body { status: StatusCode::OK, content_type: JSON, body };
        }
        let mut document = rest::status_document(&report, now.mono);
        if let Some(addresses) = addresses {
            document["vip"] = addresses;
        }
        if let Some(why) = stale {
            document["stale"] = why.into();
        }
        if let Some(age) = age {
            document["xlog_age_ms"] = age.into();
        }
        ApiResponse::json(StatusCode::OK, &visible(document, may_read))
    }

    fn progress(&self) -> ApiResponse {
        let report = self.agent.report();
        let mut document = rest::progress_document(self.agent.progress().as_ref());
        let step = advancing_step(&report);
        document["step"] = step.map(ToString::to_string).into();
        if let Some(step) = step {
            document["step_name"] = step.wait.rule().step.into();
        }
        if report.diagnosis.code == Code::StepStalled {
            document["stalled"] = report.diagnosis.cause.clone().into();
        }
        ApiResponse::json(StatusCode::OK, &document)
    }

    async fn metrics(&self) -> ApiResponse {
        self.refresher.refresh_metrics(&self.agent).await;
        let (report, now) = (self.agent.report(), self.agent.now());
        let labels = [("scope", report.scope.as_str()), ("name", report.name.as_str())];
        let mut page = Page::new(rest::metrics_text(&report, now.mono), &labels);
        self.agent.add_metrics(&mut page);
        let body = page.into_text().into();
        ApiResponse::Body { status: StatusCode::OK, content_type: "text/plain", body }
    }

    /// The status code and body of a health check.
    fn health(&self, request: &Request<Incoming>, may_read: bool) -> (StatusCode, Bytes) {
        let (report, now) = (self.agent.report(), self.agent.now());
        let view = StatusView::new(&report, now.mono);
        let query = Query::parse(request.uri().query());
        let stale = self.agent.staleness();
        let status =
            ApiResponse::health_status(health::is_healthy(request.uri().path(), &query, &view, stale.is_some()));
        let Some(why) = stale else { return (status, self.status.body(&report, now, may_read)) };
        let mut document = rest::status_document(&report, now.mono);
        document["stale"] = why.into();
        (status, json::spaced(&visible(document, may_read)).into())
    }
}

fn visible(status: Value, may_read: bool) -> Value {
    if may_read { status } else { public::status(status) }
}

/// A stale view would misreport the other members, so it gives 503. Patroni also fails this request without the DCS.
fn cluster(report: &Report, now: Now) -> ApiResponse {
    match report.cluster.as_deref().filter(|_| StatusView::new(report, now.mono).is_fresh()) {
        Some(cluster) => {
            let document = rest::cluster_document(cluster, &report.scope, ClusterMode::of_report(report));
            ApiResponse::json(StatusCode::OK, &document)
        }
        None => ApiResponse::ErrorPage(StatusCode::SERVICE_UNAVAILABLE),
    }
}

/// The watched step that makes progress. One that is repeated after a failure has a warning, and does not count.
fn advancing_step(report: &Report) -> Option<&Waiting> {
    let facts = report.postgres.as_ref().filter(|_| report.diagnosis.code.severity() < Severity::Warning)?;
    facts.waits.iter().find(|waiting| !waiting.is_stalled() && !matches!(waiting.wait, Wait::KeptWal | Wait::Callback))
}

fn history(report: &Report) -> ApiResponse {
    match report.cluster.as_deref() {
        Some(cluster) => {
            let history = cluster.history.as_ref().map(|history| history.value.as_slice()).unwrap_or_default();
            ApiResponse::json(StatusCode::OK, &rest::history_document(history))
        }
        None => ApiResponse::ErrorPage(StatusCode::SERVICE_UNAVAILABLE),
    }
}

fn config(report: &Report) -> ApiResponse {
    match report.cluster.as_deref().and_then(|cluster| cluster.config.as_ref()) {
        Some(config) => ApiResponse::json(StatusCode::OK, &Value::Object((*config.value).clone())),
        None => ApiResponse::ErrorPage(StatusCode::BAD_GATEWAY),
    }
}

/// Before the first DCS read the response is `{}`. If the key is known not to exist, it is 502.
fn failsafe(report: &Report) -> ApiResponse {
    let url = |(name, url): (&MemberName, &String)| (name.to_string(), url.as_str().into());
    match report.cluster.as_deref().map(|cluster| cluster.failsafe.as_ref()) {
        None => ApiResponse::json(StatusCode::OK, &Value::Object(Default::default())),
        Some(Some(members)) => ApiResponse::json(StatusCode::OK, &Value::Object(members.iter().map(url).collect())),
        Some(None) => ApiResponse::ErrorPage(StatusCode::BAD_GATEWAY),
    }
}

/// Caches the serialized status document. The cache key includes the flags that change with time, so a cached body is
/// never out of date.
#[derive(Default)]
pub(super) struct StatusCache {
    public: Mutex<Option<Rendered>>,
    full: Mutex<Option<Rendered>>,
}

struct Rendered {
    report: Arc<Report>,
    timing: TimedFlags,
    body: Bytes,
}

impl StatusCache {
    pub fn body(&self, report: &Arc<Report>, now: Now, may_read: bool) -> Bytes {
        let timing = StatusView::new(report, now.mono).timed_flags();
        let mut last = locked(if may_read { &self.full } else { &self.public });
        match &*last {
            Some(rendered) if Arc::ptr_eq(&rendered.report, report) && rendered.timing == timing => {
                rendered.body.clone()
            }
            Some(_) | None => {
                let body = Bytes::from(json::spaced(&visible(rest::status_document(report, now.mono), may_read)));
                *last = Some(Rendered { report: report.clone(), timing, body: body.clone() });
                body
            }
        }
    }
}
