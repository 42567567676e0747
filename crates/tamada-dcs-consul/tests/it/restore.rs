//! A snapshot is restored whose leader key names a former leader.

use std::sync::Arc;
use std::time::Duration;

use tamada_dcs_port::{Dcs, Freshness, Renewal};
use tamada_model::{DcsTimeouts, MemberName, Role, State};
use tamada_test_servers::ConsulServer;

use crate::support::{LONG_TTL, TIMEOUT, assert_contains, config, done, eventually, leader, open, record};

/// Member a is the leader in the snapshot, and member b at the time of the restore.
async fn restored(server: &ConsulServer) -> [Arc<dyn Dcs>; 2] {
    let [a, b] = ["a", "b"].map(|name| open(&config(server.address()), name, LONG_TTL));
    done(a.acquire_leader(TIMEOUT).await);
    let (status, snapshot) = server.admin("GET", "snapshot", "");
    assert_eq!(status, 200);
    done(a.release_leader(None, TIMEOUT).await);
    done(b.acquire_leader(TIMEOUT).await);
    done(a.touch_member(&record(Role::Replica, State::Running), TIMEOUT).await);
    for dcs in [&a, &b] {
        assert_eq!(leader(dcs).await.as_deref(), Some("b"));
    }
    server.expect("PUT", "snapshot", snapshot);
    [a, b]
}

#[tokio::test]
async fn the_leader_keeps_its_lock() {
    let server = ConsulServer::start();
    let [a, b] = restored(&server).await;
    let error = a.read(Freshness::Linearizable, TIMEOUT).await.unwrap_err();
    assert_contains(&error.to_string(), "Consul was restored or replaced; waiting up to 120 s");
    assert!(a.renew_leader(Renewal::default(), TIMEOUT).await.done::<()>().is_err());

    done(b.renew_leader(Renewal::default(), TIMEOUT).await);
    let cluster = b.read(Freshness::Linearizable, TIMEOUT).await.unwrap();
    assert!(cluster.members.contains_key(&MemberName::from("a")), "a member that waits keeps its key");
    assert_eq!(leader(&a).await.as_deref(), Some("b"));
}

#[tokio::test]
async fn without_the_leader_the_restored_key_is_deleted_after_one_ttl() {
    let server = ConsulServer::start();
    let [a, _] = restored(&server).await;
    a.set_times(DcsTimeouts { ttl: Duration::from_secs(1), lock_ttl: LONG_TTL, retry_timeout: TIMEOUT });
    eventually("a reads the cluster", async || {
        a.read(Freshness::Linearizable, TIMEOUT).await.is_ok_and(|cluster| {
            assert_eq!(cluster.leader, None, "the restored key is not taken for the lock");
            true
        })
    })
    .await;
}
