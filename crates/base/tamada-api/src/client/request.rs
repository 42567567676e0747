//! A request to one of the [`crate::routes`], and what its response means.

use std::time::Duration;

use hyper::Method;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tamada_wire::rest::MemberStatus;

use super::member::endpoint;
use super::{Call, CallError, Password, Response};
use crate::routes::{Body, Kind, Route};

/// The error says what is wrong with the body.
type Parser<R> = fn(&[u8]) -> Result<R, String>;

/// `R` is the reply. It is `()` for a route whose caller reads the response itself.
pub struct Request<R = ()> {
    route: Route,
    body: Option<String>,
    is_change: bool,
    parse: Parser<R>,
}

/// Why a request has no reply. The messages follow the member's name and a colon.
#[derive(Debug, thiserror::Error)]
pub enum RouteError {
    #[error("its REST API does not respond: {0}")]
    NoResponse(#[from] CallError),
    #[error("it runs Patroni or an older Tamada")]
    Unsupported,
    /// 401 or 403.
    #[error("its REST API refuses this client (status {})", .0.status)]
    Denied(Unexpected),
    /// Any other status than 200.
    #[error("its response (status {}) is not the expected one", .0.status)]
    Failed(Unexpected),
    /// With what is wrong with the body.
    #[error("its response (status {}) is not the expected one", .0.status)]
    Malformed(Unexpected, String),
}

/// A response that is not the route's reply.
#[derive(Debug)]
pub struct Unexpected {
    pub status: u16,
    pub text: String,
}

impl Unexpected {
    /// The message of a body `{"error": "…"}`.
    pub fn error(&self) -> Option<String> {
        serde_json::from_str::<Value>(&self.text).ok()?["error"].as_str().map(str::to_owned)
    }
}

impl<R> Request<R> {
    pub(crate) fn new(route: Route, parse: Parser<R>) -> Self {
        Self { is_change: route.kind == Kind::Change, route, body: None, parse }
    }

    pub(crate) fn with_body<B: Body>(self, body: &B) -> Self {
        Self { body: body.encode(), is_change: self.is_change && !body.only_asks(), ..self }
    }

    /// Replaces the route's timeout.
    #[must_use]
    pub fn within(mut self, timeout: Duration) -> Self {
        self.route.timeout = timeout;
        self
    }

    /// For a caller that reads a few fields, and must not depend on the others.
    pub fn untyped(self) -> Request<Value> {
        Request { route: self.route, body: self.body, is_change: self.is_change, parse: parse_json }
    }

    pub fn route(&self) -> &Route {
        &self.route
    }

    pub fn is_change(&self) -> bool {
        self.is_change
    }

    /// `None` if `api_url` is no URL.
    pub fn to(&self, api_url: &str) -> Option<Call> {
        let Route { method, path, kind, .. } = self.route.clone();
        let password = match kind {
            Kind::Open => Password::Never,
            Kind::Filtered | Kind::Private => Password::IfPrivate,
            Kind::Protected | Kind::Change => Password::Always,
        };
        Some(Call { method, url: endpoint(api_url, path)?, body: self.body.clone(), password })
    }

    /// The reply in the response, or why there is none.
    pub fn decode(&self, response: Result<Response, CallError>) -> Result<R, RouteError> {
        let response = response?;
        let unexpected = || Unexpected { status: response.status, text: response.text().into_owned() };
        let is_status = || MemberStatus::parse(&response.body).is_some_and(|status| status.patroni_version.is_some());
        match response.status {
            200 => (self.parse)(&response.body).map_err(|problem| RouteError::Malformed(unexpected(), problem)),
            401 | 403 => Err(RouteError::Denied(unexpected())),
            501 => Err(RouteError::Unsupported),
            // To Patroni, a GET of an unknown path is a failed health check.
            503 if self.route.method == Method::GET && is_status() => Err(RouteError::Unsupported),
            _ => Err(RouteError::Failed(unexpected())),
        }
    }
}

pub(crate) fn parse_json<R: DeserializeOwned>(body: &[u8]) -> Result<R, String> {
    serde_json::from_slice(body).and_then(serde_json::from_value).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::routes::{self, BesideBody, PitrBody, RestoreFields, UpgradeBody, UpgradeFields};

    fn outcome<R>(request: Request<R>, status: u16, body: &'static str) -> &'static str {
        match request.decode(Ok(Response { status, headers: Default::default(), body: body.into() })) {
            Ok(_) => "reply",
            Err(RouteError::NoResponse(_)) => "no response",
            Err(RouteError::Unsupported) => "unsupported",
            Err(RouteError::Denied(_)) => "denied",
            Err(RouteError::Failed(_)) => "failed",
            Err(RouteError::Malformed(..)) => "malformed",
        }
    }

    #[test]
    fn the_status_decides_before_the_body() {
        const STATUS: &str = r#"{"state": "running", "patroni": {"version": "4.1.5"}}"#;
        for (status, body, to_get, to_post) in [
            (200, "{}", "reply", "reply"),
            (200, "<html>", "malformed", "malformed"),
            (401, "{}", "denied", "denied"),
            (403, "", "denied", "denied"),
            (409, "{}", "failed", "failed"),
            (501, "", "unsupported", "unsupported"),
            (503, STATUS, "unsupported", "failed"),
            (503, "the agent is busy", "failed", "failed"),
        ] {
            assert_eq!(outcome(routes::Progress::request(), status, body), to_get, "{status} {body}");
            assert_eq!(outcome(routes::Beside::request(&BesideBody::Status), status, body), to_post, "{status} {body}");
        }
    }

    #[test]
    fn only_an_open_route_gets_no_password() {
        let password = |request: Request<Value>| request.to("http://a/patroni").expect("a URL").password;
        assert_eq!(password(routes::Topology::request()), Password::Never);
        assert_eq!(password(routes::Status::request().untyped()), Password::IfPrivate);
        assert_eq!(password(routes::Diagnostics::request().untyped()), Password::IfPrivate);
        assert_eq!(password(routes::AllRepositories::request().untyped()), Password::Always);
        assert_eq!(password(routes::FullDiagnostics::request().untyped()), Password::Always);
        for (route, _) in routes::ALL.iter().filter(|(route, _)| route.method != Method::GET) {
            assert!(matches!(route.kind, Kind::Protected | Kind::Change), "{route:?}");
        }
    }

    #[test]
    fn a_dry_run_a_check_and_a_status_are_no_change() {
        let restore = |dry_run| RestoreFields { dry_run, ..RestoreFields::default() };
        for dry_run in [false, true] {
            assert_eq!(routes::Pitr::request(&PitrBody::Start(restore(dry_run))).is_change(), !dry_run);
            let copy = BesideBody::Start { restore: restore(dry_run), port: None, keep: None };
            assert_eq!(routes::Beside::request(&copy).is_change(), !dry_run);
            for check_only in [false, true] {
                let start = UpgradeBody::Start(UpgradeFields { dry_run, check_only, ..UpgradeFields::default() });
                assert_eq!(routes::Upgrade::request(&start).is_change(), !dry_run && !check_only);
            }
        }
        assert!(!routes::Beside::request(&BesideBody::Status).is_change());
        assert!(!routes::Settings::request().is_change());
        assert!(routes::Beside::request(&BesideBody::Discard).is_change());
        assert!(routes::PatchConfig::request(&json!({"dry_run": true})).is_change());
    }

    /// Released agents refuse a field that they do not know.
    #[test]
    fn bodies_have_the_released_fields() {
        let restore = RestoreFields { target_name: Some("x".into()), ..RestoreFields::default() };
        let start = r#"{"action": "start", "target_time": null, "target_lsn": null, "target_name": "x", "set": null, "timeline": null, "archive_wal": false, "dry_run": false"#;
        let copy = |keep| BesideBody::Start { restore: restore.clone(), port: None, keep }.encode();
        for (body, expected) in [
            (PitrBody::Start(restore.clone()).encode(), format!("{start}}}")),
            (copy(None), format!(r#"{start}, "port": null}}"#)),
            (copy(Some(60)), format!(r#"{start}, "port": null, "keep": 60}}"#)),
            (
                PitrBody::Abort { id: 1, member: None }.encode(),
                r#"{"action": "abort", "id": 1, "member": null}"#.into(),
            ),
            (UpgradeBody::KeepExtensions { id: 1 }.encode(), r#"{"action": "keep_extensions", "id": 1}"#.into()),
        ] {
            assert_eq!(body, Some(expected));
        }
    }
}
