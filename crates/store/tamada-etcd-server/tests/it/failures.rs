//! Tests of a lost quorum, idle clients, oversized requests and the plain HTTP routes.

use std::time::Duration;

use tamada_etcd_proto::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::{Code, Status, Streaming};

use crate::caller::GrpcClient;
use crate::store::{EndpointAuth, Store, TIMEOUT};

fn get_request() -> RangeRequest {
    RangeRequest { key: b"a".to_vec(), ..RangeRequest::default() }
}

fn put(value: Vec<u8>) -> PutRequest {
    PutRequest { key: b"a".to_vec(), value, ..PutRequest::default() }
}

async fn watch(caller: &GrpcClient) -> Streaming<WatchResponse> {
    let create = WatchCreateRequest { key: b"a".to_vec(), ..WatchCreateRequest::default() };
    let order = WatchRequest { request: Some(WatchRequestKind::Create(create)) };
    let requests = futures_util::StreamExt::chain(
        futures_util::stream::iter([order]),
        futures_util::stream::pending::<WatchRequest>(),
    );
    let mut answers = caller.open_stream(WATCH_PATH, requests).await.expect("a stream");
    answers.message().await.expect("it is created").expect("it is created");
    answers
}

/// Reads the stream until it fails, and returns the error.
async fn end(answers: &mut Streaming<WatchResponse>) -> Status {
    let ended = async {
        loop {
            if let Err(status) = answers.message().await {
                return status;
            }
        }
    };
    timeout(TIMEOUT, ended).await.expect("it ends")
}

#[tokio::test]
async fn voter_without_quorum_returns_unavailable() {
    let mut store = Store::new(3, EndpointAuth::default()).await;
    let plain = store.client(0).await;
    let requires_leader = store.client(0).await.with("hasleader", "true");
    plain.send(put(b"1".to_vec())).await.expect("it is written");
    let mut stream = watch(&requires_leader).await;
    store.stop(1);
    store.stop(2);
    let status = end(&mut stream).await;
    assert_eq!((status.code(), status.message()), (Code::Unavailable, "etcdserver: no leader"));
    let status = requires_leader.send(get_request()).await.expect_err("there is no quorum");
    assert_eq!((status.code(), status.message()), (Code::Unavailable, "etcdserver: no leader"));
    for serializable in [false, true] {
        let get_request = RangeRequest { serializable, ..get_request() };
        let status =
            timeout(TIMEOUT, plain.send(get_request)).await.expect("an answer").expect_err("there is no quorum");
        assert_eq!(status.code(), Code::Unavailable, "{status}");
    }
    let status = timeout(TIMEOUT, plain.send(put(b"2".to_vec()))).await.expect("an answer").expect_err("it cannot");
    assert_eq!(status.code(), Code::Unavailable, "{status}");
    let health = timeout(TIMEOUT, get(&store, "/health")).await.expect("an answer");
    assert!(health.starts_with("HTTP/1.1 503") && health.contains("\"health\":\"false\""), "{health}");
}

#[tokio::test]
async fn endpoint_without_local_voter_forwards_requests() {
    let store = Store::new(3, EndpointAuth::default()).await;
    let (_endpoint, port) = store.remote_endpoint().await;
    let caller = GrpcClient::to(port).await.with("hasleader", "true");
    let mut stream = watch(&caller).await;
    caller.send(put(b"1".to_vec())).await.expect("it is written");
    let event = timeout(TIMEOUT, stream.message()).await.expect("in time").expect("it goes on").expect("it goes on");
    assert_eq!(event.events.len(), 1);
    let found = caller.send(get_request()).await.expect("it is read");
    assert_eq!(found.kvs[0].value, b"1");
    let header = found.header.expect("there is one");
    assert_eq!((header.revision, header.cluster_id, header.raft_term), (2, 0, 0), "0 means not reported");
    let members = caller.send(MemberListRequest {}).await.expect("the member list").members;
    assert!(members.len() == 3 && members.iter().all(|member| member.client_urls.is_empty()), "{members:?}");
}

#[tokio::test]
async fn watches_end_with_their_endpoint() {
    let mut store = Store::new(1, EndpointAuth::default()).await;
    let caller = store.client(0).await;
    let mut stream = watch(&caller).await;
    store.stop(0);
    end(&mut stream).await;
}

#[tokio::test]
async fn oversized_request_is_rejected() {
    let store = Store::single_voter().await;
    let caller = store.client(0).await;
    caller.send(put(vec![b'x'; 1_500_000])).await.expect("it is written");
    let status = caller.send(put(vec![b'x'; 1_600_000])).await.expect_err("too large");
    assert_eq!((status.code(), status.message()), (Code::InvalidArgument, "etcdserver: request is too large"));
    caller.send(put(vec![b'x'; 3_000_000])).await.expect_err("much too large");
    caller.send(put(b"small".to_vec())).await.expect("it is written");
}

/// Returns the raw response to an HTTP GET.
async fn get(store: &Store, path: &str) -> String {
    http1_request(store, &format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")).await
}

async fn http1_request(store: &Store, request: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", store.port(0))).await.expect("it listens");
    stream.write_all(request.as_bytes()).await.expect("it reads");
    let mut answer = String::new();
    timeout(TIMEOUT, stream.read_to_string(&mut answer)).await.expect("it answers in time").expect("text");
    answer
}

#[tokio::test]
async fn http1_serves_version_health_and_v2_key() {
    let store = Store::single_voter().await;
    let key = b"/service/demo/leader".to_vec();
    let put = PutRequest { key, value: b"a".to_vec(), ..PutRequest::default() };
    store.client(0).await.send(put).await.expect("it is written");
    assert!(get(&store, "/version").await.ends_with("{\"etcdserver\":\"3.5.0\",\"etcdcluster\":\"3.5.0\"}\n"));
    assert!(get(&store, "/health").await.ends_with("{\"health\":\"true\",\"reason\":\"\"}\n"));
    let found = get(&store, "/v2/keys/service/demo/leader?quorum=true&recursive=false&sorted=false").await;
    assert!(found.starts_with("HTTP/1.1 200") && found.contains("x-etcd-index: 2"), "{found}");
    let node =
        r#"{"action":"get","node":{"key":"/service/demo/leader","value":"a","modifiedIndex":2,"createdIndex":2}}"#;
    assert!(found.ends_with(&format!("{node}\n")), "{found}");
    let missing = get(&store, "/v2/keys/service/none/leader").await;
    assert!(missing.starts_with("HTTP/1.1 404") && missing.contains("\"errorCode\":100"), "{missing}");
    for other in ["/metrics", "/v2/members", "/"] {
        let answer = get(&store, other).await;
        assert!(answer.starts_with("HTTP/1.1 404") && answer.contains("gRPC"), "{answer}");
    }
}

#[tokio::test]
async fn v2_key_requires_the_password() {
    let store = Store::new(1, EndpointAuth { password: Some("secret".into()), tls: None }).await;
    let ask = async |password: &str| {
        let head = "GET /v2/keys/a HTTP/1.1\r\nHost: x\r\nConnection: close\r\n";
        http1_request(&store, &format!("{head}{password}\r\n")).await
    };
    assert!(ask("").await.starts_with("HTTP/1.1 401"));
    // user:guess, user:secret
    assert!(ask("Authorization: Basic dXNlcjpndWVzcw==\r\n").await.starts_with("HTTP/1.1 401"));
    assert!(ask("Authorization: Basic dXNlcjpzZWNyZXQ=\r\n").await.starts_with("HTTP/1.1 404"));
}

#[tokio::test]
async fn idle_connections_are_limited_and_closed() {
    let store = Store::single_voter().await;
    let watcher = store.client(0).await;
    let mut events = watch(&watcher).await;
    let mut idle = Vec::new();
    for _ in 0..250 {
        idle.push(TcpStream::connect(("127.0.0.1", store.port(0))).await.expect("it listens"));
    }
    store.client(0).await.send(put(b"1".to_vec())).await.expect("silent connections keep no client out");
    events.message().await.expect("a watch is not closed to make room").expect("an event");
    let evicted = timeout(Duration::from_secs(5), idle[0].read(&mut [0])).await;
    assert!(matches!(evicted, Ok(Ok(0) | Err(_))), "the connection limit is reached");
    for stream in &mut idle {
        let closed = timeout(TIMEOUT, stream.read(&mut [0])).await.expect("it is closed in time");
        assert!(matches!(closed, Ok(0) | Err(_)));
    }
    store.client(0).await.send(get_request()).await.expect("connections are accepted again");
}

#[tokio::test]
async fn calls_without_a_body_keep_no_client_out() {
    let store = Store::single_voter().await;
    let mut stalled = tokio::task::JoinSet::new();
    for _ in 0..250 {
        let caller = store.client(0).await;
        let silent = caller.clone();
        let mut call = Box::pin(async move {
            let body = futures_util::stream::pending::<PutRequest>();
            drop(silent.open_stream::<_, PutResponse>(PutRequest::PATH, body).await);
        });
        // The first poll sends the head, so the response to the next call shows that it has arrived.
        assert!(futures_util::FutureExt::now_or_never(&mut call).is_none());
        stalled.spawn(call);
        caller.send(get_request()).await.expect("it is served beside the stalled calls");
    }
    store.client(0).await.send(put(b"1".to_vec())).await.expect("a connection makes room");
    // Without a place of its own, a call would have waited for the first ones to time out.
    assert!(std::iter::from_fn(|| stalled.try_join_next()).count() <= 1);
}
