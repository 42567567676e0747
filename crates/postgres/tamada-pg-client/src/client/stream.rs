//! The byte stream of a connection: a Unix socket, TCP, or TLS over TCP.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::BytesMut;
use postgres_protocol::message::frontend;
use tamada_model::libpq::Security;
use tamada_net::socket::set_client_options;
use tamada_net::tls::{HandshakeError, TlsStream};
use tokio::io::{AsyncReadExt as _, AsyncWrite as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};

use super::{Target, tls, unreachable};
use crate::ClientError;
use crate::os_user::user_name;

/// Where builds of PostgreSQL put the socket by default: the distributions' packages, and a build from source.
pub(super) const DEFAULT_SOCKET_DIRECTORIES: [&str; 2] = ["/var/run/postgresql", "/tmp"];

/// Where a server listens.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Host {
    /// A name or an address.
    Tcp(String),
    /// The directory that holds the socket.
    Socket(PathBuf),
}

impl Host {
    /// As in libpq, a host that starts with a slash is a socket directory.
    pub fn new(text: &str) -> Self {
        if text.starts_with('/') { Host::Socket(PathBuf::from(text)) } else { Host::Tcp(text.to_owned()) }
    }

    /// The first of `PGHOST` and the default directories that has the server's socket.
    pub fn default_socket(pghost: Option<PathBuf>, port: u16) -> Self {
        let pghost = pghost.filter(|host| host.is_absolute());
        let mut candidates = pghost.into_iter().chain(DEFAULT_SOCKET_DIRECTORIES.map(PathBuf::from));
        let found = candidates.find(|directory| directory.join(format!(".s.PGSQL.{port}")).exists());
        Host::Socket(found.unwrap_or_else(|| DEFAULT_SOCKET_DIRECTORIES[0].into()))
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Host::Tcp(host) => f.write_str(host),
            Host::Socket(directory) => write!(f, "{}", directory.display()),
        }
    }
}

pub(super) enum Stream {
    Tcp(TcpStream),
    Unix(UnixStream),
    Tls(Box<TlsStream<TcpStream>>),
}

/// A TCP connection on which the server was asked for TLS.
pub(super) enum Negotiated {
    /// The handshake is next.
    Tls(TcpStream),
    Declined(TcpStream),
}

/// A server's response to [`request_tls`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TlsResponse {
    /// The handshake is next.
    Accepted,
    /// The client may go on without encryption.
    Declined,
    /// The rest of an `ErrorResponse` follows.
    Error,
    Invalid(u8),
}

impl Stream {
    /// A stream without TLS.
    pub async fn open(target: &Target) -> Result<Self, ClientError> {
        let Host::Socket(directory) = &target.host else { return open_tcp(target).await.map(Stream::Tcp) };
        let socket = UnixStream::connect(directory.join(format!(".s.PGSQL.{}", target.port))).await;
        let socket = socket.map_err(|error| unreachable(&target.at(), error))?;
        check_peer(&socket, target)?;
        Ok(Stream::Unix(socket))
    }

    pub async fn negotiate(target: &Target, security: Security) -> Result<Negotiated, ClientError> {
        let mut stream = open_tcp(target).await?;
        if security.direct_tls {
            return Ok(Negotiated::Tls(stream));
        }
        match request_tls(&mut stream).await.map_err(|error| unreachable(&target.at(), error))? {
            TlsResponse::Accepted => Ok(Negotiated::Tls(stream)),
            TlsResponse::Declined => Ok(Negotiated::Declined(stream)),
            // The text of the error is not shown, because the server is not authenticated yet.
            TlsResponse::Error => Err(unreachable(&target.at(), "server sent an error response during SSL exchange")),
            TlsResponse::Invalid(other) => {
                Err(target.failed(format!("received invalid response to SSL negotiation: {:?}", char::from(other))))
            }
        }
    }

    pub async fn encrypt(stream: TcpStream, target: &Target, security: Security) -> Result<Self, ClientError> {
        let options = target.ssl.clone();
        let client = super::blocking(move || tls::load(&options, security.sslmode)).await?;
        let client = client.map_err(|error| target.failed(error))?;
        let hint = if security.direct_tls { " (sslnegotiation \"direct\" needs PostgreSQL 17 or later)" } else { "" };
        let stream = client.connect(&target.host.to_string(), stream).await;
        let stream = stream.map_err(|error| {
            let why = format!("{error}{hint}");
            // A connection that broke says nothing about the configuration.
            if matches!(error, HandshakeError::Io(_)) { unreachable(&target.at(), why) } else { target.failed(why) }
        })?;
        if security.direct_tls && stream.alpn() != Some(tls::ALPN.as_bytes()) {
            return Err(target.failed(format!("the server did not negotiate PostgreSQL's protocol by ALPN{hint}")));
        }
        Ok(Stream::Tls(Box::new(stream)))
    }

    pub fn tls(&self) -> Option<&TlsStream<TcpStream>> {
        match self {
            Stream::Tls(stream) => Some(stream),
            Stream::Tcp(_) | Stream::Unix(_) => None,
        }
    }

    pub fn io(&mut self) -> &mut dyn tamada_net::Stream {
        match self {
            Stream::Tcp(stream) => stream,
            Stream::Unix(stream) => stream,
            Stream::Tls(stream) => stream,
        }
    }
}

/// Opens a TCP connection. With [`Target::timeout`], only a host that is alive can keep the login waiting.
async fn open_tcp(target: &Target) -> Result<TcpStream, ClientError> {
    let (host, limit) = (target.host.to_string(), target.timeout.unwrap_or(Duration::MAX));
    let stream = tokio::time::timeout(limit, connect_tcp(&host, target.port)).await;
    let configured = |stream: TcpStream| match target.timeout {
        Some(_) => set_client_options(&stream).map(|()| stream),
        None => stream.set_nodelay(true).map(|()| stream),
    };
    let stream = stream.map_err(|_| ClientError::TimedOut(limit))?;
    stream.and_then(configured).map_err(|error| unreachable(&target.at(), error))
}

/// Sends `SSLRequest`. Reads exactly one byte, so that nothing sent before the handshake can pass for encrypted data.
pub async fn request_tls(stream: &mut TcpStream) -> io::Result<TlsResponse> {
    let mut request = BytesMut::new();
    frontend::ssl_request(&mut request);
    stream.write_all(&request).await?;
    Ok(match stream.read_u8().await? {
        b'S' => TlsResponse::Accepted,
        b'N' => TlsResponse::Declined,
        b'E' => TlsResponse::Error,
        other => TlsResponse::Invalid(other),
    })
}

/// libpq's `requirepeer`: the operating system user that must own the server's end of the socket.
fn check_peer(socket: &UnixStream, target: &Target) -> Result<(), ClientError> {
    let Some(required) = target.ssl.get("requirepeer") else { return Ok(()) };
    let uid = socket.peer_cred().map_err(|error| target.failed(error))?.uid();
    let actual = user_name(uid).unwrap_or_else(|| uid.to_string());
    let problem = || format!("requirepeer specifies \"{required}\", but actual peer user name is \"{actual}\"");
    (actual == *required).then_some(()).ok_or_else(|| target.failed(problem()))
}

/// Connects to `localhost` without DNS, which would take a resolver thread on every attempt while a server starts.
pub async fn connect_tcp(host: &str, port: u16) -> io::Result<TcpStream> {
    if host != "localhost" {
        return TcpStream::connect((host, port)).await;
    }
    match TcpStream::connect(("127.0.0.1", port)).await {
        Ok(stream) => Ok(stream),
        Err(first) => TcpStream::connect(("::1", port)).await.map_err(|_| first),
    }
}

impl Drop for Stream {
    /// Sends `close_notify` if that needs no waiting. Without it the server logs "Connection reset by peer".
    fn drop(&mut self) {
        if let Stream::Tls(stream) = self {
            let _ = Pin::new(stream).poll_shutdown(&mut Context::from_waker(Waker::noop()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pghost_is_used_only_if_it_has_the_socket() {
        let directory = std::env::temp_dir().join(format!("tamada-socket-{}", std::process::id()));
        std::fs::create_dir_all(&directory).unwrap();
        std::fs::write(directory.join(".s.PGSQL.1"), "").unwrap();
        assert_eq!(Host::default_socket(Some(directory.clone()), 1), Host::Socket(directory.clone()));
        assert_ne!(Host::default_socket(Some(directory.clone()), 2), Host::Socket(directory.clone()));
        std::fs::remove_dir_all(directory).unwrap();
    }
}
