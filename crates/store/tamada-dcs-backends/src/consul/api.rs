//! Requests to Consul's HTTP API: the token, the datacenter, and what a status says about the outcome.

use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tamada_dcs::DcsError;
use tamada_model::Secret;
use tamada_net::tls::ClientOptions;
use tamada_net::{Cause, Detail};
use tamada_os::clock::Deadline;
use tamada_os::locked;

use crate::http::{
    Answer, ApiError, Client, Endpoint, HeaderName, HeaderValue, Method, Options, Repeat, Request, Response, Verdict,
};

pub const NAME: &str = "Consul";

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.');
/// With these, Consul has found no Raft leader to give the request to.
const NOT_FORWARDED: [&str; 3] = ["No cluster leader", "No known Consul servers", NO_DATACENTER];
const NO_DATACENTER: &str = "No path to datacenter";
const INVALID_KEY_NAME: &str = "invalid key name";
const RATE_LIMIT_PAUSE: Duration = Duration::from_millis(200);

/// The settings that every request carries. A reload can change them.
#[derive(Clone, Default)]
pub struct Access {
    pub token: Option<Secret>,
    pub datacenter: Option<String>,
}

pub struct Api {
    client: Client,
    access: Mutex<Access>,
    /// The name of the token's setting, for hints.
    token_setting: &'static str,
    /// The agent has refused a key's name in a path.
    pub restricts_names: AtomicBool,
}

impl Api {
    pub fn new(endpoints: Vec<Endpoint>, tls: ClientOptions, access: Access, token_setting: &'static str) -> Self {
        let client = Client::new(Options { name: NAME, endpoints, tls, server_name: None });
        Self { client, access: Mutex::new(access), token_setting, restricts_names: AtomicBool::new(false) }
    }

    pub fn access(&self) -> Access {
        locked(&self.access).clone()
    }

    pub fn set_access(&self, access: Access) {
        *locked(&self.access) = access;
    }

    /// `path` follows `/v1/`, and is not encoded yet.
    pub async fn get(&self, path: &str, query: &[&str], deadline: Deadline) -> Result<Response, DcsError> {
        let request = self.request(Method::GET, path, query, None, Repeat::Read)?;
        Ok(self.client.send(&request, deadline, classify).await?.response)
    }

    /// One attempt of a read that Consul may hold back.
    pub async fn long_poll(&self, path: &str, query: &[&str], deadline: Deadline) -> Result<Response, DcsError> {
        let request = self.request(Method::GET, path, query, None, Repeat::Read)?;
        Ok(self.client.long_poll(&request, deadline, classify).await?)
    }

    /// Consul reports many faults of a request with status 500. The request is repeated after such a response, unless
    /// it `is_final`.
    pub async fn put(
        &self,
        path: &str,
        body: Option<&Value>,
        is_final: impl Fn(&Response) -> bool,
        deadline: Deadline,
    ) -> Result<Answer, ApiError> {
        let request = self.request(Method::PUT, path, &[], body, Repeat::Allowed)?;
        let classify = |response: &Response| if is_final(response) { Verdict::Accept } else { classify(response) };
        Ok(self.client.send(&request, deadline, classify).await?)
    }

    /// The error for a response that the caller has no use for. `permission` is what the request needs.
    pub fn rejection(&self, response: &Response, permission: &str) -> DcsError {
        let (endpoint, status) = (&response.endpoint, response.status);
        match status {
            403 => self.denied(endpoint, &message(response), permission),
            _ => DcsError::refused(format!("{endpoint} returned HTTP {status}: {}", message(response))),
        }
    }

    pub fn denied(&self, endpoint: &Endpoint, reason: &str, permission: &str) -> DcsError {
        let setting = self.token_setting;
        let hint = match locked(&self.access).token {
            Some(_) if reason.contains("ACL not found") => format!("it does not know the token in {setting}"),
            Some(_) => format!("the token in {setting} needs {permission}"),
            None => format!("set {setting} to a token with {permission}"),
        };
        DcsError::Refused(Detail::new(
            Cause::Credentials,
            format!("Consul at {endpoint} denies access ({reason}); {hint}"),
        ))
    }

    fn request(
        &self,
        method: Method,
        path: &str,
        query: &[&str],
        body: Option<&Value>,
        repeat: Repeat,
    ) -> Result<Request, DcsError> {
        let Access { token, datacenter } = self.access();
        let datacenter = datacenter.map(|name| format!("dc={}", utf8_percent_encode(&name, ESCAPED)));
        let mut target = format!("/v1/{}", utf8_percent_encode(path, ESCAPED));
        for (position, parameter) in query.iter().copied().chain(datacenter.as_deref()).enumerate() {
            target.push(if position == 0 { '?' } else { '&' });
            target.push_str(parameter);
        }
        let request = Request::write(method, target, body.map(Value::to_string).unwrap_or_default(), repeat);
        let Some(token) = token else { return Ok(request) };
        let mut value = HeaderValue::try_from(token.expose().trim()).map_err(|_| {
            DcsError::Refused(Detail::new(
                Cause::Credentials,
                format!("{} contains a control character", self.token_setting),
            ))
        })?;
        value.set_sensitive(true);
        Ok(request.header(HeaderName::from_static("x-consul-token"), value))
    }
}

pub fn classify(response: &Response) -> Verdict {
    match response.status {
        429 => {
            Verdict::RetryAfter { reason: message(response), delay: response.retry_after().unwrap_or(RATE_LIMIT_PAUSE) }
        }
        _ if refuses_name(response) => Verdict::Accept,
        500.. => {
            let hint = if mentions(response, &[NO_DATACENTER]) { " (check consul.dc)" } else { "" };
            let reason = format!("{}{hint}", message(response));
            Verdict::NextEndpoint { reason, maybe_applied: !mentions(response, &NOT_FORWARDED) }
        }
        _ => Verdict::Accept,
    }
}

/// Consul 1.21.5 answers with status 500 if a path under `kv/` has an unusual character.
pub fn refuses_name(response: &Response) -> bool {
    response.status == 500 && response.body.starts_with(INVALID_KEY_NAME.as_bytes())
}

pub fn mentions(response: &Response, texts: &[&str]) -> bool {
    let body = response.text();
    texts.iter().any(|text| body.contains(text))
}

/// The beginning of an error response, which may be a whole page if the server is not Consul.
pub fn message(response: &Response) -> String {
    response.text().trim().lines().next().unwrap_or("no message").chars().take(300).collect()
}

pub fn json(response: &Response) -> Result<Value, DcsError> {
    serde_json::from_slice(&response.body).map_err(|_| malformed(response))
}

pub fn malformed(response: &Response) -> DcsError {
    let Response { endpoint, status, .. } = response;
    DcsError::unreachable(format!("{endpoint} does not respond like Consul: HTTP {status}, {}", message(response)))
}
