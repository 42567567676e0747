//! Serves one client connection, over HTTP/1.1 or HTTP/2.
//!
//! Every connection costs a socket and a task, so unused ones are closed: the first request must arrive soon, and later
//! ones within the idle timeout. A request in flight, such as a watch, keeps the connection open for as long as the
//! client answers HTTP/2 pings.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tamada_net::connections::{Activity, InFlight, Permit};
use tamada_net::tls::with_rustls::Acceptor;
use tamada_net::tls::{Fingerprint, Reloading};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tonic::body::Body;
use tracing::debug;

use crate::server::Server;
use crate::{grpc, http1};

/// Applies to the TLS handshake and to the first request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// etcd clients reconnect when an idle connection is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// Time to finish a request that arrives just as an idle connection is closed.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);

const PING_INTERVAL: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(20);

/// Concurrent calls and streams per connection.
const STREAMS_MAX: u32 = 100;
/// The flow-control window is only advertised; it is not allocated.
const WINDOW_BYTES: u32 = 256 * 1024;
const SEND_BUFFER_BYTES: usize = 64 * 1024;
const HEAD_BYTES_MAX: u32 = 16 * 1024;

/// Serves the connection until the client closes it, is idle for too long, or has to make room.
pub async fn serve(
    stream: TcpStream,
    peer: SocketAddr,
    tls: Option<Reloading<Acceptor>>,
    server: Arc<Server>,
    permit: Permit,
) {
    tokio::select! {
        () = serve_client(stream, peer, tls, server, permit.activity()) => {}
        () = permit.evicted() => debug!("{peer}: closed to make room"),
    }
}

async fn serve_client(
    stream: TcpStream,
    peer: SocketAddr,
    tls: Option<Reloading<Acceptor>>,
    server: Arc<Server>,
    activity: &Arc<Activity>,
) {
    // This fails only on a closed socket, which the next read detects.
    drop(stream.set_nodelay(true));
    // Allocate buffers only after the client has sent something.
    if !matches!(timeout(FIRST_REQUEST_TIMEOUT, stream.readable()).await, Ok(Ok(()))) {
        return;
    }
    let Some(tls) = tls else { return Box::pin(serve_http(stream, peer, server, activity)).await };
    // This cannot fail: the certificates were loaded at startup, and stay in use if a reload fails.
    let Ok(Acceptor(acceptor)) = tls.get().await else { return };
    match timeout(FIRST_REQUEST_TIMEOUT, acceptor.accept(stream)).await {
        Ok(Ok(stream)) => match Fingerprint::of_client(stream.get_ref().1) {
            None => Box::pin(serve_http(stream, peer, server, activity)).await,
            Some(certificate) => tokio::select! {
                biased;
                () = server.store.until_revoked(certificate) => debug!("{peer}: its certificate is revoked"),
                () = Box::pin(serve_http(stream, peer, server.clone(), activity)) => {}
            },
        },
        Ok(Err(error)) => debug!("{peer}: TLS: {error}"),
        Err(_) => debug!("{peer}: TLS handshake timed out"),
    }
}

async fn serve_http(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    peer: SocketAddr,
    server: Arc<Server>,
    activity: &Arc<Activity>,
) {
    let service = service_fn(|mut request: Request<Incoming>| {
        request.extensions_mut().insert(activity.clone());
        let (server, in_flight) = (server.clone(), activity.begin());
        async move {
            let response = route(server, request.map(Body::new)).await;
            Ok::<_, Infallible>(response.map(|body| attach(in_flight, body)))
        }
    });
    let builder = settings();
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    tokio::select! {
        end = &mut connection => {
            if let Err(error) = end { debug!("{peer}: {error}") }
            return;
        }
        () = idle(activity) => debug!("{peer}: closing idle connection"),
    }
    connection.as_mut().graceful_shutdown();
    drop(timeout(SHUTDOWN_GRACE, connection).await);
}

fn settings() -> auto::Builder<TokioExecutor> {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(FIRST_REQUEST_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX as usize);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEAD_BYTES_MAX)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .max_send_buf_size(SEND_BUFFER_BYTES);
    builder
}

pub async fn route(server: Arc<Server>, request: Request<Body>) -> Response<Body> {
    let is_grpc = |kind: &HeaderValue| kind.as_bytes().starts_with(b"application/grpc");
    if request.headers().get(CONTENT_TYPE).is_some_and(is_grpc) {
        grpc::handle(server, request).await
    } else {
        http1::handle(server, request).await
    }
}

/// Returns when the connection has been idle for too long.
async fn idle(activity: &Activity) {
    let (mut seen, mut wait) = (0, FIRST_REQUEST_TIMEOUT);
    loop {
        sleep(wait).await;
        let requests = activity.requests();
        if requests == seen && !activity.is_busy() {
            return;
        }
        (seen, wait) = (requests, IDLE_TIMEOUT);
    }
}

/// Counts a request as in flight until its response body is finished.
fn attach(in_flight: InFlight, body: Body) -> Body {
    Body::new(body.map_frame(move |frame| {
        // The closure owns `in_flight`, which therefore lives as long as the body.
        let _owned = &in_flight;
        frame
    }))
}
