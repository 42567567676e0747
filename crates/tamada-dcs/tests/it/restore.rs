//! etcd is restored from a snapshot, wiped or replaced under running members.

use std::sync::Arc;
use std::time::Duration;

use tamada_dcs::clock::mono;
use tamada_dcs::conformance::times;
use tamada_dcs::{Freshness, Renewal, Store, StoreError, Written};
use tamada_model::Document;

use crate::proxy::Proxy;
use crate::server::{Server, debians, newest};
use crate::support::{GENEROUS, SOON, done, fixed, open, record, rung};

/// Longer than any test, so that nothing is explained by an expired lease.
const LONG: Duration = Duration::from_secs(600);

async fn leader(store: &Arc<dyn Store>) -> Result<Option<String>, StoreError> {
    let cluster = store.read(Freshness::Linearizable, SOON).await?;
    Ok(cluster.leader_name().map(ToString::to_string))
}

/// Moves the revision beyond what the members' writes after a restore can reach.
async fn write_often(store: &Arc<dyn Store>) {
    for position in 1..=30 {
        done(store.touch_member(&record(position), SOON).await);
    }
}

async fn assert_locked_out(store: &Arc<dyn Store>) {
    let error = leader(store).await.expect_err("the leader key is not believed yet");
    assert!(error.to_string().contains("waiting up to"), "{error}");
    assert!(matches!(store.acquire_leader(SOON).await, Written::Failed(_)));
    assert!(matches!(store.renew_leader(Renewal::default(), SOON).await, Written::Failed(_)));
}

#[tokio::test]
async fn the_leader_keeps_the_lock_when_the_snapshot_names_a_former_leader() {
    let mut server = Server::alone(debians()).await;
    let [a, b, c] = ["a", "b", "c"].map(|name| open(&server.config(), "restored", name, LONG));
    done(b.acquire_leader(SOON).await);
    server.snapshot();
    done(b.release_leader(None, SOON).await);
    done(a.acquire_leader(SOON).await);
    write_often(&a).await;
    for replica in [&b, &c] {
        assert_eq!(leader(replica).await, Ok(Some("a".to_owned())));
    }

    server.restore().await;
    assert_locked_out(&b).await;
    assert_locked_out(&c).await;
    for member in [&a, &b, &c] {
        assert_eq!(leader(member).await, Ok(Some("a".to_owned())));
    }
    done(a.renew_leader(Renewal::default(), SOON).await);
    assert_eq!(b.renew_leader(Renewal::default(), SOON).await, Written::Beaten);

    // A switchover and the watch work at once.
    let mut changed = c.changed();
    rung(&mut changed).await;
    done(a.release_leader(None, SOON).await);
    rung(&mut changed).await;
    done(c.acquire_leader(SOON).await);
}

#[tokio::test]
async fn the_leader_keeps_the_lock_when_etcd_is_wiped() {
    let mut server = Server::alone(newest()).await;
    let [a, b] = ["a", "b"].map(|name| open(&server.config(), "wiped", name, LONG));
    done(a.acquire_leader(SOON).await);
    write_often(&a).await;
    assert_eq!(leader(&b).await, Ok(Some("a".to_owned())));

    server.restore().await;
    // The request that discovers the wipe must not be carried out either.
    assert!(matches!(b.acquire_leader(SOON).await, Written::Failed(_) | Written::Unclear(_)));
    assert_locked_out(&b).await;
    assert_eq!(leader(&a).await, Ok(Some("a".to_owned())));
    done(a.touch_member(&record(30), SOON).await);
    let cluster = b.read(Freshness::Linearizable, SOON).await.expect("the leader has written its lock");
    assert_eq!(cluster.members.len(), 1);
}

#[tokio::test]
async fn the_leader_keeps_the_lock_when_another_cluster_takes_over_the_address() {
    let (old, new) = tokio::join!(Server::alone(newest()), Server::alone(newest()));
    let proxy = Proxy::to(old.plan.port).await;
    let a = open(&fixed(&[proxy.port]), "replaced", "a", LONG);
    done(a.acquire_leader(SOON).await);
    proxy.turn_to(new.plan.port);
    drop(old);
    assert_eq!(leader(&a).await, Ok(Some("a".to_owned())));
    done(a.set_config(&Document::new(), None, SOON).await);
    assert_eq!(leader(&open(&new.config(), "replaced", "b", LONG)).await, Ok(Some("a".to_owned())));
}

#[tokio::test]
async fn without_the_leader_a_restored_lock_is_dropped_after_a_ttl() {
    let mut server = Server::alone(newest()).await;
    let [a, b] = ["a", "b"].map(|name| open(&server.config(), "leaderless", name, LONG));
    done(b.acquire_leader(SOON).await);
    server.snapshot();
    done(b.release_leader(None, SOON).await);
    done(a.acquire_leader(SOON).await);
    write_often(&a).await;
    assert_eq!(leader(&b).await, Ok(Some("a".to_owned())));
    let ttl = Duration::from_secs(2);
    b.set_times(times(ttl));

    server.restore().await;
    let restored = mono();
    let first_read = async {
        loop {
            match leader(&b).await {
                Ok(leader) => return leader,
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    };
    let leader = tokio::time::timeout(GENEROUS, first_read).await.expect("the wait ends");
    assert_eq!(leader, None, "b must go through the leader race");
    assert!(mono().since(restored) >= ttl);
    done(b.acquire_leader(SOON).await);
}

#[tokio::test]
async fn a_member_that_waits_for_the_leader_keeps_its_member_key() {
    let mut server = Server::alone(newest()).await;
    let b = open(&server.config(), "waiting", "b", LONG);
    write_often(&b).await;
    // Another ttl makes the next write take a new lease, as it does when the old one is found missing.
    b.set_times(times(LONG / 2));

    server.restore().await;
    assert_locked_out(&b).await;
    let observer = open(&server.config(), "waiting", "c", LONG);
    let cluster = observer.read(Freshness::Linearizable, SOON).await.expect("a new client has nothing to wait for");
    assert_eq!(cluster.members.len(), 1);
}
