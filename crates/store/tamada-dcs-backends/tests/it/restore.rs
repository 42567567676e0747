//! etcd is restored from a snapshot, wiped or replaced under running members.

use std::sync::Arc;
use std::time::Duration;

use tamada_dcs::conformance::times;
use tamada_dcs::{Dcs, DcsError, Renewal, WriteResult};
use tamada_model::Document;
use tamada_os::clock::{Deadline, mono};

use crate::proxy::Proxy;
use crate::server::{Server, from_debian, newest};
use crate::support::{LONG_TIMEOUT, TIMEOUT, done, expect_change, fixed, open, record};

/// Longer than any test, so that no lease expires.
const LONG: Duration = Duration::from_secs(600);

async fn leader(dcs: &Arc<dyn Dcs>) -> Result<Option<String>, DcsError> {
    let cluster = dcs.read(TIMEOUT).await?;
    Ok(cluster.leader_name().map(ToString::to_string))
}

/// Moves the revision beyond what the members' writes after a restore can reach.
async fn write_often(dcs: &Arc<dyn Dcs>) {
    for position in 1..=30 {
        done(dcs.touch_member(&record(position), TIMEOUT).await);
    }
}

async fn assert_locked_out(dcs: &Arc<dyn Dcs>) {
    let error = leader(dcs).await.expect_err("the leader key is not trusted yet");
    assert!(error.to_string().contains("waiting up to"), "{error}");
    assert!(matches!(dcs.acquire_leader(TIMEOUT).await, WriteResult::Failed(_)));
    assert!(matches!(dcs.renew_leader(Renewal::default(), TIMEOUT).await, WriteResult::Failed(_)));
}

#[tokio::test]
async fn the_leader_keeps_the_lock_when_the_snapshot_names_a_former_leader() {
    let mut server = Server::alone(from_debian()).await;
    let [a, b, c] = ["a", "b", "c"].map(|name| open(&server.config(), "restored", name, LONG));
    done(b.acquire_leader(TIMEOUT).await);
    server.snapshot();
    done(b.release_leader(None, TIMEOUT).await);
    done(a.acquire_leader(TIMEOUT).await);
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
    done(a.renew_leader(Renewal::default(), TIMEOUT).await);
    assert_eq!(b.renew_leader(Renewal::default(), TIMEOUT).await, WriteResult::Conflict);

    // A switchover and the watch work at once.
    let mut changed = c.changed();
    expect_change(&mut changed).await;
    done(a.release_leader(None, TIMEOUT).await);
    expect_change(&mut changed).await;
    done(c.acquire_leader(TIMEOUT).await);
}

#[tokio::test]
async fn the_leader_keeps_the_lock_when_etcd_is_wiped() {
    let mut server = Server::alone(newest()).await;
    let [a, b] = ["a", "b"].map(|name| open(&server.config(), "wiped", name, LONG));
    done(a.acquire_leader(TIMEOUT).await);
    write_often(&a).await;
    assert_eq!(leader(&b).await, Ok(Some("a".to_owned())));

    server.restore().await;
    // The request that discovers the wipe must not be applied either.
    assert!(matches!(b.acquire_leader(TIMEOUT).await, WriteResult::Failed(_) | WriteResult::Indeterminate(_)));
    assert_locked_out(&b).await;
    assert_eq!(leader(&a).await, Ok(Some("a".to_owned())));
    done(a.touch_member(&record(30), TIMEOUT).await);
    let cluster = b.read(TIMEOUT).await.expect("the leader has written its lock");
    assert_eq!(cluster.members.len(), 1);
}

#[tokio::test]
async fn the_leader_keeps_the_lock_when_another_cluster_takes_over_the_address() {
    let (old, new) = tokio::join!(Server::alone(newest()), Server::alone(newest()));
    let proxy = Proxy::to(old.spec.port).await;
    let a = open(&fixed(&[proxy.port]), "replaced", "a", LONG);
    done(a.acquire_leader(TIMEOUT).await);
    proxy.set_target(new.spec.port);
    drop(old);
    assert_eq!(leader(&a).await, Ok(Some("a".to_owned())));
    done(a.set_config(&Document::new(), None, TIMEOUT).await);
    assert_eq!(leader(&open(&new.config(), "replaced", "b", LONG)).await, Ok(Some("a".to_owned())));
}

#[tokio::test]
async fn without_the_leader_a_restored_lock_is_dropped_after_a_ttl() {
    let mut server = Server::alone(newest()).await;
    let [a, b] = ["a", "b"].map(|name| open(&server.config(), "leaderless", name, LONG));
    done(b.acquire_leader(TIMEOUT).await);
    server.snapshot();
    done(b.release_leader(None, TIMEOUT).await);
    done(a.acquire_leader(TIMEOUT).await);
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
    let leader = tokio::time::timeout(LONG_TIMEOUT, first_read).await.expect("the wait ends");
    assert_eq!(leader, None, "b must go through the leader race");
    assert!(mono().since(restored) >= ttl);
    done(b.acquire_leader(TIMEOUT).await);
}

#[tokio::test]
async fn a_restored_lock_that_ends_early_is_not_taken_during_the_lease() {
    let mut server = Server::alone(newest()).await;
    let a = open(&server.config(), "early", "a", Duration::from_secs(10));
    let b = open(&server.config(), "early", "b", LONG);
    done(a.renew_leader(Renewal::default(), TIMEOUT).await);
    server.snapshot();
    a.set_times(times(LONG));
    done(a.renew_leader(Renewal::default(), TIMEOUT).await);
    write_often(&a).await;
    assert_eq!(leader(&b).await, Ok(Some("a".to_owned())));

    // The lease in the snapshot has the shorter TTL.
    server.restore().await;
    let deadline = Deadline::after(LONG_TIMEOUT);
    while leader(&b).await == Ok(Some("a".to_owned())) {
        assert!(!deadline.has_passed(), "the restored lock expires");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    for result in [b.acquire_leader(TIMEOUT).await, b.take_leader(TIMEOUT).await] {
        assert!(matches!(result, WriteResult::Conflict | WriteResult::Failed(_)), "{result:?}");
    }

    done(a.renew_leader(Renewal::default(), TIMEOUT).await);
    done(a.release_leader(None, TIMEOUT).await);
    done(b.acquire_leader(TIMEOUT).await);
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
    let cluster = observer.read(TIMEOUT).await.expect("a new client has nothing to wait for");
    assert_eq!(cluster.members.len(), 1);
}
