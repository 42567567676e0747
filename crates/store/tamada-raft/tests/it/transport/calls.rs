//! Tests of calls and streams on a healthy connection.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tamada_raft::transport::{BODY_MAX_BYTES, CallError, Detail, Role};

use super::node::{
    COUNT, ECHO, Node, PANIC, REFUSE, TIMEOUT, WAIT, hello, identity, number, open, password, peer, wait_for,
};
use super::proxy::{Direction, Proxy};

#[tokio::test]
async fn call_succeeds_and_identifies_the_peer() {
    for security in [open(), password("secret"), password("")] {
        let node = Node::start(&security).await;
        let peer = node.peer(&security);
        assert_eq!(peer.peer_identity(), None);
        assert_eq!(peer.call(ECHO, hello(), TIMEOUT).await, Ok(hello()));
        assert_eq!(peer.call(REFUSE, Bytes::new(), TIMEOUT).await, Err(CallError::Refused("no".to_owned().into())));
        assert_eq!(peer.peer_identity(), Some(identity(Role::Voter, "a:1")));
    }
}

#[tokio::test]
async fn names_are_looked_up() {
    let node = Node::start_at("localhost:0", "a:1", &open()).await;
    let by_name = peer(format!("localhost:{}", node.address.port()), &open());
    assert_eq!(by_name.call(ECHO, hello(), TIMEOUT).await, Ok(hello()));
    let nobody = peer("nobody.invalid:1", &open()).call(ECHO, hello(), TIMEOUT).await.unwrap_err();
    assert!(matches!(&nobody, CallError::NotSent(reason) if reason.starts_with("nobody.invalid:1: ")), "{nobody}");
}

#[tokio::test]
async fn calls_beyond_the_limit_wait_and_succeed() {
    let node = Node::start(&open()).await;
    let peer = node.peer(&open());
    let answers = (0..2000).map(|n| {
        let peer = peer.clone();
        async move { peer.call(WAIT, number(n), TIMEOUT).await }
    });
    node.events.gate.add_permits(2000);
    for (n, answer) in (0..).zip(join_all(answers).await) {
        assert_eq!(answer, Ok(number(n)));
    }
}

#[tokio::test]
async fn dropped_call_is_cancelled_at_the_listener() {
    let node = Node::start(&open()).await;
    let peer = node.peer(&open());
    let asked = tokio::spawn({
        let peer = peer.clone();
        async move { peer.call(WAIT, hello(), TIMEOUT).await }
    });
    wait_for(&node.events.waits, 1).await;
    asked.abort();
    wait_for(&node.events.left, 1).await;
    assert_eq!(peer.call(ECHO, hello(), TIMEOUT).await, Ok(hello()));
}

#[tokio::test]
async fn late_reply_is_reported_as_lost() {
    let node = Node::start(&open()).await;
    let peer = node.peer(&open());
    peer.call(ECHO, hello(), TIMEOUT).await.unwrap();
    let late = peer.call(WAIT, hello(), Duration::from_secs(1)).await;
    assert_eq!(late, Err(CallError::Lost(Detail::at(node.address, "no answer in time"))));
    assert_eq!(peer.call(ECHO, hello(), TIMEOUT).await, Ok(hello()));
}

#[tokio::test]
async fn handler_panic_becomes_a_refusal() {
    let node = Node::start(&open()).await;
    let peer = node.peer(&open());
    let failed = peer.call(PANIC, hello(), TIMEOUT).await;
    assert_eq!(failed, Err(CallError::Refused("the peer's request handler panicked".to_owned().into())));
    assert_eq!(peer.call(ECHO, hello(), TIMEOUT).await, Ok(hello()));
}

#[tokio::test]
async fn a_stream_brings_all_items_in_order_and_ends() {
    let node = Node::start(&open()).await;
    let mut stream = node.peer(&open()).open_stream(COUNT, number(1000), TIMEOUT).await.unwrap();
    for n in 0..1000 {
        assert_eq!(stream.next().await, Ok(Some(number(n))));
    }
    assert_eq!(stream.next().await, Ok(None));
    assert_eq!(stream.next().await, Ok(None));
    let refused = node.peer(&open()).open_stream(REFUSE, number(1), TIMEOUT).await.err();
    assert_eq!(refused, Some(CallError::Refused("no".to_owned().into())));
}

#[tokio::test]
async fn unread_stream_does_not_block_calls() {
    let node = Node::start(&open()).await;
    let peer = node.peer(&open());
    let mut stream = peer.open_stream(COUNT, number(1000), TIMEOUT).await.unwrap();
    for n in 0..100 {
        assert_eq!(peer.call(ECHO, number(n), TIMEOUT).await, Ok(number(n)));
    }
    for n in 0..1000 {
        assert_eq!(stream.next().await, Ok(Some(number(n))));
    }
}

#[tokio::test]
async fn a_stream_that_is_dropped_ends_at_the_other_side() {
    let node = Node::start(&open()).await;
    let mut stream = node.peer(&open()).open_stream(COUNT, number(u32::MAX), TIMEOUT).await.unwrap();
    assert_eq!(stream.next().await, Ok(Some(number(0))));
    drop(stream);
    wait_for(&node.events.streams_ended, 1).await;
}

#[tokio::test]
async fn short_messages_do_not_wait_behind_long_ones() {
    let node = Node::start(&open()).await;
    let proxy = Proxy::to(node.address).await;
    let peer = peer(proxy.address, &open());
    peer.call(ECHO, hello(), TIMEOUT).await.unwrap();
    proxy.hold();
    let long = Bytes::from(vec![7; BODY_MAX_BYTES]);
    let asked = tokio::spawn({
        let (peer, long) = (peer.clone(), long.clone());
        async move { peer.call(ECHO, long, TIMEOUT).await }
    });
    let is_long = |seen: &(Direction, usize)| seen.0 == Direction::Up && seen.1 > 16 * 1024;
    proxy.wait_until_seen(|seen| seen.iter().any(is_long)).await;
    let short = peer.call(ECHO, hello(), TIMEOUT);
    let (answer, ()) = tokio::join!(short, async { proxy.release() });
    assert_eq!(answer, Ok(hello()));
    assert!(!asked.is_finished(), "the short one came first");
    assert!(asked.await.unwrap() == Ok(long));
}

#[tokio::test]
async fn what_is_too_long_is_not_sent() {
    let node = Node::start(&open()).await;
    let too_long = node.peer(&open()).call(ECHO, vec![0; BODY_MAX_BYTES + 1].into(), TIMEOUT).await.unwrap_err();
    assert!(matches!(&too_long, CallError::NotSent(reason) if reason.contains("more than")), "{too_long}");
}

#[tokio::test]
async fn a_connection_is_driven_by_one_runtime_and_used_from_others() {
    let node = Node::start(&open()).await;
    let peer = node.peer(&open());
    let other = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let there = peer.clone();
    let stream = other.spawn(async move {
        there.call(ECHO, hello(), TIMEOUT).await.unwrap();
        there.open_stream(COUNT, number(u32::MAX), TIMEOUT).await.unwrap()
    });
    let mut stream = stream.await.unwrap();
    assert_eq!(peer.call(ECHO, hello(), TIMEOUT).await, Ok(hello()));
    // When the runtime that drives the connection shuts down, the stream fails and the next call reconnects.
    other.shutdown_background();
    let lost = loop {
        match stream.next().await {
            Ok(item) => assert!(item.is_some()),
            Err(reason) => break reason,
        }
    };
    assert_eq!(lost, CallError::Lost(Detail::at(node.address, "the connection was closed locally")));
    assert_eq!(peer.call(ECHO, hello(), TIMEOUT).await, Ok(hello()));
}

#[tokio::test]
async fn notification_is_handled_without_a_reply() {
    let node = Node::start(&open()).await;
    let proxy = Proxy::to(node.address).await;
    let peer = peer(proxy.address.to_string(), &open());
    let (notified, called) = (Bytes::from(vec![0; 2000]), Bytes::from(vec![0; 1000]));
    peer.call(ECHO, hello(), TIMEOUT).await.unwrap();
    node.events.gate.add_permits(1);
    peer.notify(WAIT, notified.clone());
    wait_for(&node.events.left, 1).await;
    // Replies stay in order, so one to the notification would come before this one.
    peer.call(ECHO, called.clone(), TIMEOUT).await.unwrap();
    let longest_reply = |seen: &[(Direction, usize)]| {
        seen.iter().filter(|(direction, _)| *direction == Direction::Down).map(|(_, length)| *length).max()
    };
    proxy.wait_until_seen(|seen| (Some(called.len())..Some(notified.len())).contains(&longest_reply(seen))).await;
}
