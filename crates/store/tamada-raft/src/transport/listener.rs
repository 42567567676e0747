//! Accepts and authenticates connections from other nodes.
//!
//! Unauthenticated connections are limited in number and duration. At the limit, the oldest one is closed. A real peer
//! completes its handshake in a few milliseconds, so it gets through even while an attacker keeps opening idle
//! connections.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, pending};
use tamada_net::Stream as Io;
use tamada_net::tls::with_rustls::{Acceptor as TlsAcceptor, AcceptorOptions};
use tamada_net::tls::{Fingerprint, LoadError, Reloading};
use tamada_os::locked;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;

use super::handshake::envelope::Refusal;
use super::handshake::{HandshakeError, Session};
use super::refusals::Refusals;
use super::{Identity, Password, Security, configure_socket, handshake, service};

/// Each agent of each cluster that uses this store holds one or two connections.
const PEERS_MAX: usize = 512;
const HANDSHAKES_MAX: usize = 64;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const BACKLOG: u32 = 128;
/// The pause after `accept` fails, usually because the process is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Serves the requests of authenticated peers.
///
/// The futures run concurrently. One is dropped when the dialer cancels the request or disconnects.
pub trait Handler: Send + Sync + 'static {
    /// The identity that this node reports in the handshake.
    fn identity(&self) -> Identity;

    /// Decides whether to accept a peer that has proved the password. The error is shown to the peer's operator.
    fn admit(&self, peer: &Identity) -> Result<(), String>;

    /// Completes when this certificate is revoked, which ends its connections.
    fn until_revoked(&self, _certificate: Fingerprint) -> BoxFuture<'static, ()> {
        Box::pin(pending())
    }

    fn call(&self, peer: &Identity, kind: u16, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>>;

    /// Sends the channel's items to the peer, until either side closes the stream.
    fn stream(
        &self,
        peer: &Identity,
        kind: u16,
        body: Bytes,
    ) -> BoxFuture<'static, Result<mpsc::Receiver<Bytes>, String>>;
}

/// Why a [`Listener`] could not be created.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    #[error("TLS is configured for the DCS, but raft.cert is not set")]
    NoCertificate,
    #[error(transparent)]
    Tls(#[from] LoadError),
    #[error("raft.bind_addr {address}: {}", describe(error))]
    Socket { address: String, error: io::Error },
}

/// A bound socket.
pub struct Listener {
    socket: TcpListener,
    password: Option<Password>,
    tls: Option<Reloading<TlsAcceptor>>,
}

impl Listener {
    /// Binds `host:port`. An empty host or `*` means all addresses.
    pub async fn bind(address: &str, security: &Security) -> Result<Self, BindError> {
        let tls = security.tls.clone().map(|files| AcceptorOptions { files, alpn_protocols: Vec::new() });
        let tls = tls.map(Reloading::<TlsAcceptor>::lazy);
        if let Some(tls) = &tls {
            tls.options().files.cert.as_ref().ok_or(BindError::NoCertificate)?;
            tls.get().await?;
        }
        let socket = bind(address).await.map_err(|error| BindError::Socket { address: address.to_owned(), error })?;
        Ok(Self { socket, password: security.password(), tls })
    }

    /// The bound address, including the port that the kernel chose if port 0 was requested.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Serves until the future is dropped, which closes all connections.
    pub async fn serve(self, handler: Arc<dyn Handler>) {
        let acceptor = Arc::new(Acceptor {
            password: self.password,
            tls: self.tls,
            handler,
            peers: Arc::new(Semaphore::new(PEERS_MAX)),
            handshakes: Mutex::default(),
            refusals: Refusals::default(),
        });
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                accepted = self.socket.accept() => match accepted {
                    Ok((tcp, from)) => drop(connections.spawn(acceptor.clone().receive(tcp, from))),
                    Err(error) => {
                        acceptor.refusals.note(None, &format!("DCS cannot accept connections: {error}"));
                        tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    }
                },
                Some(_) = connections.join_next() => {}
            }
        }
    }
}

struct Acceptor {
    password: Option<Password>,
    tls: Option<Reloading<TlsAcceptor>>,
    handler: Arc<dyn Handler>,
    peers: Arc<Semaphore>,
    handshakes: Mutex<Handshakes>,
    refusals: Refusals,
}

/// The handshakes in progress, oldest first. Dropping a sender closes its connection.
#[derive(Default)]
struct Handshakes {
    next: u64,
    pending: BTreeMap<u64, oneshot::Sender<()>>,
}

impl Acceptor {
    async fn receive(self: Arc<Self>, tcp: TcpStream, from: SocketAddr) {
        let (number, evicted) = self.register_handshake();
        let result = tokio::select! {
            result = tokio::time::timeout(HANDSHAKE_TIMEOUT, self.authenticate(tcp)) => result.unwrap_or(Err(HandshakeError::Disconnected)),
            _ = evicted => Err(HandshakeError::Disconnected),
        };
        self.handshakes().pending.remove(&number);
        match result {
            Ok((pipe, session, revoked, _permit)) => {
                let peer = session.peer.to_string();
                tracing::debug!(%from, peer, "connected");
                let reason = tokio::select! {
                    biased;
                    () = revoked => "its certificate is revoked".to_owned(),
                    reason = service::serve(pipe, session, self.handler.clone()) => reason,
                };
                tracing::debug!(%from, peer, reason, "the connection has ended");
            }
            Err(HandshakeError::Refused(reason)) => self.refusals.note(Some(from), &reason),
            Err(HandshakeError::Disconnected) => tracing::debug!(%from, "disconnected during the handshake"),
        }
    }

    async fn authenticate(
        &self,
        mut tcp: TcpStream,
    ) -> Result<(Box<dyn Io>, Session, BoxFuture<'static, ()>, OwnedSemaphorePermit), HandshakeError> {
        configure_socket(&tcp).map_err(|_| HandshakeError::Disconnected)?;
        let (mut pipe, certificate): (Box<dyn Io>, _) = match &self.tls {
            None => (Box::new(tcp), None),
            Some(_) if !begins_with_tls(&tcp).await? => return Err(handshake::refuse_plaintext(&mut tcp).await),
            Some(tls) => {
                let stream = super::tls::accept(tls, tcp).await?;
                let certificate = Fingerprint::of_client(stream.get_ref().1);
                (Box::new(stream), certificate)
            }
        };
        let mut revoked = certificate.map_or_else(|| pending().boxed(), |it| self.handler.until_revoked(it));
        if (&mut revoked).now_or_never().is_some() {
            return Err(handshake::refuse_at_once(&mut pipe, Refusal::Revoked).await);
        }
        let Ok(permit) = self.peers.clone().try_acquire_owned() else {
            return Err(handshake::refuse_at_once(&mut pipe, Refusal::Full).await);
        };
        let session = handshake::listen(&mut pipe, &*self.handler, self.password.as_ref()).await?;
        Ok((pipe, session, revoked, permit))
    }

    fn register_handshake(&self) -> (u64, oneshot::Receiver<()>) {
        let (guard, evicted) = oneshot::channel();
        let mut handshakes = self.handshakes();
        while handshakes.pending.len() >= HANDSHAKES_MAX {
            handshakes.pending.pop_first();
        }
        let number = handshakes.next;
        handshakes.next += 1;
        handshakes.pending.insert(number, guard);
        (number, evicted)
    }

    fn handshakes(&self) -> MutexGuard<'_, Handshakes> {
        locked(&self.handshakes)
    }
}

async fn begins_with_tls(tcp: &TcpStream) -> Result<bool, HandshakeError> {
    let mut first = [0];
    match tcp.peek(&mut first).await {
        Ok(1..) => Ok(first[0] == handshake::TLS_RECORD),
        Ok(0) | Err(_) => Err(HandshakeError::Disconnected),
    }
}

/// For all addresses, binds one dual-stack socket if the host has IPv6, and an IPv4 socket otherwise.
async fn bind(address: &str) -> io::Result<TcpListener> {
    let candidates = tamada_net::address::resolve_listen(address).await?;
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the host name has no address");
    for candidate in candidates {
        match tamada_net::address::listen(candidate, BACKLOG).and_then(TcpListener::from_std) {
            Ok(socket) => return Ok(socket),
            Err(error) => last = error,
        }
    }
    Err(last)
}

fn describe(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => "address in use: another process listens there".to_owned(),
        io::ErrorKind::AddrNotAvailable => "this machine does not have that address".to_owned(),
        io::ErrorKind::PermissionDenied => "not permitted: use a port above 1023".to_owned(),
        _ => error.to_string(),
    }
}
