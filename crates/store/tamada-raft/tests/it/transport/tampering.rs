//! Tests with a proxy that tampers with frames. The tampering must be detected, the connection must end, and the next
//! connection must work.

use tamada_raft::transport::CallError;

use super::node::{ECHO, Node, TIMEOUT, hello, number, password, peer};
use super::proxy::{Direction, Proxy, Tampering};

/// Tampers with one frame, and returns the errors of the affected calls.
async fn tamper(direction: Direction, tampering: Tampering) -> Vec<String> {
    let security = password("secret");
    let node = Node::start(&security).await;
    let proxy = Proxy::to(node.address).await;
    let peer = peer(proxy.address, &security);
    assert_eq!(peer.call(ECHO, hello(), TIMEOUT).await, Ok(hello()));
    proxy.tamper(direction, tampering);
    let mut lost = Vec::new();
    // A delayed or replayed frame may fail a later call, or none.
    for n in 0.. {
        match peer.call(ECHO, number(n), TIMEOUT).await {
            Ok(answer) if proxy.connections() == 2 => {
                assert_eq!(answer, number(n));
                break;
            }
            Ok(answer) => assert_eq!(answer, number(n)),
            Err(CallError::Lost(reason)) => lost.push(reason.to_string()),
            Err(other) => panic!("{other:?}"),
        }
    }
    lost
}

#[tokio::test]
async fn altered_frame_is_rejected() {
    assert_eq!(tamper(Direction::Up, Tampering::Alter).await.len(), 1);
    let lost = tamper(Direction::Down, Tampering::Alter).await;
    assert!(matches!(&lost[..], [reason] if reason.contains("frame authentication failed")), "{lost:?}");
}

#[tokio::test]
async fn replayed_frame_ends_the_connection() {
    for direction in [Direction::Up, Direction::Down] {
        assert!(tamper(direction, Tampering::Repeat).await.len() <= 1);
    }
}

#[tokio::test]
async fn dropped_frame_is_detected() {
    for direction in [Direction::Up, Direction::Down] {
        assert_eq!(tamper(direction, Tampering::Drop).await.len(), 1);
    }
}

#[tokio::test]
async fn reordered_frames_are_detected() {
    for direction in [Direction::Up, Direction::Down] {
        assert_eq!(tamper(direction, Tampering::Swap).await.len(), 1);
    }
}

#[tokio::test]
async fn reflected_frame_is_rejected() {
    for direction in [Direction::Up, Direction::Down] {
        assert_eq!(tamper(direction, Tampering::Reflect).await.len(), 1);
    }
}

#[tokio::test]
async fn truncated_frame_is_rejected() {
    assert_eq!(tamper(Direction::Up, Tampering::Cut).await.len(), 1);
    let lost = tamper(Direction::Down, Tampering::Cut).await;
    assert!(matches!(&lost[..], [reason] if reason.contains("in the middle of a message")), "{lost:?}");
}
