//! Several nodes: the member list, failed nodes, a node of another cluster, and restored data.

use std::time::Duration;

use tamada_dcs::{DcsError, Renewal, WriteResult};
use tamada_dcs_backends::http::Deadline;
use tamada_testing::servers::{DcsServer, Etcd2Server};

use crate::etcd2::support::{TIMEOUT, config, done, fixed, leader, notified, open, open_scope, subscribe};

#[tokio::test]
async fn the_other_members_take_over_from_a_frozen_node() {
    let mut server = Etcd2Server::start_with(3, &[]);
    let first = [server.addresses()[0]];
    let (a, behind_proxy) = (open(&config(&first), "a"), open(&fixed(&first), "b"));
    // It makes no calls of its own, so only the silence of its watch can move it.
    let watcher = open_scope(&config(&first), "main", "c", Duration::from_secs(12));
    done(a.acquire_leader(TIMEOUT).await);
    let mut changes = subscribe(&watcher).await;
    // The member list is read in the background, and needs no quorum: it is faster than these.
    for _ in 0..20 {
        for dcs in [&a, &behind_proxy, &watcher] {
            leader(dcs, TIMEOUT).await.unwrap();
        }
    }

    server.process(0).freeze();
    let deadline = Deadline::after(TIMEOUT * 2);
    while !matches!(a.renew_leader(Renewal::default(), Duration::from_secs(6)).await, WriteResult::Done(_)) {
        assert!(!deadline.has_passed());
    }
    done(a.release_leader(None, TIMEOUT).await);
    let (through_proxy, ()) = tokio::join!(leader(&behind_proxy, Duration::from_secs(2)), notified(&mut changes));
    assert!(matches!(through_proxy, Err(DcsError::Unreachable(_))), "{through_proxy:?}");
    assert_eq!(leader(&watcher, TIMEOUT).await, Ok(None));
}

#[tokio::test]
async fn a_node_of_another_cluster_is_not_believed() {
    let (mut own, foreign) = (Etcd2Server::start(), Etcd2Server::start());
    let b = open(&fixed(&[own.addresses()[0], foreign.addresses()[0]]), "b");
    done(open(&config(own.addresses()), "a").acquire_leader(TIMEOUT).await);
    assert_eq!(leader(&b, TIMEOUT).await, Ok(Some("a".into())));

    own.kill();
    let deadline = Deadline::after(TIMEOUT);
    while !b.read(Duration::from_secs(1)).await.unwrap_err().to_string().contains("belongs to") {
        assert!(!deadline.has_passed());
    }
    assert!(!matches!(b.acquire_leader(Duration::from_secs(1)).await, WriteResult::Done(_)));
    own.restart();
    assert_eq!(leader(&b, TIMEOUT).await, Ok(Some("a".into())));
}

#[tokio::test]
async fn a_restored_lock_that_expires_early_is_not_taken() {
    const LEADER: &str = "/v2/keys/service/main/leader";
    let mut server = Etcd2Server::start();
    let (a, b) = (open(&config(server.addresses()), "a"), open(&config(server.addresses()), "b"));
    for _ in 0..20 {
        done(a.renew_leader(Renewal::default(), TIMEOUT).await);
    }
    assert_eq!(leader(&b, TIMEOUT).await, Ok(Some("a".into())));

    server.restart_empty();
    server.expect("PUT", &format!("{LEADER}?value=a"), "");
    assert_eq!(leader(&b, TIMEOUT).await, Ok(Some("a".into())));
    server.expect("DELETE", LEADER, "");
    assert_eq!(b.acquire_leader(TIMEOUT).await, WriteResult::Conflict);

    // Once the leader has written its lock again, a release frees it at once.
    assert_eq!(leader(&a, TIMEOUT).await, Ok(Some("a".into())));
    assert_eq!(leader(&b, TIMEOUT).await, Ok(Some("a".into())));
    done(a.release_leader(None, TIMEOUT).await);
    done(b.acquire_leader(TIMEOUT).await);
}
