//! The `hetzner` manager: routes a failover IP to this server through Hetzner's Robot API.
//!
//! A failover IP is routed to exactly one server, so there is nothing to release: the next owner takes it. The API
//! limits the rate of requests, so only the owner sends any.

use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use hyper::Method;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use serde_json::Value;
use tamada_model::Secret;
use tamada_net::address::source_towards;
use tamada_net::http::{Family, Request, RequestError, Response, send_over};
use tamada_net::tls::{ClientOptions, Reloading, TlsClient};
use tamada_os::clock::Deadline;
use tokio::net::lookup_host;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::debug;

use super::StateLog;
use crate::ownership::{Decision, Verdict};
use crate::settings::{HetznerSettings, Url, Vip};

const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
/// The API answers only after it has changed the route.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(120);
/// How often the owner checks that the address is still routed to it.
const RECHECK_INTERVAL: Duration = Duration::from_secs(600);
/// The first check is earlier, because a slow request of the former leader may have overtaken this server's.
const FIRST_RECHECK: Duration = Duration::from_secs(60);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
const ALREADY_ROUTED: &str = "FAILOVER_ALREADY_ROUTED";

#[derive(Debug, thiserror::Error)]
pub enum HetznerError {
    #[error("cannot read hetzner-credentials-file {}: {source}", path.display())]
    CredentialsFile { path: PathBuf, source: io::Error },
    #[error("{} must have the lines user=\"…\" and pass=\"…\"", .0.display())]
    CredentialsMissing(PathBuf),
    #[error("cannot determine this server's address from the route to {host}: {source}; set hetzner-server-ip")]
    OwnAddress { host: String, source: io::Error },
    #[error("no response from Hetzner's API: {0}")]
    Request(#[from] RequestError),
    #[error("Hetzner's API returned status {status}, {code}: {message}")]
    Refused { status: u16, code: String, message: String },
    #[error("Hetzner's API returned status {0} with neither a failover IP nor an error")]
    Unexpected(u16),
    #[error("Hetzner's API accepted the change, but does not route the address to {0}")]
    NotRouted(Ipv4Addr),
}

pub struct Robot<'a> {
    settings: &'a HetznerSettings,
    ip: IpAddr,
    tls: Reloading<TlsClient>,
}

pub async fn manage(vip: &Vip, settings: &HetznerSettings, mut verdicts: watch::Receiver<Verdict>) -> Infallible {
    let robot = Robot::new(settings, vip.ip);
    let mut log = StateLog::new(vip.cidr(), "Hetzner's network");
    loop {
        let decision = verdicts.borrow_and_update().decision;
        let act = async {
            if decision.must_be_up() == Some(true) {
                return own(&robot, vip, decision, &mut log).await;
            }
            log.update(false, decision);
            pending().await
        };
        tokio::select! {
            never = act => return never,
            Ok(_) = verdicts.wait_for(|verdict| verdict.decision.must_be_up() != decision.must_be_up()) => {}
        }
    }
}

async fn own(robot: &Robot<'_>, vip: &Vip, decision: Decision, log: &mut StateLog) -> Infallible {
    let (mut failures, mut recheck) = (0_u32, FIRST_RECHECK);
    loop {
        let Err(error) = route_here(robot, decision, log).await else {
            failures = 0;
            sleep(std::mem::replace(&mut recheck, RECHECK_INTERVAL)).await;
            log.heartbeat();
            continue;
        };
        failures = failures.saturating_add(1);
        let pause = pause_after(&error, failures.saturating_sub(vip.retries), vip.retry_after);
        log.failed(format_args!("{error}; retrying in {} ms", pause.as_millis()));
        sleep(pause).await;
    }
}

/// The pause doubles with each failure beyond `retry-num`. A quick retry cures neither a rejected login nor an exceeded
/// rate limit, and counts against that limit.
fn pause_after(error: &HetznerError, doublings: u32, retry_after: Duration) -> Duration {
    if let HetznerError::Refused { status: 401 | 403 | 429, .. } | HetznerError::Unexpected(401 | 403 | 429) = error {
        return LONGEST_PAUSE;
    }
    retry_after.saturating_mul(2_u32.saturating_pow(doublings)).min(LONGEST_PAUSE)
}

async fn route_here(robot: &Robot<'_>, decision: Decision, log: &mut StateLog) -> Result<(), HetznerError> {
    let own = robot.own_address().await?;
    if robot.active_server().await? != Some(own) {
        log.update(false, decision);
        robot.route_to(own).await?;
    }
    log.update(true, decision);
    Ok(())
}

impl<'a> Robot<'a> {
    pub fn new(settings: &'a HetznerSettings, ip: IpAddr) -> Self {
        Self { settings, ip, tls: Reloading::lazy(ClientOptions::default()) }
    }

    /// The source address of the route to the API.
    pub async fn own_address(&self) -> Result<Ipv4Addr, HetznerError> {
        let Url { host, port, .. } = &self.settings.url;
        if let Some(configured) = self.settings.server_ip {
            return Ok(configured);
        }
        let no_ipv4 = || io::Error::other("it has no IPv4 address");
        let from_route = async {
            let api = lookup_host((host.as_str(), *port)).await?.find(SocketAddr::is_ipv4).ok_or_else(no_ipv4)?;
            match source_towards(api)? {
                own if own == self.ip => Err(io::Error::other("its source is the failover IP itself")),
                IpAddr::V4(own) => Ok(own),
                IpAddr::V6(_) => Err(no_ipv4()),
            }
        };
        let result = Deadline::after(QUERY_TIMEOUT).limit(from_route).await;
        let result = result.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()));
        result.map_err(|source| HetznerError::OwnAddress { host: host.clone(), source })
    }

    /// The server to which the failover IP is routed, if any.
    pub async fn active_server(&self) -> Result<Option<Ipv4Addr>, HetznerError> {
        self.send(self.request().await?, QUERY_TIMEOUT).await
    }

    async fn route_to(&self, server: Ipv4Addr) -> Result<(), HetznerError> {
        let body = format!("active_server_ip={server}").into();
        let mut request = Request { method: Method::POST, body, ..self.request().await? };
        request.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-www-form-urlencoded"));
        match self.send(request, ROUTE_TIMEOUT).await {
            Ok(active) if active == Some(server) => Ok(()),
            Ok(_) => Err(HetznerError::NotRouted(server)),
            Err(HetznerError::Refused { code, .. }) if code == ALREADY_ROUTED => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// The file is read for each request, so that a new password needs no reload.
    async fn request(&self) -> Result<Request, HetznerError> {
        let path = &self.settings.credentials_file;
        let text = Deadline::after(QUERY_TIMEOUT).limit(tokio::fs::read_to_string(path)).await;
        let credentials = Some(credentials(path, text.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into())))?);
        Ok(crate::http::get(&Url { credentials, ..self.settings.url.join(&format!("failover/{}", self.ip)) }))
    }

    async fn send(&self, request: Request, timeout: Duration) -> Result<Option<Ipv4Addr>, HetznerError> {
        debug!("{} {}", request.method, request.url);
        // The API accepts requests over IPv4 only.
        active_server_in(&send_over(Family::Ipv4, request, &self.tls, timeout).await?)
    }
}

/// `user:password`, from the result of reading the file.
pub fn credentials(path: &Path, text: io::Result<String>) -> Result<Secret, HetznerError> {
    let text = text.map_err(|source| HetznerError::CredentialsFile { path: path.to_owned(), source })?;
    let value = |name: &str| {
        let value =
            text.lines().rev().find_map(|line| line.trim().strip_prefix(name)?.trim().strip_prefix('='))?.trim();
        let unquoted = ['"', '\''].iter().find_map(|quote| value.strip_prefix(*quote)?.strip_suffix(*quote));
        Some(unquoted.unwrap_or(value)).filter(|value| !value.is_empty())
    };
    let (user, password) = value("user").zip(value("pass")).ok_or(HetznerError::CredentialsMissing(path.to_owned()))?;
    Ok(Secret::new(format!("{user}:{password}")))
}

fn active_server_in(response: &Response) -> Result<Option<Ipv4Addr>, HetznerError> {
    let (status, body) = (response.status, serde_json::from_slice::<Value>(&response.body).unwrap_or_default());
    if let Some(code) = body["error"]["code"].as_str() {
        let message = body["error"]["message"].as_str().unwrap_or_default().to_owned();
        return Err(HetznerError::Refused { status, code: code.to_owned(), message });
    }
    match body["failover"].get("active_server_ip") {
        Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => text.parse().map(Some).map_err(|_| HetznerError::Unexpected(status)),
        Some(_) | None => Err(HetznerError::Unexpected(status)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_read() {
        let read = |text: &str| credentials(Path::new("f"), Ok(text.to_owned())).map(|both| both.expose().to_owned());
        assert_eq!(read("user=\"#ws+a\"\r\n\npass=\"p=\"q\\ \"\n").unwrap(), "#ws+a:p=\"q\\ ");
        assert_eq!(read("pass = 'b'\nuser=a").unwrap(), "a:b");
        for text in ["", "user=\"a\"", "user=\"a\"\npass=\"\"", "user=\"a\"\n#pass=\"b\""] {
            assert!(matches!(read(text), Err(HetznerError::CredentialsMissing(_))), "{text}");
        }
    }

    #[test]
    fn a_rejected_login_or_a_rate_limit_gets_the_longest_pause() {
        let table =
            [(409, 0, 250), (500, 2, 1000), (500, 99, 60_000), (401, 0, 60_000), (403, 0, 60_000), (429, 0, 60_000)];
        for (status, doublings, expected) in table {
            let refused = HetznerError::Refused { status, code: String::new(), message: String::new() };
            for error in [refused, HetznerError::Unexpected(status)] {
                assert_eq!(pause_after(&error, doublings, Duration::from_millis(250)).as_millis(), expected, "{error}");
            }
        }
    }

    #[test]
    fn any_response_gives_a_server_or_an_error() {
        let parsed = |body: &'static str| {
            let response = Response { status: 200, headers: Default::default(), body: body.into() };
            active_server_in(&response).map_err(|error| error.to_string())
        };
        assert_eq!(parsed(r#"{"failover": {"active_server_ip": "192.0.2.1"}}"#), Ok(Some([192, 0, 2, 1].into())));
        assert_eq!(parsed(r#"{"failover": {"active_server_ip": null}}"#), Ok(None));
        let refused = parsed(r#"{"error": {"status": 401, "code": "UNAUTHORIZED", "message": "No"}}"#);
        assert!(refused.unwrap_err().ends_with("UNAUTHORIZED: No"));
        for body in ["", "<html>", "[]", r#"{"failover": 1}"#, r#"{"failover": {"active_server_ip": 1}}"#] {
            assert!(parsed(body).unwrap_err().contains("neither a failover IP nor an error"), "{body}");
        }
    }
}
