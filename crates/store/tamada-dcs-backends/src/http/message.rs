//! Requests, responses, and the ways in which a call ends.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use tamada_dcs::{DcsError, WriteResult};
use tamada_net::Detail;

use crate::http::Endpoint;

/// Whether a request may be sent again after an attempt whose outcome is unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Repeat {
    /// The request has no effect, so its outcome is never [`Error::Unknown`].
    Read,
    /// The request may be applied more than once. A slow attempt stays in flight while the next one is sent.
    Allowed,
    /// The request is sent again only if it was certainly not applied. Once sent, it gets the rest of the deadline.
    Never,
}

#[derive(Clone, Debug)]
pub struct Request {
    pub method: Method,
    /// With the query, and percent-encoded.
    pub path: String,
    pub headers: HeaderMap,
    pub body: Bytes,
    pub repeat: Repeat,
}

impl Request {
    pub fn get(path: impl Into<String>) -> Self {
        Self::write(Method::GET, path, Bytes::new(), Repeat::Read)
    }

    pub fn write(method: Method, path: impl Into<String>, body: impl Into<Bytes>, repeat: Repeat) -> Self {
        Self { method, path: path.into(), headers: HeaderMap::new(), body: body.into(), repeat }
    }

    pub fn header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.insert(name, value);
        self
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Response {
    pub endpoint: Endpoint,
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl Response {
    pub fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.body)
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// The `Retry-After` header, if it is a number of seconds.
    pub fn retry_after(&self) -> Option<Duration> {
        self.header("retry-after")?.trim().parse().ok().map(Duration::from_secs)
    }
}

/// What the caller makes of a response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The call ends with this response, whatever its status.
    Accept,
    /// This endpoint cannot serve the request now. Its `Retry-After` is obeyed once all endpoints have failed.
    NextEndpoint { reason: String, maybe_applied: bool },
    /// The request was not applied, and the same endpoint is tried again after the delay.
    RetryAfter { reason: String, delay: Duration },
}

/// The accepted response of a call.
#[derive(Clone, Debug)]
pub struct Answer {
    pub response: Response,
    /// Another attempt of this call may have been applied, or may still be.
    pub maybe_applied_earlier: bool,
}

/// Why a call has no accepted response.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    /// No attempt was applied, and none will be.
    #[error("{0}")]
    NotApplied(Detail),
    /// An attempt was sent. It may have been applied, or may still be.
    #[error("{0}")]
    Unknown(Detail),
    /// The request or the TLS files are unusable. Nothing was sent, and a retry will not help.
    #[error("{0}")]
    Impossible(String),
}

/// For calls where it makes no difference whether the request arrived.
impl From<Error> for DcsError {
    fn from(error: Error) -> Self {
        match error {
            Error::NotApplied(reason) | Error::Unknown(reason) => DcsError::unreachable(reason),
            Error::Impossible(reason) => DcsError::refused(reason),
        }
    }
}

/// Why a request to a DCS's API has no result.
#[derive(Debug)]
pub struct ApiError {
    /// The status of the response that refused the request, if the backend acts on it.
    pub status: Option<u16>,
    pub error: DcsError,
    /// An attempt may have been applied, or may still be.
    pub maybe_applied: bool,
}

impl ApiError {
    /// The error of an operation in which an earlier write may have been applied.
    pub fn after_write(self, maybe_applied: bool) -> Self {
        Self { maybe_applied: self.maybe_applied || maybe_applied, ..self }
    }

    pub fn into_result<T>(self) -> WriteResult<T> {
        if self.maybe_applied {
            WriteResult::Indeterminate(self.error.to_string())
        } else {
            WriteResult::Failed(self.error)
        }
    }
}

impl From<DcsError> for ApiError {
    fn from(error: DcsError) -> Self {
        Self { status: None, error, maybe_applied: false }
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        Self { status: None, maybe_applied: matches!(error, Error::Unknown(_)), error: error.into() }
    }
}

impl From<ApiError> for DcsError {
    fn from(error: ApiError) -> Self {
        error.error
    }
}
