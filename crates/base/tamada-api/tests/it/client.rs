//! The client, against real servers and misbehaving ones.

use std::time::Duration;

use hyper::Method;
use tamada_api::client::{Call, CallError, Client, Password, PeerRequests};
use tamada_api::routes;
use tamada_model::{
    BasicAuth, CtlConfig, FailsafeRequest, FailsafeResponse, Lsn, Member, MemberName, PeerResponse, Reply, Report,
    Request, Secret,
};
use tamada_testing::free_port;
use tamada_wire::fixture;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::harness::{TIMEOUT, start};

/// A server that responds to one client with these bytes. The task returns the request that it received.
async fn one_shot_server(bytes: &'static str) -> (String, tokio::task::JoinHandle<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}/patroni", listener.local_addr().expect("it is bound"));
    let pending = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.expect("a client");
        let mut request = Vec::new();
        while !request.windows(4).any(|end| end == b"\r\n\r\n") {
            stream.read_buf(&mut request).await.expect("a request");
        }
        stream.write_all(bytes.as_bytes()).await.expect("the connection is open");
        String::from_utf8_lossy(&request).into_owned()
    });
    (url, pending)
}

/// A port where the kernel accepts connections and nothing reads them.
fn unresponsive_server() -> (String, std::net::TcpListener) {
    let listener = std::net::TcpListener::bind(("127.0.0.1", free_port())).expect("a free port");
    (format!("http://{}/patroni", listener.local_addr().expect("it is bound")), listener)
}

fn with_password() -> Client {
    let client = Client::default();
    let authentication = Some(BasicAuth { username: "u".into(), password: Secret::new("p") });
    // Configuring a clone, as a reload does, must change this client too.
    client.clone().configure(&CtlConfig { authentication, ..CtlConfig::default() });
    client
}

#[tokio::test]
async fn a_read_has_the_password_only_if_the_api_may_be_private() {
    for (password, reads_are_public, is_sent) in
        [(Password::IfPrivate, false, true), (Password::IfPrivate, true, false), (Password::Always, true, true)]
    {
        let authentication = Some(BasicAuth { username: "u".into(), password: Secret::new("p") });
        let client = Client::new(&CtlConfig { authentication, reads_are_public, ..CtlConfig::default() });
        let (url, request) = one_shot_server("HTTP/1.0 200 OK\r\n\r\n").await;
        client.send(Call { method: Method::GET, url, body: None, password }, TIMEOUT).await.unwrap();
        assert_eq!(request.await.unwrap().contains("Basic dTpw"), is_sent, "{password:?} {reads_are_public}");
    }
}

#[tokio::test]
async fn http_1_0_responses_end_with_the_connection() {
    for (bytes, status, body) in [
        ("HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\nreload scheduled", 200, "reload scheduled"),
        ("HTTP/1.0 503 Service Unavailable\r\n\r\n", 503, ""),
        ("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}", 200, "{}"),
    ] {
        let (url, _pending) = one_shot_server(bytes).await;
        let received = Client::default().get(&url, TIMEOUT).await.expect("a response");
        assert_eq!((received.status, &*received.text()), (status, body));
    }
}

/// Answers each request with the number of its connection. It closes a connection, unannounced, at its third request.
async fn counting_server(head: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}/leader", listener.local_addr().expect("it is bound"));
    tokio::spawn(async move {
        for number in 1..=9 {
            let (mut stream, _) = listener.accept().await.expect("a client");
            tokio::spawn(async move {
                for _ in 0..2 {
                    let mut request = Vec::new();
                    while !request.ends_with(b"\r\n\r\n") {
                        stream.read_buf(&mut request).await.ok().filter(|read| *read > 0)?;
                    }
                    let response = format!("{head}\r\nContent-Length: 1\r\n\r\n{number}");
                    stream.write_all(response.as_bytes()).await.ok()?;
                }
                stream.read_u8().await.ok()
            });
        }
    });
    url
}

#[tokio::test]
async fn polls_share_a_connection_while_the_server_keeps_it() {
    for (head, connections) in
        [("HTTP/1.1 200 OK", "11223"), ("HTTP/1.1 200 OK\r\nConnection: close", "12345"), ("HTTP/1.0 200 OK", "12345")]
    {
        let (url, client) = (counting_server(head).await, Client::default());
        let mut used = String::new();
        for _ in 0..5 {
            used += &client.poll(&url, TIMEOUT).await.expect("a response").text();
        }
        assert_eq!(used, connections, "{head}");
    }
}

#[tokio::test]
async fn polls_connect_again_after_a_change_of_the_tls_settings_and_other_requests_always() {
    let (url, client) = (counting_server("HTTP/1.1 200 OK").await, Client::default());
    assert_eq!(client.poll(&url, TIMEOUT).await.expect("a response").text(), "1");
    assert_eq!(client.get(&url, TIMEOUT).await.expect("a response").text(), "2");
    client.configure(&CtlConfig { insecure: true, ..CtlConfig::default() });
    assert_eq!(client.poll(&url, TIMEOUT).await.expect("a response").text(), "3");
}

#[tokio::test]
async fn credentials_are_sent_only_with_writes() {
    let (url, pending) = one_shot_server("HTTP/1.0 200 OK\r\n\r\n").await;
    with_password().get(&url, TIMEOUT).await.expect("a response");
    assert!(!pending.await.expect("a request").to_lowercase().contains("authorization"));
    let (url, pending) = one_shot_server("HTTP/1.0 200 OK\r\n\r\n").await;
    let call = Call { method: Method::POST, url, body: Some("{}".into()), password: Password::Always };
    with_password().send(call, TIMEOUT).await.expect("a response");
    let request = pending.await.expect("a request").to_lowercase();
    assert!(request.starts_with("post /patroni http/1.1\r\n"), "{request}");
    assert!(request.contains("\r\nauthorization: basic dtpw\r\n"), "{request}");
    assert!(request.contains("\r\ncontent-length: 2\r\n"), "{request}");
    assert!(request.contains("\r\ncontent-type: application/json\r\n"), "{request}");
}

#[tokio::test]
async fn errors_distinguish_not_sent_from_no_response() {
    let short_timeout = Duration::from_secs(2);
    let (url, listener) = unresponsive_server();
    assert!(matches!(Client::default().get(&url, short_timeout).await, Err(CallError::Unanswered(_))));
    drop(listener);
    assert!(matches!(Client::default().get(&url, TIMEOUT).await, Err(CallError::Unreachable(_))));
    assert!(matches!(Client::default().get("ftp://h/", TIMEOUT).await, Err(CallError::Impossible(_))));
    let (url, _pending) = one_shot_server("").await;
    assert!(matches!(Client::default().get(&url, TIMEOUT).await, Err(CallError::Unanswered(_))));
}

#[tokio::test]
async fn client_and_server_interoperate() {
    let mut server = start(fixture::leader());
    let url = format!("http://{}/config", server.address);
    let call = Call { method: Method::PATCH, url, body: Some("{\"ttl\": 20}".into()), password: Password::Always };
    let pending = tokio::spawn(async move { Client::default().send(call, TIMEOUT).await });
    server.reply_to_next(Reply::text(200, "done")).await;
    let received = pending.await.expect("no panic").expect("a response");
    assert_eq!((received.status, &*received.text()), (200, "done"));
}

#[tokio::test]
async fn a_request_for_another_member_is_refused() {
    let mut server = start(fixture::leader());
    for route in [routes::Status::ROUTE, routes::Reinitialize::ROUTE, routes::Failsafe::ROUTE, routes::Pitr::ROUTE] {
        for header in ["Tamada-Member: b\r\n", "Tamada-Member: a\r\nTamada-Scope: other\r\n"] {
            let response = server.call_with(route.method.as_str(), route.path, header, "").await;
            assert!(response.starts_with("421 "), "{route:?}: {response}");
        }
    }
    assert!(server.requests.try_recv().is_err());
}

#[tokio::test]
async fn a_member_whose_address_leads_to_another_is_unreachable() {
    let mut server = start(Report { name: "ä".into(), ..fixture::leader() });
    let key = Member { api_url: Some(format!("http://{}/patroni", server.address)), ..Member::default() };
    let reload = async |scope: &str, name: &str| {
        Client::default().in_scope(scope).call_member(&name.into(), &key, &routes::Reload::request()).await
    };
    for (scope, name) in [("main", "b"), ("other", "ä")] {
        let Err(CallError::Unreachable(why)) = reload(scope, name).await else { panic!("{name} of {scope}") };
        let expected = format!("is answered by member ä of cluster main (see restapi.connect_address on {name})");
        assert!(why.text.ends_with(&expected), "{why}");
    }
    let (response, _) = tokio::join!(reload("/main", "ä"), server.reply_to_next(Reply::text(202, "reload scheduled")));
    assert_eq!(response.expect("a response").status, 202);
}

#[tokio::test]
async fn the_status_of_patroni_counts_only_for_the_member_that_it_names() {
    const NAMED: &str = "HTTP/1.0 200 OK\r\n\r\n{\"patroni\": {\"name\": \"a\", \"scope\": \"main\"}}";
    const NAMELESS: &str = "HTTP/1.0 200 OK\r\n\r\n{\"patroni\": {\"scope\": \"main\"}}";
    for (bytes, name, counts) in [(NAMED, "a", true), (NAMED, "b", false), (NAMELESS, "b", true)] {
        let (url, _pending) = one_shot_server(bytes).await;
        let response = Client::default().in_scope("main").poll_peer(&name.into(), &url, TIMEOUT).await;
        assert_eq!(!matches!(response, PeerResponse::Unreachable { .. }), counts, "{name}: {bytes}");
    }
}

#[tokio::test]
async fn peer_responses_are_delivered_as_they_arrive() {
    let peer = start(fixture::standby());
    let (unresponsive_url, _listener) = unresponsive_server();
    let urls: [(MemberName, String); 3] = [
        ("silent".into(), unresponsive_url),
        ("b".into(), format!("http://{}/patroni", peer.address)),
        ("refusing".into(), "http://127.0.0.1:1/patroni".into()),
    ];
    let mut pending = Client::default().poll_peers(&urls, Duration::from_secs(5));
    let mut received = Vec::new();
    while received.len() < 2 {
        received.push(next(&mut pending).await.expect("two results"));
    }
    received.sort();
    assert_eq!(received, [("b".into(), true), ("refusing".into(), false)], "the unresponsive peer is not waited for");
    assert_eq!(next(&mut pending).await, Some(("silent".into(), false)));
    assert_eq!(next(&mut pending).await, None);
}

#[tokio::test]
async fn failsafe_requests_go_to_all_members() {
    let mut peer = start(Report { failsafe_mode: true, ..fixture::standby() });
    let url = format!("http://{}/patroni", peer.address);
    let members = [("b".into(), url), ("c".into(), "http://127.0.0.1:1/patroni".into())].into_iter().collect();
    let claim = FailsafeRequest {
        name: "a".into(),
        conn_url: String::new(),
        api_url: String::new(),
        slots: None,
        ttl: Some(Duration::from_secs(30)),
    };
    let pending = tokio::spawn({
        let claim = claim.clone();
        async move { Client::default().send_failsafe(&claim, &members, TIMEOUT).await }
    });
    assert_eq!(peer.reply_to_next(Reply::accepted(Some(Lsn::new(5)))).await, Request::Failsafe(claim));
    let answers = pending.await.expect("no panic");
    assert_eq!(answers[&"b".into()], FailsafeResponse::Accepted { position: Some(Lsn::new(5)) });
    assert!(matches!(answers[&"c".into()], FailsafeResponse::Refused { .. }));
}

/// The next member, and whether it responded as a standby.
async fn next(pending: &mut PeerRequests) -> Option<(MemberName, bool)> {
    let (name, answer) = pending.next().await?;
    let answered = match answer {
        PeerResponse::Answered(peer) => peer.in_recovery,
        PeerResponse::Unreachable { error: because } => {
            assert!(!because.is_empty());
            false
        }
        PeerResponse::Starting | PeerResponse::WithoutWal { .. } => false,
    };
    Some((name, answered))
}
