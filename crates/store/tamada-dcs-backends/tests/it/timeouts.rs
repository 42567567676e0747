//! Unresponsive servers and connections: each call ends by its deadline, and a node uses only its share of it.

use std::time::Duration;

use tamada_dcs::{DcsError, Renewal, WriteResult};
use tamada_os::clock::mono;
use tamada_testing::free_port;

use crate::proxy::{Mode, Proxy};
use crate::server::{Server, newest};
use crate::support::{LONG_TIMEOUT, SLACK, TIMEOUT, done, expect_change, fixed, open_a, record};

const BRIEF: Duration = Duration::from_secs(1);

#[tokio::test]
async fn calls_to_a_frozen_server_end_at_their_deadline() {
    let server = Server::alone(newest()).await;
    let dcs = open_a(&server.config(), "frozen");
    done(dcs.acquire_leader(TIMEOUT).await);
    server.freeze();

    let started = mono();
    assert!(matches!(dcs.renew_leader(Renewal::default(), BRIEF).await, WriteResult::Indeterminate(_)));
    assert!(mono().since(started) < BRIEF + SLACK, "took {:?}", mono().since(started));
    let started = mono();
    assert!(matches!(dcs.read(BRIEF).await, Err(DcsError::Unreachable(_))));
    assert!(mono().since(started) < BRIEF + SLACK, "took {:?}", mono().since(started));
    // The connection has been closed by now, so the request is known not to be sent.
    let failed = dcs.delete_member(BRIEF).await;
    assert!(matches!(failed, WriteResult::Failed(DcsError::Unreachable(_))), "{failed:?}");

    server.thaw();
    done(dcs.renew_leader(Renewal::default(), LONG_TIMEOUT).await);
}

#[tokio::test]
async fn a_refused_connection_names_the_endpoint() {
    let port = free_port();
    let dcs = open_a(&fixed(&[port]), "nobody");
    let started = mono();
    match dcs.acquire_leader(BRIEF).await {
        WriteResult::Failed(DcsError::Unreachable(tamada_net::Detail { text: reason, cause: None })) => {
            assert!(reason.contains(&format!("http://127.0.0.1:{port}")) && reason.contains("refused"), "{reason}");
        }
        other => panic!("{other:?}"),
    }
    assert!(mono().since(started) < BRIEF + SLACK, "took {:?}", mono().since(started));
}

#[tokio::test]
async fn a_connection_in_a_black_hole_is_replaced_within_the_deadline() {
    let server = Server::alone(newest()).await;
    let proxy = Proxy::to(server.spec.port).await;
    let dcs = open_a(&fixed(&[proxy.port]), "black-hole");
    done(dcs.acquire_leader(TIMEOUT).await);
    proxy.set_for_existing(Mode::BlackHole);
    done(dcs.renew_leader(Renewal::default(), Duration::from_secs(10)).await);
}

/// Each response takes more than half of the call's timeout, and so would a new connection.
#[tokio::test]
async fn a_slow_server_keeps_its_connection() {
    let server = Server::alone(newest()).await;
    let proxy = Proxy::to(server.spec.port).await;
    let dcs = open_a(&fixed(&[proxy.port]), "slow");
    done(dcs.touch_member(&record(1), TIMEOUT).await);
    proxy.set(Mode::Delay(BRIEF));
    for timeout in [BRIEF * 3, BRIEF / 10] {
        // The call with the shorter timeout must not close the connection that the other call uses.
        let read = dcs.read(BRIEF * 3);
        let (read, _) = tokio::join!(read, dcs.read(timeout));
        read.expect("it answers within two thirds of that");
    }
}

#[tokio::test]
async fn a_dead_first_node_is_skipped_at_once() {
    let server = Server::alone(newest()).await;
    let dcs = open_a(&fixed(&[free_port(), server.spec.port]), "dead-first");
    let started = mono();
    done(dcs.acquire_leader(LONG_TIMEOUT).await);
    let share = LONG_TIMEOUT / 3;
    assert!(mono().since(started) < share, "took {:?}", mono().since(started));
}

#[tokio::test]
async fn an_unresponsive_first_node_delays_only_the_first_call() {
    let server = Server::alone(newest()).await;
    let proxy = Proxy::to(server.spec.port).await;
    proxy.set(Mode::BlackHole);
    let dcs = open_a(&fixed(&[proxy.port, server.spec.port]), "silent-first");
    let timeout = Duration::from_secs(24);
    let share = timeout / 3;
    let started = mono();
    done(dcs.acquire_leader(timeout).await);
    assert!(mono().since(started) < share * 2, "took {:?}", mono().since(started));
    let started = mono();
    done(dcs.renew_leader(Renewal::default(), timeout).await);
    assert!(mono().since(started) < share, "took {:?}", mono().since(started));
}

#[tokio::test]
async fn an_idle_connection_in_a_black_hole_is_noticed_by_its_pings() {
    let server = Server::alone(newest()).await;
    let proxy = Proxy::to(server.spec.port).await;
    let listener = open_a(&fixed(&[proxy.port]), "idle");
    let mut changes = listener.changed();
    expect_change(&mut changes).await;
    proxy.set_for_existing(Mode::BlackHole);
    // No request is sent: the HTTP/2 pings detect the dead connection, and the watch restarts.
    expect_change(&mut changes).await;
    done(open_a(&server.config(), "idle").touch_member(&record(1), TIMEOUT).await);
    expect_change(&mut changes).await;
}
