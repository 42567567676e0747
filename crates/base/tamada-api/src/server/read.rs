//! Dispatches requests, and serves the read endpoints from the agent's report.

use std::sync::{Arc, Mutex, PoisonError};

use hyper::body::{Bytes, Incoming};
use hyper::{Request, Response, StatusCode};
use serde_json::Value;
use tamada_model::{Code, MemberName, Mono, Now, Report, Severity, Wait, Waiting};
use tamada_wire::json;
use tamada_wire::rest::{self, ClusterMode, StatusView, TimedFlags};

use super::query::Query;
use super::refresh::{Freshness, position_age_ms};
use super::response::{ApiResponse, ContentType, ResponseBody};
use super::route::{Read, Route};
use super::{AgentHandle, Inquiry, Server, access, health, probe};
use crate::metrics::Page;

const OPENAPI: &str = include_str!("../../openapi.yaml");

impl<D: AgentHandle> Server<D> {
    pub(super) async fn respond(&self, peer: access::Peer, request: Request<Incoming>) -> Response<ResponseBody> {
        let version = request.version();
        let policy = self.policy();
        let response = match Route::of(request.method(), request.uri().path()) {
            Route::Read(endpoint) => {
                let requested_at = self.agent.now().mono;
                match endpoint {
                    Read::Status => self.refresher.refresh(&self.agent, Freshness::of_status).await,
                    Read::Health => {
                        self.refresher.refresh_health(&self.agent, &Query::parse(request.uri().query())).await
                    }
                    Read::Readiness => self.refresher.refresh(&self.agent, Freshness::of_health_check).await,
                    Read::Metrics => self.refresher.refresh_metrics(&self.agent).await,
                    Read::Liveness | Read::Cluster | Read::History | Read::Config | Read::Failsafe | Read::Why => {}
                    Read::Progress | Read::OpenApi | Read::Upgrade => {}
                }
                self.handle_read(endpoint, &request, requested_at)
            }
            Route::Topology => Box::pin(self.topology(&request)).await,
            Route::Watch => Box::pin(self.watch(&request)).await,
            Route::Diagnostics => self.inquire(Inquiry::Diagnostics).await,
            Route::Events => self.events(super::EventsRequest::List).await,
            Route::HealthStatusOnly => {
                self.refresher.refresh(&self.agent, Freshness::of_health_check).await;
                ApiResponse::StatusOnly(self.health(&request).0)
            }
            Route::Backups => self.backups(peer, Query::parse(request.uri().query()), request.headers()).await,
            Route::Dashboard => self.dashboard(peer, request.uri().path(), request.headers()).await,
            Route::Unsupported => ApiResponse::ErrorPage(StatusCode::NOT_IMPLEMENTED),
            Route::Write(endpoint) => {
                match access::check(&policy, &self.agent, peer, request.headers(), endpoint).await {
                    Ok(()) => Box::pin(self.handle_write(endpoint, request)).await,
                    Err(refusal) => refusal,
                }
            }
        };
        response.into_response(version, &policy, self.date.at(self.agent.now().wall))
    }

    fn handle_read(&self, endpoint: Read, request: &Request<Incoming>, requested_at: Mono) -> ApiResponse {
        let (report, now) = (self.agent.report(), self.agent.now());
        let view = StatusView::new(&report, now.mono);
        let query = || Query::parse(request.uri().query());
        match endpoint {
            Read::Health => {
                let (status, body) = self.health(request);
                ApiResponse::Body { status, content_type: ContentType::Json, body }
            }
            Read::Liveness => ApiResponse::StatusOnly(ApiResponse::health_status(probe::is_alive(&report, now.mono))),
            Read::Readiness => ApiResponse::StatusOnly(ApiResponse::health_status(probe::is_ready(&query(), &view))),
            Read::Status => {
                let (addresses, age) = (self.agent.virtual_ips(), position_age_ms(&report, requested_at));
                let stale = self.agent.staleness();
                if addresses.is_none() && age.is_none() && stale.is_none() {
                    let body = self.status.body(&report, now);
                    return ApiResponse::Body { status: StatusCode::OK, content_type: ContentType::Json, body };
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
                ApiResponse::json(StatusCode::OK, &document)
            }
            Read::Progress => {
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
            Read::Cluster => cluster(&report, &view),
            Read::Upgrade => super::upgrade::show(&report),
            Read::History => history(&report),
            Read::Config => config(&report),
            Read::Failsafe => failsafe(&report),
            Read::Why => {
                super::why::respond(&report, self.agent.progress(), self.agent.voter_problem(), self.agent.citus(), now)
            }
            Read::OpenApi => {
                let body = Bytes::from_static(OPENAPI.as_bytes());
                ApiResponse::Body { status: StatusCode::OK, content_type: ContentType::Other("application/yaml"), body }
            }
            Read::Metrics => {
                let labels = [("scope", report.scope.as_str()), ("name", report.name.as_str())];
                let mut page = Page::new(rest::metrics_text(&report, now.mono), &labels);
                self.agent.add_metrics(&mut page);
                let body = page.into_text().into();
                ApiResponse::Body { status: StatusCode::OK, content_type: ContentType::Metrics, body }
            }
        }
    }

    pub(super) async fn inquire(&self, inquiry: Inquiry) -> ApiResponse {
        match self.agent.inquire(inquiry).await {
            Some(document) => ApiResponse::json(StatusCode::OK, &document),
            None => ApiResponse::ErrorPage(StatusCode::NOT_IMPLEMENTED),
        }
    }

    /// The status code and body of a health check.
    fn health(&self, request: &Request<Incoming>) -> (StatusCode, Bytes) {
        let (report, now) = (self.agent.report(), self.agent.now());
        let view = StatusView::new(&report, now.mono);
        let query = Query::parse(request.uri().query());
        let stale = self.agent.staleness();
        let status =
            ApiResponse::health_status(health::is_healthy(request.uri().path(), &query, &view, stale.is_some()));
        let Some(why) = stale else { return (status, self.status.body(&report, now)) };
        let mut document = rest::status_document(&report, now.mono);
        document["stale"] = why.into();
        (status, json::spaced(&document).into())
    }
}

/// A stale view would misreport the other members, so it gives 503. Patroni also fails this request without the DCS.
fn cluster(report: &Report, view: &StatusView) -> ApiResponse {
    match report.cluster.as_deref().filter(|_| view.is_fresh()) {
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
    last: Mutex<Option<Rendered>>,
}

struct Rendered {
    report: Arc<Report>,
    timing: TimedFlags,
    body: Bytes,
}

impl StatusCache {
    pub fn body(&self, report: &Arc<Report>, now: Now) -> Bytes {
        let timing = StatusView::new(report, now.mono).timed_flags();
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        match &*last {
            Some(rendered) if Arc::ptr_eq(&rendered.report, report) && rendered.timing == timing => {
                rendered.body.clone()
            }
            Some(_) | None => {
                let body = Bytes::from(json::spaced(&rest::status_document(report, now.mono)));
                *last = Some(Rendered { report: report.clone(), timing, body: body.clone() });
                body
            }
        }
    }
}
