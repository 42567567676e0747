//! Tests with peers that are down, frozen, partitioned or restarted.

use std::time::Duration;

use tamada_raft::transport::{CallError, Detail};
use tamada_testing::free_port;
use tokio::net::TcpListener;

use super::node::{COUNT, ECHO, Node, TIMEOUT, WAIT, hello, number, open, peer, wait_for};
use super::proxy::Proxy;

/// Longer than the time in which an unresponsive peer is detected.
const LONGER_THAN_KEEPALIVE: Duration = Duration::from_secs(2);

#[tokio::test]
async fn connection_refused_is_not_sent() {
    let address = format!("127.0.0.1:{}", free_port());
    let peer = peer(&address, &open());
    for _ in 0..3 {
        let reason = peer.call(ECHO, hello(), TIMEOUT).await.unwrap_err();
        assert!(matches!(&reason, CallError::NotSent(reason) if reason.starts_with(&address)), "{reason}");
    }
    // Once the peer is up, the next call reaches it.
    let node = Node::start_at(&address, "a:1", &open()).await;
    assert_eq!(peer.call(ECHO, hello(), TIMEOUT).await, Ok(hello()));
    drop(node);
}

#[tokio::test]
async fn stalled_handshake_is_not_sent() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peer = peer(silent.local_addr().unwrap(), &open());
    let reason = peer.call(ECHO, hello(), Duration::from_millis(100)).await.unwrap_err();
    assert!(matches!(&reason, CallError::NotSent(reason) if reason.ends_with("no connection in time")), "{reason}");
    let reason = peer.call(ECHO, hello(), TIMEOUT).await.unwrap_err();
    assert!(matches!(&reason, CallError::NotSent(reason) if reason.ends_with("no answer in time")), "{reason}");
}

#[tokio::test]
async fn a_peer_that_was_restarted_is_found_again() {
    let address = format!("127.0.0.1:{}", free_port());
    let first = Node::start_at(&address, "first:1", &open()).await;
    let peer = peer(&address, &open());
    assert_eq!(peer.call(ECHO, hello(), TIMEOUT).await, Ok(hello()));
    let waiting = tokio::spawn({
        let peer = peer.clone();
        async move { peer.call(WAIT, hello(), TIMEOUT).await }
    });
    wait_for(&first.events.waits, 1).await;
    first.stop().await;
    let reason = waiting.await.unwrap().unwrap_err();
    assert!(matches!(&reason, CallError::Lost(_)), "{reason}");

    let _second = Node::start_at(&address, "second:1", &open()).await;
    assert_eq!(peer.call(ECHO, hello(), TIMEOUT).await, Ok(hello()));
    assert_eq!(peer.peer_identity().unwrap().address, "second:1");
}

#[tokio::test]
async fn a_downgrade_is_dated_by_its_first_handshake() {
    let address = format!("127.0.0.1:{}", free_port());
    let (peer, mut seen) = (peer(&address, &open()), Vec::new());
    for name in ["earlier:1", super::node::WITH_EXTENSIONS, "earlier:1", "earlier:1"] {
        let node = Node::start_at(&address, name, &open()).await;
        tamada_testing::wait_until_async(TIMEOUT, "a handshake", async || peer.call(ECHO, hello(), TIMEOUT).await.ok())
            .await;
        seen.push(peer.downgraded_at());
        peer.disconnect();
        node.stop().await;
    }
    assert!(matches!(seen[..], [None, None, Some(first), Some(later)] if first == later), "{seen:?}");
}

#[tokio::test]
async fn black_hole_is_detected() {
    let node = Node::start(&open()).await;
    let proxy = Proxy::to(node.address).await;
    let peer = peer(proxy.address, &open());
    assert_eq!(peer.call(ECHO, hello(), TIMEOUT).await, Ok(hello()));
    let mut stream = peer.open_stream(COUNT, number(1000), TIMEOUT).await.unwrap();
    proxy.hold();
    // The keepalive fails the call long before its timeout.
    let reason = peer.call(ECHO, hello(), TIMEOUT).await.unwrap_err();
    assert_eq!(reason, CallError::Lost(Detail::at(proxy.address, "the peer did not answer a ping in time")));
    while let Ok(item) = stream.next().await {
        assert!(item.is_some(), "a lost stream must not end normally");
    }
    // Calls fail while the proxy holds, and succeed again afterwards.
    let reason = peer.call(ECHO, hello(), Duration::from_millis(200)).await.unwrap_err();
    assert!(matches!(&reason, CallError::NotSent(_)), "{reason}");
    proxy.release();
    let answered = async { while peer.call(ECHO, hello(), TIMEOUT).await.is_err() {} };
    tokio::time::timeout(TIMEOUT, answered).await.expect("it is reached again");
}

#[tokio::test]
async fn black_hole_ends_an_idle_stream() {
    let node = Node::start(&open()).await;
    let proxy = Proxy::to(node.address).await;
    let mut stream = peer(proxy.address, &open()).open_stream(COUNT, number(u32::MAX), TIMEOUT).await.unwrap();
    proxy.hold();
    let lost = async { while stream.next().await.is_ok() {} };
    tokio::time::timeout(TIMEOUT, lost).await.expect("the stream fails");
}

#[tokio::test]
async fn slow_handler_does_not_end_the_connection() {
    let node = Node::start(&open()).await;
    let proxy = Proxy::to(node.address).await;
    let peer = peer(proxy.address, &open());
    let mut waiting = Box::pin(peer.call(WAIT, hello(), TIMEOUT));
    assert!(tokio::time::timeout(LONGER_THAN_KEEPALIVE, &mut waiting).await.is_err());
    node.events.gate.add_permits(1);
    assert_eq!(waiting.await, Ok(hello()));
    assert_eq!(proxy.connections(), 1);
}

#[tokio::test]
async fn idle_connection_stays_open() {
    let node = Node::start(&open()).await;
    let proxy = Proxy::to(node.address).await;
    let peer = peer(proxy.address, &open());
    assert_eq!(peer.call(ECHO, hello(), TIMEOUT).await, Ok(hello()));
    // The call and its reply, then two pings with their pongs.
    proxy.wait_until_seen(|seen| seen.len() >= 6).await;
    assert_eq!(peer.call(ECHO, hello(), TIMEOUT).await, Ok(hello()));
    assert_eq!(proxy.connections(), 1);
}
