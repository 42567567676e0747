//! What can be read, all of it from the report (rest-api.md 3, 4, 5).

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hyper::body::{Bytes, Incoming};
use hyper::{Request, Response, StatusCode};
use serde_json::Value;
use tamada_model::{Answers, MemberName, Now, Report, peer_timeout};
use tamada_wire::json;
use tamada_wire::rest::{self, ClusterMode, Shown, Timing};

use super::answer::{Answer, AnswerBody, Kind};
use super::query::Query;
use super::route::{Look, Route};
use super::{Desk, Server, access, health, probe};

/// A report this young is as good as a new one.
const YOUNG: Duration = Duration::from_millis(50);
/// How old the facts about PostgreSQL may be for `/metrics`.
const RECENT: Duration = Duration::from_secs(1);
/// How long a health check waits for a probe of PostgreSQL before it is answered from the facts at hand.
const PROBE_TIMEOUT: Duration = Duration::from_millis(40);

/// How long `GET /patroni` waits for a probe of PostgreSQL. The reply must reach a peer before that peer gives up, or a
/// member with a slow PostgreSQL counts as unreachable.
fn status_probe_timeout(ttl: Duration) -> Duration {
    (peer_timeout(ttl) / 2).min(Duration::from_millis(500))
}

impl<D: Desk> Server<D> {
    /// From request to response; always there is one.
    pub(super) async fn answer(&self, peer: access::Peer, request: Request<Incoming>) -> Response<AnswerBody> {
        let version = request.version();
        let rules = self.rules();
        let answer = match Route::of(request.method(), request.uri().path()) {
            Route::Look(look) => {
                match look {
                    Look::Status => self.freshen().await,
                    Look::Health | Look::Readiness => self.probe_if_stale(health::max_age).await,
                    Look::Metrics => self.probe_if_stale(|_| RECENT).await,
                    Look::Liveness | Look::Cluster | Look::History | Look::Config | Look::Failsafe => {}
                }
                self.look(look, &request)
            }
            Route::HealthCode => {
                self.probe_if_stale(health::max_age).await;
                Answer::Code(self.health(&request).0)
            }
            Route::Unsupported => Answer::Page(StatusCode::NOT_IMPLEMENTED),
            Route::Change(change) => {
                let report = self.desk.report();
                match access::check(&rules, &report, peer, request.headers(), change).await {
                    Ok(()) => Box::pin(self.change(change, request)).await,
                    Err(refusal) => refusal,
                }
            }
        };
        answer.into_response(version, &rules, self.date.at(self.desk.now().wall))
    }

    /// `GET /patroni` is what peers ask in a race. Between two passes the published WAL position grows old by up to
    /// `loop_wait`, and a member that looks behind although it is not would lose commits to one that has fewer. So this
    /// one page is served from a report that is young, or as young as can be had in a moment.
    async fn freshen(&self) {
        let report = self.desk.report();
        let is_young = report.postgres.as_ref().is_some_and(|facts| self.desk.now().mono.since(facts.seen_at) < YOUNG);
        if !is_young {
            // In vain when PostgreSQL hangs: then what is known is told as it is.
            let _ = tokio::time::timeout(status_probe_timeout(report.ttl), self.desk.freshen(None)).await;
        }
    }

    /// Role, state and lag can change between two HA cycles, so PostgreSQL is probed if the facts are older than `max_age`.
    async fn probe_if_stale(&self, max_age: fn(&Shown) -> Duration) {
        let (report, now) = (self.desk.report(), self.desk.now().mono);
        let Some(facts) = &report.postgres else { return };
        if now.since(facts.seen_at) >= max_age(&Shown::new(&report, now)) {
            let leader_timeline = report.cluster.as_ref().and_then(|cluster| cluster.leader_member()?.timeline);
            // A server that did not answer the last probe is not waited for; a later check gets the result.
            let timeout = if matches!(facts.answers, Answers::Silent { .. }) { Duration::ZERO } else { PROBE_TIMEOUT };
            let _ = tokio::time::timeout(timeout, self.desk.freshen(leader_timeline)).await;
        }
    }

    fn look(&self, look: Look, request: &Request<Incoming>) -> Answer {
        let (report, now) = (self.desk.report(), self.desk.now());
        let shown = Shown::new(&report, now.mono);
        let query = || Query::parse(request.uri().query());
        match look {
            Look::Health => {
                let (status, body) = self.health(request);
                Answer::Body { status, kind: Kind::Json, body }
            }
            Look::Liveness => Answer::Code(Answer::healthy(probe::is_alive(&report, now.mono))),
            Look::Readiness => Answer::Code(Answer::healthy(probe::is_ready(&query(), &shown))),
            Look::Status => {
                let body = self.status.body(&report, now);
                Answer::Body { status: StatusCode::OK, kind: Kind::Json, body }
            }
            Look::Cluster => cluster(&report, &shown),
            Look::History => history(&report),
            Look::Config => config(&report),
            Look::Failsafe => failsafe(&report),
            Look::Metrics => {
                let body = rest::metrics_text(&report, now.mono).into();
                Answer::Body { status: StatusCode::OK, kind: Kind::Metrics, body }
            }
        }
    }

    /// The code of a health check, and the body that goes with it.
    fn health(&self, request: &Request<Incoming>) -> (StatusCode, Bytes) {
        let (report, now) = (self.desk.report(), self.desk.now());
        let shown = Shown::new(&report, now.mono);
        let query = Query::parse(request.uri().query());
        let healthy = health::is_healthy(request.uri().path(), &query, &shown);
        (Answer::healthy(healthy), self.status.body(&report, now))
    }
}

/// A view that is too old would be a lie about the others; the original, too, answers nothing without the store.
fn cluster(report: &Report, shown: &Shown) -> Answer {
    match report.cluster.as_deref().filter(|_| shown.is_fresh()) {
        Some(cluster) => {
            let document = rest::cluster_document(cluster, &report.scope, ClusterMode::of_report(report));
            Answer::json(StatusCode::OK, &document)
        }
        None => Answer::Page(StatusCode::SERVICE_UNAVAILABLE),
    }
}

fn history(report: &Report) -> Answer {
    match report.cluster.as_deref() {
        Some(cluster) => {
            let history = cluster.history.as_ref().map(|history| history.value.as_slice()).unwrap_or_default();
            Answer::json(StatusCode::OK, &rest::history_document(history))
        }
        None => Answer::Page(StatusCode::SERVICE_UNAVAILABLE),
    }
}

fn config(report: &Report) -> Answer {
    match report.cluster.as_deref().and_then(|cluster| cluster.config.as_ref()) {
        Some(config) => Answer::json(StatusCode::OK, &Value::Object((*config.value).clone())),
        None => Answer::Page(StatusCode::BAD_GATEWAY),
    }
}

/// Before anything was read there is no topology yet, which is not the same as none.
fn failsafe(report: &Report) -> Answer {
    let url = |(name, url): (&MemberName, &String)| (name.to_string(), url.as_str().into());
    match report.cluster.as_deref().map(|cluster| cluster.failsafe.as_ref()) {
        None => Answer::json(StatusCode::OK, &Value::Object(Default::default())),
        Some(Some(members)) => Answer::json(StatusCode::OK, &Value::Object(members.iter().map(url).collect())),
        Some(None) => Answer::Page(StatusCode::BAD_GATEWAY),
    }
}

/// The status document, printed once for as long as it stays true. What changes with time is part of the question, so
/// a cached body is never older than what it says.
#[derive(Default)]
pub(super) struct StatusCache {
    last: Mutex<Option<Rendered>>,
}

struct Rendered {
    report: Arc<Report>,
    timing: Timing,
    body: Bytes,
}

impl StatusCache {
    pub fn body(&self, report: &Arc<Report>, now: Now) -> Bytes {
        let timing = Shown::new(report, now.mono).timing();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_is_sent_before_a_peer_stops_waiting() {
        for (ttl, probe, peer) in [(1, 150, 300), (5, 250, 500), (30, 500, 2000)] {
            let ttl = Duration::from_secs(ttl);
            assert_eq!((status_probe_timeout(ttl).as_millis(), peer_timeout(ttl).as_millis()), (probe, peer));
        }
    }
}
