//! Clients that send nothing, or send too slowly.

use std::time::Duration;

use tamada_wire::fixture;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::harness::{TIMEOUT, read_to_end, start};

#[tokio::test]
async fn idle_clients_do_not_delay_health_checks() {
    let server = start(fixture::leader());
    let mut idle = Vec::new();
    for i in 0..200 {
        let mut stream = TcpStream::connect(server.address).await.expect("a connection");
        // Half of the clients send nothing, and half stop in the middle of a request.
        if i % 2 == 0 {
            stream.write_all(b"GET /primary HTTP/1.0\r\nHos").await.expect("the connection is open");
        }
        idle.push(stream);
    }
    for path in ["/primary", "/health", "/patroni"] {
        // Idle clients are closed after ten seconds; the response must come well before that.
        let response =
            timeout(Duration::from_secs(5), server.get(path)).await.expect("idle clients do not delay the response");
        assert!(response.starts_with("HTTP/1.0 200 "), "{path}: {response}");
    }
}

#[tokio::test]
async fn clients_that_withhold_their_body_do_not_keep_others_out() {
    let server = start(fixture::leader());
    let mut stalled = Vec::new();
    // As many as the server admits. It asks for the body when it has begun to wait for it.
    for _ in 0..500 {
        let mut stream = TcpStream::connect(server.address).await.expect("a connection");
        let head = b"PATCH /config HTTP/1.1\r\nContent-Length: 9\r\nExpect: 100-continue\r\n\r\n";
        stream.write_all(head).await.expect("the connection is open");
        stream.peek(&mut [0]).await.expect("the server asks for the body");
        stalled.push(stream);
    }
    assert!(server.get("/primary").await.starts_with("HTTP/1.0 200 "));
}

#[tokio::test]
async fn an_incomplete_first_request_times_out() {
    let server = start(fixture::leader());
    let until_closed = async |beginning: &'static str| {
        let mut stream = TcpStream::connect(server.address).await.expect("a connection");
        stream.write_all(beginning.as_bytes()).await.expect("the connection is open");
        let end = timeout(TIMEOUT, read_to_end(&mut stream)).await.expect("the server closes");
        assert_eq!(end.unwrap_or_default(), "", "{beginning:?}");
    };
    tokio::join!(until_closed(""), until_closed("GET /primary HTTP/1.1\r\nHost: "));
}

#[tokio::test]
async fn a_client_may_half_close_after_its_request() {
    let server = start(fixture::leader());
    let mut stream = TcpStream::connect(server.address).await.expect("a connection");
    stream.write_all(b"GET /liveness HTTP/1.0\r\n\r\n").await.expect("the connection is open");
    stream.shutdown().await.expect("the connection is open");
    let response = timeout(TIMEOUT, read_to_end(&mut stream)).await.expect("an end").expect("a response");
    assert_eq!(response, "HTTP/1.0 200 OK\r\n\r\n");
}

#[tokio::test]
async fn malformed_requests_and_oversized_headers_are_refused() {
    let server = start(fixture::leader());
    assert!(server.send("nonsense\r\n\r\n").await.starts_with("HTTP/1.1 400 "));
    let endless = format!("GET / HTTP/1.1\r\nX: {}", "y".repeat(20 * 1024));
    assert!(server.send(endless).await.starts_with("HTTP/1.1 431 "));
}
