//! A small HTTP(S) client: each request has a deadline, and unless the caller has a [`Pool`], its own connection.
//!
//! A request ends with a response of any status, or with an error that says whether the server may have acted on it.
//!
//! This uses hyper's connection API and not hyper-util's pooling client. With that client, a timeout drops the request
//! without showing whether it was sent, and OpenSSL would need a connector that is longer than `connect` here.

pub mod connection;
mod pool;
mod url;

use std::borrow::Cow;
use std::net::SocketAddr;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{CONNECTION, CONTENT_TYPE, HOST, HeaderValue, USER_AGENT};
use hyper::{HeaderMap, Method, Version};
use tamada_os::clock::Deadline;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use crate::error_chain::chain;
use crate::socket::set_client_options;
use crate::tls::{PeerAlert, Reloading, TlsClient};
use crate::{Detail, Stream};
use connection::{AnyError, Connection, Message};
pub use pool::Pool;
use url::Address;

/// A kept connection that fails this soon was closed before the request. A later failure is the server's answer to it.
const REPEAT_WITHIN: Duration = Duration::from_secs(1);
/// Includes the TLS handshake. A request may have minutes for its response, and Linux would try a lost host for two.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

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
    Transport { family, tls, pool: None }.send(&request, limit).await
}

/// Like [`send`], on a connection of the pool if it has one. If that turns out to be closed, the request is sent again
/// on a new one, so it must be one that changes nothing.
pub async fn poll(
    request: Request,
    tls: &Reloading<TlsClient>,
    pool: &Pool,
    limit: Duration,
) -> Result<Response, RequestError> {
    Transport { family: Family::Any, tls, pool: Some(pool) }.send(&request, limit).await
}

struct Transport<'a> {
    family: Family,
    tls: &'a Reloading<TlsClient>,
    pool: Option<&'a Pool>,
}

impl Transport<'_> {
    async fn send(&self, request: &Request, limit: Duration) -> Result<Response, RequestError> {
        let mut is_sent = false;
        timeout(limit, self.attempt(request, Deadline::after(limit), &mut is_sent)).await.unwrap_or_else(|_| {
            let reason = timed_out(limit);
            Err(if is_sent { RequestError::Unanswered(reason) } else { RequestError::Unreachable(reason.into()) })
        })
    }

    async fn attempt(
        &self,
        request: &Request,
        deadline: Deadline,
        is_sent: &mut bool,
    ) -> Result<Response, RequestError> {
        let address = Address::parse(&request.url).map_err(RequestError::Impossible)?;
        let message = self.message(request, &address)?;
        let resolved = lookup_host((address.host.as_str(), address.port)).await.map_err(not_sent)?;
        let resolved: Vec<_> = resolved.filter(|candidate| self.family == Family::Any || candidate.is_ipv4()).collect();
        if address.https && self.pool.is_some_and(Pool::begin_check_of_files) {
            self.tls.get().await.map_err(impossible)?;
        }
        if let Some(mut connection) = self.pool.and_then(|pool| pool.take(&address, &resolved, self.tls.version()))
            && connection.ready().await
        {
            *is_sent = true;
            let repeat_until = Deadline::after(REPEAT_WITHIN);
            match self.exchange(connection, &address, message.clone()).await {
                Ok(response) => return Ok(response),
                Err(error) if repeat_until.has_passed() => return Err(RequestError::Unanswered(chain(&*error))),
                Err(_) => {}
            }
        }
        let tls = if address.https { Some(self.tls.get().await.map_err(impossible)?) } else { None };
        let tls_version = self.tls.version();
        let connecting = connect(&address.host, &resolved, tls, Deadline::after(deadline.left().min(CONNECT_TIMEOUT)));
        let mut connection =
            timeout(CONNECT_TIMEOUT, connecting).await.map_err(|_| not_sent(timed_out(CONNECT_TIMEOUT)))??;
        connection.tls_version = tls_version;
        *is_sent = true;
        self.exchange(connection, &address, message).await.map_err(|error| match PeerAlert::find(&*error) {
            Some(alert) => RequestError::Unreachable(alert.into()),
            None => RequestError::Unanswered(chain(&*error)),
        })
    }

    /// Puts the connection into the pool, if the server keeps it open.
    async fn exchange(
        &self,
        mut connection: Connection,
        address: &Address,
        message: Message,
    ) -> Result<Response, AnyError> {
        let (head, body) = connection.send(message).await?.into_parts();
        let body = connection.read_all(body).await?;
        let closes = head.headers.get(CONNECTION).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"close"));
        if let Some(pool) = self.pool.filter(|_| head.version == Version::HTTP_11 && !closes) {
            pool.put(address, connection);
        }
        Ok(Response { status: head.status.as_u16(), headers: head.headers, body })
    }

    fn message(&self, request: &Request, address: &Address) -> Result<Message, RequestError> {
        let mut message = hyper::Request::builder()
            .method(request.method.clone())
            .uri(address.path_and_query.as_str())
            .header(HOST, &address.authority)
            .header(USER_AGENT, concat!("Tamada/", env!("CARGO_PKG_VERSION")))
            .header(CONNECTION, if self.pool.is_some() { "keep-alive" } else { "close" })
            .body(Full::new(request.body.clone()))
            .map_err(impossible)?;
        message.headers_mut().extend(request.headers.clone());
        Ok(message)
    }
}

async fn connect(
    host: &str,
    candidates: &[SocketAddr],
    tls: Option<TlsClient>,
    deadline: Deadline,
) -> Result<Connection, RequestError> {
    let stream = connect_to_any(candidates, deadline).await.map_err(not_sent)?;
    set_client_options(&stream).map_err(not_sent)?;
    let peer = stream.peer_addr().map_err(not_sent)?;
    let stream: Box<dyn Stream> = match tls {
        Some(tls) => {
            Box::new(tls.connect(host, stream).await.map_err(|error| RequestError::Unreachable(error.into()))?)
        }
        None => Box::new(stream),
    };
    Connection::new(stream, peer).await.map_err(not_sent)
}

/// Connects to the first address that accepts. Each gets a share of the time, so that one that drops packets leaves some
/// for the others.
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

fn timed_out(limit: Duration) -> String {
    format!("timed out after {:.1} seconds", limit.as_secs_f64())
}

fn impossible(error: impl ToString) -> RequestError {
    RequestError::Impossible(error.to_string())
}

fn not_sent(error: impl ToString) -> RequestError {
    RequestError::Unreachable(error.to_string().into())
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    const LIMIT: Duration = Duration::from_secs(13);

    async fn post(scheme: &str, listener: &TcpListener) -> RequestError {
        post_json(&format!("{scheme}://{}/", listener.local_addr().unwrap()), String::new(), LIMIT).await.unwrap_err()
    }

    #[tokio::test]
    async fn only_the_response_may_take_the_whole_limit() {
        let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
        // With a full backlog, Linux drops each SYN, as if the host were lost.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let lost = socket.listen(0).unwrap();
        let _queued = TcpStream::connect(lost.local_addr().unwrap()).await.unwrap();

        let (tcp, tls, response) = tokio::join!(post("http", &lost), post("https", &frozen), post("http", &frozen));
        for error in [tcp, tls] {
            assert!(matches!(error, RequestError::Unreachable(_)), "{error:?}");
            assert_eq!(error.to_string(), "timed out after 10.0 seconds");
        }
        assert!(matches!(response, RequestError::Unanswered(_)), "{response:?}");
        assert_eq!(response.to_string(), "timed out after 13.0 seconds");
    }
}
