//! Connects to a peer: DNS lookup, TCP, TLS if configured, and the handshake.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tamada_net::Stream as Io;
use tamada_net::tls::Reloading;
use tamada_net::tls::with_rustls::Connector;
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

use super::connection::Connection;
use super::{CallError, Detail, Identity, Password, Security, configure_socket, handshake};
use crate::clock::Deadline;

/// Per address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The kernel repeats a lost SYN only after a second, which would waste that much of a lease after every outage.
const SYN_INTERVAL: Duration = Duration::from_millis(100);
/// After so long without a connection, the kernel's pace is enough. A peer whose answers get lost remembers each SYN for
/// a minute, and would take more of them for a flood.
const HURRY_FOR: Duration = Duration::from_secs(4);
/// Fits the smallest MTU of IPv6. A tunnel may drop larger packets silently, and pass the heartbeats all the same.
const SEGMENT_BYTES_MAX: u32 = 1200;
/// Covers everything from the DNS lookup to the handshake.
const DIAL_TIMEOUT: Duration = Duration::from_secs(3);

pub struct Dialer {
    /// `host:port` or `[ipv6]:port`.
    address: String,
    password: Option<Password>,
    tls: Option<Reloading<Connector>>,
    identity: Arc<dyn Fn() -> Identity + Send + Sync>,
    dns: Mutex<DnsCache>,
}

impl Dialer {
    pub fn new(address: String, security: &Security, identity: Arc<dyn Fn() -> Identity + Send + Sync>) -> Self {
        let (password, tls) = (security.password(), security.tls.clone().map(Reloading::lazy));
        Self { address, password, tls, identity, dns: Mutex::default() }
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    /// `down_for` is the time since the first attempt that has failed.
    pub async fn dial(&self, down_for: Duration) -> Result<Arc<Connection>, CallError> {
        let syn_interval = if down_for < HURRY_FOR { SYN_INTERVAL } else { DIAL_TIMEOUT };
        match tokio::time::timeout(DIAL_TIMEOUT, self.try_dial(syn_interval)).await {
            Ok(dialed) => dialed,
            Err(_) => Err(self.not_sent("no answer in time")),
        }
    }

    async fn try_dial(&self, syn_interval: Duration) -> Result<Arc<Connection>, CallError> {
        let tcp = self.connect(syn_interval).await.map_err(|reason| self.not_sent(&reason))?;
        configure_socket(&tcp).map_err(|error| self.not_sent(&error.to_string()))?;
        let mut pipe: Box<dyn Io> = match &self.tls {
            Some(tls) => Box::new(super::tls::dial(tls, self.host(), &self.address, tcp).await?),
            None => Box::new(tcp),
        };
        let me = (self.identity)();
        let session = handshake::dial(&mut pipe, &self.address, &me, self.password.as_ref()).await?;
        Ok(Connection::open(self.address.clone(), pipe, session))
    }

    async fn connect(&self, syn_interval: Duration) -> Result<TcpStream, String> {
        let addresses = self.dns.lock().await.look_up(&self.address).await?;
        let mut last_error = "the host name has no address".to_owned();
        for address in addresses {
            match tokio::time::timeout(CONNECT_TIMEOUT, connect_repeatedly(address, syn_interval)).await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(reason)) => last_error = reason.to_string(),
                Err(_) => last_error = "no connection in time".to_owned(),
            }
        }
        Err(last_error)
    }

    fn host(&self) -> &str {
        tamada_net::address::unbracket(tamada_net::address::split(&self.address).0)
    }

    fn not_sent(&self, reason: &str) -> CallError {
        CallError::NotSent(Detail::at(&self.address, reason))
    }
}

/// Starts another attempt after each `interval`, until one ends. The earlier ones go on, because the peer may be far away.
async fn connect_repeatedly(address: SocketAddr, interval: Duration) -> io::Result<TcpStream> {
    let mut attempts = FuturesUnordered::new();
    loop {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket2::SockRef::from(&socket).set_tcp_mss(SEGMENT_BYTES_MAX)?;
        attempts.push(socket.connect(address));
        if let Ok(Some(ended)) = tokio::time::timeout(interval, attempts.next()).await {
            return ended;
        }
    }
}

/// Resolves the host on every dial. The system resolver can block a thread indefinitely, so at most one lookup runs at
/// a time, and the last known addresses are used while DNS does not answer.
#[derive(Default)]
struct DnsCache {
    known: Vec<SocketAddr>,
    pending: Option<JoinHandle<io::Result<Vec<SocketAddr>>>>,
}

impl DnsCache {
    async fn look_up(&mut self, address: &str) -> Result<Vec<SocketAddr>, String> {
        if let Ok(address) = address.parse() {
            return Ok(vec![address]);
        }
        let limit = Deadline::after(DIAL_TIMEOUT / 3);
        let look_up = self.pending.get_or_insert_with(|| tokio::spawn(resolve(address.to_owned())));
        let last_error = match limit.limit(look_up).await {
            Some(ended) => {
                self.pending = None;
                match ended {
                    Ok(Ok(found)) => {
                        self.known = found;
                        "the host name has no address".to_owned()
                    }
                    Ok(Err(reason)) => reason.to_string(),
                    Err(join_error) => join_error.to_string(),
                }
            }
            None => "DNS lookup timed out".to_owned(),
        };
        if self.known.is_empty() { Err(last_error) } else { Ok(self.known.clone()) }
    }
}

async fn resolve(address: String) -> io::Result<Vec<SocketAddr>> {
    Ok(tokio::net::lookup_host(address).await?.collect())
}
