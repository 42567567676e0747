//! A small HTTP(S) client: one request, one connection, one deadline.
//!
//! A request ends with a response of any status, or with an error that says whether the server may have acted on it.
//!
//! This uses hyper's connection API and not hyper-util's pooling client. With that client, a timeout drops the request
//! without showing whether it was sent, and OpenSSL would need a connector that is longer than `connect` here. Requests
//! are rare, so a pool would only cost memory.

mod url;

use std::borrow::Cow;
use std::error::Error;
use std::net::SocketAddr;
use std::time::Duration;

use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper::header::{CONNECTION, CONTENT_TYPE, HOST, HeaderValue, USER_AGENT};
use hyper::{HeaderMap, Method};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use crate::clock::Deadline;
use crate::error_chain::chain;
use crate::tls::{PeerAlert, Reloading, TlsClient};
use crate::{Detail, Stream};
use url::Address;

/// Larger responses are refused. A cluster of hundreds of members needs far less.
const BODY_MAX: usize = 8 * 1024 * 1024;

#[derive(Clone, Debug)]
pub struct Request {
    pub method: Method,
    pub url: String,
    pub headers: HeaderMap,
    pub body: Bytes,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Response {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl Response {
    pub fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.body)
    }
}

/// Why there is no response.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The URL or the TLS files are unusable. Nothing was sent, and a retry will not help.
    #[error("{0}")]
    Impossible(String),
    /// The connection or the TLS handshake failed, so the server has not read the request.
    #[error("{0}")]
    Unreachable(Detail),
    /// The request was sent, and the server may have acted on it.
    #[error("{0}")]
    Unanswered(String),
}

impl From<RequestError> for Detail {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Unreachable(detail) => detail,
            RequestError::Impossible(text) | RequestError::Unanswered(text) => text.into(),
        }
    }
}

/// Which of a host's addresses may be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Family {
    Any,
    Ipv4,
}

/// Sends the request and reads the whole response before `limit` has passed. `tls` is loaded for `https` URLs only.
pub async fn send(request: Request, tls: &Reloading<TlsClient>, limit: Duration) -> Result<Response, RequestError> {
    send_over(Family::Any, request, tls, limit).await
}

/// Posts to a server outside the cluster, whose certificate is checked against the system's CAs.
pub async fn post_json(url: &str, body: String, limit: Duration) -> Result<Response, RequestError> {
    let headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
    let request = Request { method: Method::POST, url: url.to_owned(), headers, body: body.into() };
    send(request, &Reloading::lazy(Default::default()), limit).await
}

pub fn is_url(text: &str) -> bool {
    Address::parse(text).is_ok()
}

/// Like [`send`], to the host's addresses of one family.
pub async fn send_over(
    family: Family,
    request: Request,
    tls: &Reloading<TlsClient>,
    limit: Duration,
) -> Result<Response, RequestError> {
    let mut is_sent = false;
    timeout(limit, attempt(family, request, tls, Deadline::after(limit), &mut is_sent)).await.unwrap_or_else(|_| {
        let reason = format!("timed out after {:.1} seconds", limit.as_secs_f64());
        Err(if is_sent { RequestError::Unanswered(reason) } else { RequestError::Unreachable(reason.into()) })
    })
}

async fn attempt(
    family: Family,
    request: Request,
    tls: &Reloading<TlsClient>,
    deadline: Deadline,
    is_sent: &mut bool,
) -> Result<Response, RequestError> {
    let address = Address::parse(&request.url).map_err(RequestError::Impossible)?;
    let mut message = hyper::Request::builder()
        .method(request.method)
        .uri(address.path_and_query.as_str())
        .header(HOST, &address.authority)
        .header(USER_AGENT, concat!("Tamada/", env!("CARGO_PKG_VERSION")))
        .header(CONNECTION, "close")
        .body(Full::new(request.body))
        .map_err(impossible)?;
    message.headers_mut().extend(request.headers);
    let stream = connect(family, &address, tls, deadline).await?;
    *is_sent = true;
    exchange(stream, message).await.map_err(|error| match PeerAlert::find(&*error) {
        Some(alert) => RequestError::Unreachable(alert.into()),
        None => RequestError::Unanswered(chain(&*error)),
    })
}

/// Connects to the first of the host's addresses that accepts. Each gets a share of the time, so that one that drops
/// packets leaves some for the others.
async fn connect(
    family: Family,
    address: &Address,
    tls: &Reloading<TlsClient>,
    deadline: Deadline,
) -> Result<Box<dyn Stream>, RequestError> {
    let tls = if address.https { Some(tls.get().await.map_err(impossible)?) } else { None };
    let resolved = lookup_host((address.host.as_str(), address.port)).await.map_err(not_sent)?;
    let candidates: Vec<_> = resolved.filter(|candidate| family == Family::Any || candidate.is_ipv4()).collect();
    let stream = connect_to_any(&candidates, deadline).await.map_err(not_sent)?;
    stream.set_nodelay(true).map_err(not_sent)?;
    match tls {
        Some(tls) => Ok(Box::new(
            tls.connect(&address.host, stream).await.map_err(|error| RequestError::Unreachable(error.into()))?,
        )),
        None => Ok(Box::new(stream)),
    }
}

async fn connect_to_any(mut candidates: &[SocketAddr], deadline: Deadline) -> std::io::Result<TcpStream> {
    while let [first, rest @ ..] = candidates
        && !rest.is_empty()
    {
        let share = deadline.left() / u32::try_from(candidates.len()).unwrap_or(u32::MAX);
        if let Ok(Ok(stream)) = timeout(share, TcpStream::connect(first)).await {
            return Ok(stream);
        }
        candidates = rest;
    }
    TcpStream::connect(candidates).await
}

type AnyError = Box<dyn Error + Send + Sync>;

/// The connection is driven here and closed with this future, so a timeout leaves no task behind.
async fn exchange(stream: Box<dyn Stream>, message: hyper::Request<Full<Bytes>>) -> Result<Response, AnyError> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let mut response = std::pin::pin!(async move {
        let (head, body) = sender.send_request(message).await?.into_parts();
        let body = Limited::new(body, BODY_MAX).collect().await?;
        Ok::<_, AnyError>(Response { status: head.status.as_u16(), headers: head.headers, body: body.to_bytes() })
    });
    tokio::select! {
        // The request is queued before the connection first runs, so that it receives the connection's error.
        biased;
        result = &mut response => result,
        // Data that arrived before the server closed is still to be read.
        _ = connection => response.await,
    }
}

fn impossible(error: impl ToString) -> RequestError {
    RequestError::Impossible(error.to_string())
}

fn not_sent(error: impl ToString) -> RequestError {
    RequestError::Unreachable(error.to_string().into())
}
