//! Serves one connection, and limits its idle time.
//!
//! A client may connect and send nothing, send very slowly, or stop reading. The first request therefore has a short
//! timeout, and a keep-alive connection a longer one.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use socket2::{SockRef, TcpKeepalive};
use tamada_net::Stream;
use tamada_net::connections::{Activity, Permit};
use tamada_net::tls::Fingerprint;
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::access::Peer;
use super::{AgentHandle, Server, tls};

/// Far more than load balancers and dashboards need, and well below the usual limit of 1024 open files, so that clients
/// cannot use up the agent's file descriptors.
pub(super) const CONNECTIONS_MAX: usize = 500;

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
        () = permit.evicted() => false,
    };
    if has_data {
        Box::pin(serve_until_evicted(server, stream, peer, &permit)).await;
    }
}

async fn serve_until_evicted<D: AgentHandle>(
    server: Arc<Server<D>>,
    mut stream: TcpStream,
    peer: SocketAddr,
    permit: &Permit,
) {
    let first_request_timeout = async {
        sleep(FIRST_REQUEST_TIMEOUT).await;
        if permit.activity().requests() > 0 {
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        () = serve(&server, &mut stream, peer, permit.activity()) => {}
        () = first_request_timeout => debug!("{peer}: no request within {} seconds", FIRST_REQUEST_TIMEOUT.as_secs()),
        () = permit.evicted() => debug!("{peer}: closed to make room"),
    }
}

/// The TLS handshake, if TLS is on, and then the requests.
async fn serve<D: AgentHandle>(
    server: &Server<D>,
    stream: &mut TcpStream,
    address: SocketAddr,
    activity: &Arc<Activity>,
) {
    let mut tls_changes = server.tls.subscribe();
    let settings = tls_changes.borrow_and_update().clone();
    let Some(settings) = settings else {
        return serve_http(server, stream, Peer { address, certificate: None }, activity, tls_changes).await;
    };
    if let Some(mut encrypted) = server.tls.accept(&settings, stream, address).await {
        let peer =
            Peer { address, certificate: encrypted.peer_certificate().and_then(|der| Fingerprint::of_der(&der)) };
        serve_http(server, &mut encrypted, peer, activity, tls_changes).await;
    }
    tls::linger(stream).await;
}

/// A keep-alive connection must not outlive the TLS settings that admitted it. After they change, it is closed as soon
/// as its request has been served.
pub async fn serve_http<D: AgentHandle>(
    server: &Server<D>,
    stream: &mut dyn Stream,
    peer: Peer,
    activity: &Arc<Activity>,
    mut tls_changes: watch::Receiver<tls::Settings>,
) {
    let requested = Notify::new();
    let service = service_fn(|mut request: hyper::Request<_>| {
        let in_flight = activity.begin();
        // For the waits during which the connection may be evicted.
        request.extensions_mut().insert(activity.clone());
        requested.notify_one();
        async move {
            let response = server.respond(peer, request).await;
            drop(in_flight);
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
