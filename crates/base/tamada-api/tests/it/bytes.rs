//! The exact bytes of responses.

use std::time::Duration;

use tamada_model::ServerTokens;
use tamada_wire::{fixture, json, rest};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::harness::{TIMEOUT, config, start, start_with, summary};

const UNAVAILABLE: &str = "HTTP/1.0 503 Service Unavailable\r\n\r\n";

fn status_body(report: &tamada_model::Report) -> String {
    json::spaced(&rest::status_document(report, fixture::now()))
}

#[tokio::test]
async fn http_1_0_gets_headers_in_order_and_no_length() {
    let server = start(fixture::leader());
    let head = concat!(
        "HTTP/1.0 200 OK\r\n",
        "Server: Tamada/",
        env!("CARGO_PKG_VERSION"),
        "\r\nDate: Mon, 23 Nov 2026 09:10:10 GMT\r\nContent-Type: application/json\r\n\r\n",
    );
    let expected = format!("{head}{}", status_body(&fixture::leader()));
    assert_eq!(server.get("/primary").await, expected);
    assert_eq!(
        server.send("GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n").await,
        expected,
        "keep-alive is ignored"
    );
}

#[tokio::test]
async fn status_only_responses_have_no_headers() {
    let server = start(fixture::leader());
    for (request, expected) in [
        ("GET /liveness HTTP/1.0", "HTTP/1.0 200 OK\r\n\r\n"),
        ("GET /readiness HTTP/1.0", "HTTP/1.0 200 OK\r\n\r\n"),
        ("HEAD /primary HTTP/1.0", "HTTP/1.0 200 OK\r\n\r\n"),
        ("OPTIONS / HTTP/1.0", "HTTP/1.0 200 OK\r\n\r\n"),
        ("OPTIONS /replica HTTP/1.0", UNAVAILABLE),
        ("HEAD /liveness HTTP/1.0", UNAVAILABLE),
        ("HEAD /patroni HTTP/1.0", UNAVAILABLE),
        ("OPTIONS /metrics HTTP/1.0", UNAVAILABLE),
    ] {
        assert_eq!(server.send(format!("{request}\r\n\r\n")).await, expected, "{request}");
    }
}

#[tokio::test]
async fn http_1_1_gets_a_length_and_keep_alive() {
    let server = start(fixture::leader());
    let mut stream = TcpStream::connect(server.address).await.expect("a connection");
    let body = status_body(&fixture::leader());
    let full = format!("\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    for (request, end) in [
        ("GET /primary", full.as_str()),
        ("GET /liveness", "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"),
        ("HEAD /primary", "HTTP/1.1 200 OK\r\n\r\n"),
        ("OPTIONS /replica", "HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n"),
        ("GET /primary", full.as_str()),
    ] {
        stream
            .write_all(format!("{request} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes())
            .await
            .expect("the connection is open");
        let response = read_until(&mut stream, end).await;
        assert!(response.starts_with("HTTP/1.1 ") && response.ends_with(end), "{request}: {response}");
    }
}

async fn read_until(stream: &mut TcpStream, end: &str) -> String {
    let mut response = Vec::new();
    while !response.ends_with(end.as_bytes()) {
        let read = timeout(TIMEOUT, stream.read_buf(&mut response)).await;
        let read = read.unwrap_or_else(|_| panic!("no more after {}", String::from_utf8_lossy(&response)));
        assert_ne!(read.expect("the connection is open"), 0, "closed after {}", String::from_utf8_lossy(&response));
    }
    String::from_utf8_lossy(&response).into_owned()
}

#[tokio::test]
async fn server_tokens_and_extra_headers_are_applied() {
    let mut config = config();
    config.server_tokens = ServerTokens::Minimal;
    config.http_extra_headers = vec![("X-Frame-Options".into(), "DENY".into()), ("bad name".into(), "x".into())];
    let server = start_with(fixture::leader(), config.clone());
    let response = server.get("/metrics").await;
    let head = "HTTP/1.0 200 OK\r\nServer: Patroni/4.1.4\r\nDate: Mon, 23 Nov 2026 09:10:10 GMT\r\n\
                Content-Type: text/plain\r\nX-Frame-Options: DENY\r\n\r\n# HELP patroni_version ";
    assert!(response.starts_with(head), "{response}");
    assert_eq!(server.get("/liveness").await, "HTTP/1.0 200 OK\r\n\r\n");
    assert!(
        !server.send("POST /x HTTP/1.0\r\n\r\n").await.contains("X-Frame-Options"),
        "error pages get no extra headers"
    );
    config.server_tokens = ServerTokens::ProductOnly;
    server.config.send_replace(config.into());
    let applied = async { while !server.get("/patroni").await.contains("\r\nServer: Patroni\r\n") {} };
    timeout(TIMEOUT, applied).await.expect("the new configuration is applied");
}

#[tokio::test]
async fn unknown_paths_get_503_for_get_and_501_otherwise() {
    let server = start(fixture::leader());
    assert_eq!(summary(&server.get("/nonsense").await), format!("503 {}", status_body(&fixture::leader())));
    for method in ["POST", "PUT", "PATCH", "DELETE", "TRACE", "BREW"] {
        let response = server.send(format!("{method} /nonsense HTTP/1.1\r\nHost: x\r\n\r\n")).await;
        assert!(response.starts_with("HTTP/1.1 501 Not Implemented\r\n"), "{response}");
        assert!(response.contains("\r\nConnection: close\r\n"), "{response}");
        assert!(response.contains("Server does not support this operation"), "{response}");
    }
    for path in ["/sigterm", "/citus", "/mpp"] {
        assert_eq!(server.call("POST", path, "{}").await, "501 page");
    }
}

#[tokio::test]
async fn read_endpoints_are_served_from_the_report() {
    let server = start(fixture::leader());
    let cluster = server.get("/cluster").await;
    assert!(cluster.contains("\"name\": \"b\", \"role\": \"replica\", \"state\": \"streaming\""), "{cluster}");
    assert_eq!(summary(&server.get("/patroni").await), format!("200 {}", status_body(&fixture::leader())));
    assert_eq!(summary(&server.get("/patroni/anything").await), format!("200 {}", status_body(&fixture::leader())));
    assert_eq!(summary(&server.get("/history").await), "200 []");
    assert_eq!(summary(&server.get("/config").await), "502 page");
    assert_eq!(summary(&server.get("/failsafe").await), "502 page");
    let keys = [
        ("config", serde_json::json!({"ttl": 30})),
        ("failsafe", serde_json::json!({"a": "http://h/patroni"})),
        ("history", serde_json::json!([[1, 2, "x"]])),
    ];
    let cluster = Some(std::sync::Arc::new(fixture::cluster(&keys)));
    server.publish(tamada_model::Report { cluster, ..fixture::leader() });
    assert_eq!(summary(&server.get("/config").await), "200 {\"ttl\": 30}");
    assert_eq!(summary(&server.get("/failsafe").await), "200 {\"a\": \"http://h/patroni\"}");
    assert_eq!(summary(&server.get("/history").await), "200 [[1, 2, \"x\"]]");
}

#[tokio::test]
async fn responses_before_the_first_dcs_read() {
    let server = start(tamada_model::Report { cluster: None, cluster_seen_at: None, ..fixture::leader() });
    assert_eq!(summary(&server.get("/cluster").await), "503 page");
    assert_eq!(summary(&server.get("/history").await), "503 page");
    assert_eq!(summary(&server.get("/config").await), "502 page");
    assert_eq!(summary(&server.get("/failsafe").await), "200 {}");
    assert!(server.get("/patroni").await.contains("\"cluster_unlocked\": true"));
}

#[tokio::test]
async fn the_lease_expires_between_reports() {
    let server = start(fixture::leader());
    server.advance_clock(Duration::from_secs(19));
    assert!(server.get("/primary").await.starts_with("HTTP/1.0 200 "));
    server.advance_clock(Duration::from_secs(1));
    let response = server.get("/primary").await;
    assert!(response.starts_with("HTTP/1.0 503 "), "the lease has expired: {response}");
    assert!(response.contains("\"cluster_unlocked\": true"), "the DCS view is stale: {response}");
    assert_eq!(summary(&server.get("/cluster").await), "503 page");
}
