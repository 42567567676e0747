//! The etcd watch across restarts and compaction, its backoff, and an endpoint that changes to another cluster.

use std::time::Duration;

use tamada_dcs::{DcsError, Renewal};
use tamada_model::Document;

use crate::admin::{self, Compact};
use crate::proxy::Proxy;
use crate::server::{Server, newest};
use crate::support::{LONG_TIMEOUT, TIMEOUT, done, expect_change, fixed, open, open_a, record};

#[tokio::test]
async fn the_watch_survives_compaction_and_a_restart() {
    let mut server = Server::alone(newest()).await;
    let listener = open_a(&server.config(), "watch");
    let writer = open_a(&server.config(), "watch");
    let mut changes = listener.changed();
    expect_change(&mut changes).await;
    let version = done(writer.set_config(&Document::new(), None, TIMEOUT).await);
    expect_change(&mut changes).await;
    let revision = version.as_str().parse().expect("a revision");
    admin::call(server.spec.port, Compact { revision, physical: true }).await;
    done(writer.set_config(&Document::new(), None, TIMEOUT).await);
    expect_change(&mut changes).await;

    server.kill();
    server.start_again();
    // The watch restarts by itself and reports later changes.
    expect_change(&mut changes).await;
    done(writer.set_config(&Document::new(), None, LONG_TIMEOUT).await);
    expect_change(&mut changes).await;
}

#[tokio::test]
async fn reconnects_to_a_dead_etcd_back_off() {
    // The proxy accepts each connection and closes it, because its target port is closed.
    let proxy = Proxy::to(tamada_testing::free_port()).await;
    let dcs = open_a(&fixed(&[proxy.port]), "absent");
    let _bell = dcs.changed();
    let first_attempt = async {
        while proxy.accepted() == 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(LONG_TIMEOUT, first_attempt).await.expect("it is attempted");
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert!(proxy.accepted() <= 40, "{} attempts in 4 s", proxy.accepted());
}

#[tokio::test]
async fn a_dropped_client_stops_watching() {
    let server = Server::alone(newest()).await;
    let dcs = open_a(&server.config(), "dropped");
    let mut changes = dcs.changed();
    expect_change(&mut changes).await;
    drop(dcs);
    let end = tokio::time::timeout(LONG_TIMEOUT, changes.changed()).await.expect("the watch ends");
    end.expect_err("the notifier was dropped");
}

#[tokio::test]
async fn another_cluster_is_accepted_only_after_a_ttl() {
    let (known, other) = (Server::alone(newest()).await, Server::alone(newest()).await);
    let proxy = Proxy::to(known.spec.port).await;
    // Much longer than the first read can take, even on a busy machine.
    let ttl = Duration::from_secs(15);
    // The second node is down, so no majority shows the new data.
    let dcs = open(&fixed(&[proxy.port, tamada_testing::free_port()]), "history", "a", ttl);
    let elsewhere = open_a(&other.config(), "history");
    done(dcs.acquire_leader(TIMEOUT).await);
    done(dcs.touch_member(&record(1), TIMEOUT).await);

    drop(known);
    proxy.set_target(other.spec.port);
    // On a busy machine, one second may not suffice for the node's answer.
    let mut reasons = String::new();
    for _ in 0..4 {
        match dcs.read(Duration::from_secs(1)).await {
            Err(DcsError::Unreachable(reason)) => reasons += &reason.text,
            reply => panic!("{reply:?}"),
        }
    }
    assert!(reasons.contains("belongs to cluster"), "{reasons}");
    // No write was sent to the rejected node.
    assert!(elsewhere.read(TIMEOUT).await.expect("it answers").leader.is_none());

    let cluster = dcs.read(LONG_TIMEOUT).await.expect("the new cluster is accepted after a ttl");
    assert!(cluster.leader.is_none());
    done(dcs.renew_leader(Renewal::default(), TIMEOUT).await);
    done(dcs.touch_member(&record(1), TIMEOUT).await);
    let cluster = elsewhere.read(TIMEOUT).await.expect("it answers");
    assert_eq!((cluster.leader.is_some(), cluster.members.len()), (true, 1));
}
