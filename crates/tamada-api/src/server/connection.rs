//! Serves one connection, and limits the number and idle time of all connections.
//!
//! A client may connect and send nothing, send very slowly, or stop reading. The first request therefore has a short
//! timeout, and a keep-alive connection a longer one. At the connection limit, the connection that has been idle
//! longest is closed to admit the new one.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use socket2::{SockRef, TcpKeepalive};
use tamada_model::Mono;
use tamada_net::Stream;
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::access::Peer;
use super::{AgentHandle, Server, tls};

/// Far more than load balancers and dashboards need, and well below the usual limit of 1024 open files, so that clients
/// cannot use up the agent's file descriptors.
const CONNECTIONS_MAX: usize = 500;

/// The time for a new client to send its first request line and headers.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The idle time of a keep-alive connection. It is longer than the usual scrape interval.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);

/// The size limit of the request line and headers.
const HEAD_MAX: usize = 16 * 1024;

/// Serves one client until it disconnects, times out or is evicted.
pub(super) async fn handle<D: AgentHandle>(
    server: Arc<Server<D>>,
    stream: TcpStream,
    peer: SocketAddr,
    permit: Permit,
) {
    if let Err(error) = set_socket_options(&stream) {
        debug!("{peer}: {error}");
    }
    // The HTTP buffers are allocated only after the client has sent something.
    let has_data = tokio::select! {
        readable = timeout(FIRST_REQUEST_TIMEOUT, stream.readable()) => matches!(readable, Ok(Ok(()))),
        () = permit.slot.evict.notified() => false,
    };
    if has_data {
        Box::pin(serve_until_evicted(server, stream, peer, &permit.slot)).await;
    }
}

async fn serve_until_evicted<D: AgentHandle>(
    server: Arc<Server<D>>,
    mut stream: TcpStream,
    peer: SocketAddr,
    slot: &Slot,
) {
    let first_request_timeout = async {
        sleep(FIRST_REQUEST_TIMEOUT).await;
        if slot.has_requested() {
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        () = serve(&server, &mut stream, peer, slot) => {}
        () = first_request_timeout => debug!("{peer}: no request within {} seconds", FIRST_REQUEST_TIMEOUT.as_secs()),
        () = slot.evict.notified() => debug!("{peer}: closed to make room"),
    }
}

/// The TLS handshake, if TLS is on, and then the requests.
async fn serve<D: AgentHandle>(server: &Server<D>, stream: &mut TcpStream, address: SocketAddr, slot: &Slot) {
    let mut tls_changes = server.tls.subscribe();
    let settings = tls_changes.borrow_and_update().clone();
    let Some(settings) = settings else {
        return serve_http(server, stream, Peer { address, has_certificate: false }, slot, tls_changes).await;
    };
    if let Some(mut encrypted) = server.tls.accept(&settings, stream, address).await {
        let peer = Peer { address, has_certificate: encrypted.peer_certificate().is_some() };
        serve_http(server, &mut encrypted, peer, slot, tls_changes).await;
    }
    tls::linger(stream).await;
}

/// A keep-alive connection must not outlive the TLS settings that admitted it. After they change, it is closed as soon
/// as its request has been served.
async fn serve_http<D: AgentHandle>(
    server: &Server<D>,
    stream: &mut dyn Stream,
    peer: Peer,
    slot: &Slot,
    mut tls_changes: watch::Receiver<tls::Settings>,
) {
    let requested = Notify::new();
    let service = service_fn(|request| {
        slot.begin();
        requested.notify_one();
        async move {
            let response = server.respond(peer, request).await;
            slot.end(server.agent.now().mono);
            Ok::<_, Infallible>(response)
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .max_buf_size(HEAD_MAX)
        .half_close(true)
        .title_case_headers(true)
        .auto_date_header(false)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = std::pin::pin!(connection);
    let outdated = async {
        let _ = tls_changes.changed().await;
        // A graceful shutdown would drop a connection whose first request has not arrived yet.
        requested.notified().await;
    };
    let end = tokio::select! {
        biased;
        end = &mut connection => end,
        () = outdated => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = end {
        debug!("{}: {error}", peer.address);
    }
}

/// Enables TCP keepalive to detect dead peers, and `TCP_NODELAY` so that small responses are sent at once.
fn set_socket_options(stream: &TcpStream) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    let probes = TcpKeepalive::new().with_time(Duration::from_secs(3)).with_interval(Duration::from_secs(2));
    socket.set_tcp_keepalive(&probes.with_retries(3))?;
    socket.set_tcp_user_timeout(Some(Duration::from_secs(10)))
}

/// All open connections.
#[derive(Default)]
pub(super) struct Connections {
    slots: Mutex<Slots>,
}

#[derive(Default)]
struct Slots {
    next: u64,
    taken: BTreeMap<u64, Arc<Slot>>,
}

impl Connections {
    /// A slot for a new client, or `None` if all connections are in the middle of a request.
    pub fn admit(self: &Arc<Self>, now: Mono) -> Option<Permit> {
        let mut slots = self.lock();
        if slots.taken.len() >= CONNECTIONS_MAX {
            let idle = slots.taken.iter().filter_map(|(id, slot)| Some((slot.idle_since()?, *id)));
            let (_, longest) = idle.min()?;
            if let Some(slot) = slots.taken.remove(&longest) {
                slot.evict.notify_one();
            }
        }
        let id = slots.next;
        slots.next += 1;
        let slot = Arc::new(Slot::new(now));
        slots.taken.insert(id, slot.clone());
        drop(slots);
        Some(Permit { id, slot, connections: self.clone() })
    }

    fn lock(&self) -> MutexGuard<'_, Slots> {
        // No statement leaves the map inconsistent, so poisoning can be ignored.
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Holds a connection's slot, and frees it when dropped.
pub(super) struct Permit {
    id: u64,
    slot: Arc<Slot>,
    connections: Arc<Connections>,
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.connections.lock().taken.remove(&self.id);
    }
}

/// The state of one connection that eviction needs.
struct Slot {
    /// Milliseconds since boot, or [`BUSY`].
    idle_since: AtomicU64,
    has_requested: AtomicBool,
    evict: Notify,
}

const BUSY: u64 = u64::MAX;

impl Slot {
    fn new(now: Mono) -> Self {
        Self { idle_since: AtomicU64::new(millis(now)), has_requested: AtomicBool::new(false), evict: Notify::new() }
    }

    fn begin(&self) {
        self.has_requested.store(true, Ordering::Relaxed);
        self.idle_since.store(BUSY, Ordering::Relaxed);
    }

    fn end(&self, now: Mono) {
        self.idle_since.store(millis(now), Ordering::Relaxed);
    }

    fn has_requested(&self) -> bool {
        self.has_requested.load(Ordering::Relaxed)
    }

    /// `None` while a request is being served.
    fn idle_since(&self) -> Option<u64> {
        Some(self.idle_since.load(Ordering::Relaxed)).filter(|since| *since != BUSY)
    }
}

fn millis(at: Mono) -> u64 {
    u64::try_from(at.since_boot().as_millis()).unwrap_or(BUSY - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Mono {
        Mono::new(Duration::from_millis(millis))
    }

    #[test]
    fn the_longest_idle_connection_is_evicted() {
        let connections = Arc::new(Connections::default());
        let mut permits: Vec<Permit> = (0..CONNECTIONS_MAX as u64).map(|i| connections.admit(at(i)).unwrap()).collect();
        permits[0].slot.begin();
        permits[1].slot.end(at(5000));
        permits.push(connections.admit(at(6000)).unwrap());
        let left = connections.lock().taken.keys().copied().collect::<Vec<_>>();
        assert_eq!(left.len(), CONNECTIONS_MAX);
        assert!(left.contains(&0) && left.contains(&1) && !left.contains(&2), "the third connection was idle longest");
        drop(permits);
        assert!(connections.lock().taken.is_empty());
    }

    #[test]
    fn busy_connections_are_never_evicted() {
        let connections = Arc::new(Connections::default());
        let permits: Vec<Permit> = (0..CONNECTIONS_MAX as u64).map(|i| connections.admit(at(i)).unwrap()).collect();
        permits.iter().for_each(|permit| permit.slot.begin());
        assert!(connections.admit(at(6000)).is_none());
    }
}
