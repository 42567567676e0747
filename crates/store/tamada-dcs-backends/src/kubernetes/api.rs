//! Requests to the API server: credentials, retries, and what its errors mean.

use std::sync::Mutex;
use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tamada_dcs::DcsError;
use tamada_model::{KubernetesConfig, Wall};
use tamada_net::tls::TlsClient;
use tamada_os::locked;

use crate::http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use crate::http::{
    ApiError, Client, Deadline, Endpoint, HeaderValue, Lines, Method, Opened, Options, Repeat, Request, Response,
    Verdict,
};
use crate::kubernetes::access::Access;
use crate::kubernetes::credentials::{Credential, Source};
use crate::kubernetes::exec::Caller;

const DEFAULT_RETRY_AFTER: Duration = Duration::from_secs(1);

pub struct Api {
    pub client: Client,
    /// The configured server.
    pub endpoint: Endpoint,
    prefix: String,
    origin: String,
    credentials: Source,
    retriable_codes: Mutex<Vec<u16>>,
}

/// A response with a status of 2xx.
pub struct Reply {
    pub body: Value,
    /// The server's clock, in whole seconds.
    pub date: Option<Wall>,
}

impl Api {
    /// Reads the credentials and checks the TLS files.
    pub fn open(config: &KubernetesConfig, caller: Caller) -> Result<Self, DcsError> {
        let access = Access::load(&config.access).map_err(|error| DcsError::refused(error.to_string()))?;
        let (endpoint, tls, server_name) = (access.endpoint.clone(), access.tls.clone(), access.server_name.clone());
        if endpoint.https {
            TlsClient::load(&tls).map_err(|error| DcsError::refused(format!("kubernetes: {error}")))?;
        }
        // An API server's certificate names the service, and need not name the server's own address.
        let server_name = server_name.or_else(|| config.bypass_api_service.then(|| endpoint.host.clone()));
        let options = Options { name: "Kubernetes API", endpoints: vec![endpoint.clone()], tls, server_name };
        Ok(Self {
            client: Client::new(options),
            endpoint,
            prefix: access.prefix.clone(),
            origin: access.origin.clone(),
            credentials: Source::open(&config.access, access, caller)?,
            retriable_codes: Mutex::new(config.retriable_http_codes.clone()),
        })
    }

    pub fn set_retriable_codes(&self, codes: &[u16]) {
        *locked(&self.retriable_codes) = codes.to_vec();
    }

    /// If the server rejects the credentials and there are newer ones, the request is repeated with those.
    pub async fn send(&self, request: Request, deadline: Deadline) -> Result<Reply, ApiError> {
        let used = self.credential(None, deadline).await?;
        let rejection = match self.send_with(&request, used.authorization.clone(), deadline).await {
            Err(error) if error.status == Some(401) => error,
            result => return result,
        };
        let current = self.credential(Some(&used), deadline).await;
        let current = current.map_err(|error| ApiError::from(error).after_write(rejection.maybe_applied))?;
        if current == used {
            return Err(rejection);
        }
        let result = self.send_with(&request, current.authorization, deadline).await;
        result.map_err(|error| error.after_write(rejection.maybe_applied))
    }

    /// Starts a watch. The deadline is for the head of the response.
    pub async fn stream(&self, request: Request, deadline: Deadline) -> Result<Lines, DcsError> {
        let request = self.complete(&request, self.credential(None, deadline).await?.authorization);
        match self.client.stream(&request, deadline, |response| self.classify(response)).await? {
            Opened::Lines(lines) => Ok(lines),
            Opened::Response(response) => Err(self.refusal(&response)),
        }
    }

    async fn send_with(
        &self,
        request: &Request,
        authorization: Option<HeaderValue>,
        deadline: Deadline,
    ) -> Result<Reply, ApiError> {
        let request = self.complete(request, authorization);
        let answer = self.client.send(&request, deadline, |response| self.classify(response)).await?;
        let response = answer.response;
        if !(200..300).contains(&response.status) {
            let (status, maybe_applied) = (Some(response.status), answer.maybe_applied_earlier);
            return Err(ApiError { status, error: self.refusal(&response), maybe_applied });
        }
        match serde_json::from_slice::<Value>(&response.body) {
            Ok(body) if body["metadata"].is_object() => {
                Ok(Reply { body, date: response.header("date").and_then(tamada_wire::time::instant) })
            }
            Ok(_) | Err(_) => {
                let reason = format!("{} did not answer with a Kubernetes object", response.endpoint);
                let maybe_applied = request.repeat != Repeat::Read;
                Err(ApiError { status: None, error: DcsError::unreachable(reason), maybe_applied })
            }
        }
    }

    fn complete(&self, request: &Request, authorization: Option<HeaderValue>) -> Request {
        let mut request = Request { path: format!("{}{}", self.prefix, request.path), ..request.clone() };
        request.headers.extend(authorization.map(|value| (AUTHORIZATION, value)));
        request
    }

    fn classify(&self, response: &Response) -> Verdict {
        let reason = || format!("HTTP {}: {}", response.status, message(response));
        match (response.status, response.retry_after()) {
            (..400, _) => Verdict::Accept,
            // The server may have passed a write to its etcd before it failed or timed out.
            (500.., _) => Verdict::NextEndpoint { reason: reason(), maybe_applied: true },
            (_, Some(delay)) => Verdict::RetryAfter { reason: reason(), delay },
            (429, None) => Verdict::RetryAfter { reason: reason(), delay: DEFAULT_RETRY_AFTER },
            (status, None) if locked(&self.retriable_codes).contains(&status) => {
                Verdict::NextEndpoint { reason: reason(), maybe_applied: false }
            }
            (_, None) => Verdict::Accept,
        }
    }

    fn refusal(&self, response: &Response) -> DcsError {
        let (server, message) = (&response.endpoint, message(response));
        DcsError::refused(match response.status {
            401 => format!("the Kubernetes API at {server} rejects the credentials of {}: {message}", self.origin),
            403 => format!("the Kubernetes API refuses the request: {message}; check the Role and its RoleBinding"),
            status => format!("the Kubernetes API at {server} answered HTTP {status}: {message}"),
        })
    }

    async fn credential(&self, rejected: Option<&Credential>, deadline: Deadline) -> Result<Credential, DcsError> {
        let credential = self.credentials.get(rejected, deadline).await?;
        match self.credentials {
            Source::Plugin(_) => self.client.set_identity(credential.identity.as_ref()),
            Source::Files(_) => {}
        }
        Ok(credential)
    }
}

/// The message of a `Status` object, or the first line of any other body.
fn message(response: &Response) -> String {
    let status: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    match status["message"].as_str() {
        Some(message) => message.to_owned(),
        None => response.text().lines().next().unwrap_or("no message").chars().take(200).collect(),
    }
}

/// Encodes a path segment or the value of a query parameter.
pub fn encoded(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    utf8_percent_encode(text, RESERVED).to_string()
}

/// A list whose items have only their metadata. Most of a pod is its specification and its status.
pub fn list_metadata(path: String) -> Request {
    const TYPES: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";
    Request::get(path).header(ACCEPT, HeaderValue::from_static(TYPES))
}

pub fn watch_metadata(path: String) -> Request {
    const TYPES: &str = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json";
    Request::get(path).header(ACCEPT, HeaderValue::from_static(TYPES))
}

pub fn create(path: String, object: &Value) -> Request {
    write(Method::POST, path, "application/json", object)
}

/// A JSON merge patch: `null` removes an entry, and a list is replaced as a whole.
pub fn patch(path: String, patch: &Value) -> Request {
    write(Method::PATCH, path, "application/merge-patch+json", patch)
}

/// A write may be repeated, because it is conditional or sets only what the member owns.
fn write(method: Method, path: String, content_type: &'static str, body: &Value) -> Request {
    let content_type = HeaderValue::from_static(content_type);
    Request::write(method, path, body.to_string(), Repeat::Allowed).header(CONTENT_TYPE, content_type)
}
