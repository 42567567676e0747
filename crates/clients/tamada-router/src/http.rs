//! The router's own HTTP listener: `/metrics`, and health checks for whatever balances over several routers.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use tamada_api::metrics::Page;
use tamada_net::connections::{Connections, Permit};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::proxy::Port;
use crate::status::Monitor;

/// Beyond this, the oldest connection is closed. A response needs no waiting, so only slow clients are affected.
const MAX_CONNECTIONS: usize = 64;
/// For a whole connection, which serves one request.
const TIMEOUT: Duration = Duration::from_secs(5);
/// `accept` fails at once while the process has no file descriptor left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const HEAD_MAX: usize = 16 * 1024;

pub async fn serve(listener: TcpListener, monitor: Monitor, scope: Arc<str>) {
    let (mut clients, connections) = (JoinSet::new(), Connections::new(MAX_CONNECTIONS));
    loop {
        tokio::select! {
            Some(_) = clients.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    if let Some(permit) = connections.admit() {
                        clients.spawn(serve_one(stream, monitor.clone(), scope.clone(), permit));
                    }
                    // A request that has arrived is answered before a burst of further connections can evict it.
                    tokio::task::yield_now().await;
                }
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            },
        }
    }
}

async fn serve_one(stream: TcpStream, monitor: Monitor, scope: Arc<str>, permit: Permit) {
    let service = service_fn(move |request| {
        let (status, body) = respond(request.uri().path(), &monitor, &scope);
        let mut response = Response::new(body);
        *response.status_mut() = status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; version=0.0.4"));
        std::future::ready(Ok::<_, Infallible>(response))
    });
    let connection = http1::Builder::new()
        .keep_alive(false)
        .half_close(true)
        .max_buf_size(HEAD_MAX)
        .serve_connection(TokioIo::new(stream), service);
    // A client that is slow or sends no HTTP only loses its own response.
    tokio::select! {
        biased;
        _ = tokio::time::timeout(TIMEOUT, connection) => {}
        () = permit.evicted() => {}
    }
}

fn respond(path: &str, monitor: &Monitor, scope: &str) -> (StatusCode, String) {
    let is_listening = |port: Port| monitor.state.borrow().listening.contains(&port);
    let health = |port: Port| match monitor.backends(port) {
        _ if !is_listening(port) => {
            (StatusCode::SERVICE_UNAVAILABLE, format!("The router does not listen on a {} port.\n", port.key()))
        }
        names if !names.is_empty() => (StatusCode::OK, names.join(" ") + "\n"),
        _ => {
            let routes = monitor.routes.borrow();
            let why = if port == Port::ReadWrite { &routes.why_no_primary } else { &routes.why_no_replica };
            (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n"))
        }
    };
    match path {
        "/metrics" => {
            let mut page = Page::new(String::new(), &[("scope", scope)]);
            monitor.add_metrics(&mut page);
            (StatusCode::OK, page.into_text())
        }
        "/read-write" => health(Port::ReadWrite),
        "/read-only" => health(Port::ReadOnly),
        "/liveness" => (StatusCode::OK, String::new()),
        _ => (StatusCode::NOT_FOUND, "the paths are /metrics, /read-write, /read-only and /liveness\n".to_owned()),
    }
}
