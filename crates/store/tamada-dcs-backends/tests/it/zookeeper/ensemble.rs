//! Three servers, of which some fail.

use std::time::{Duration, Instant};

use tamada_dcs::{Renewal, WriteResult};
use tamada_model::Document;
use tamada_testing::servers::ZooKeeperServer;

use crate::zookeeper::support::{
    BRIEF, TIMEOUT, assert_mentions, config, done, eventually, leader, open, open_with_ttl,
};

#[tokio::test]
#[ignore = "make test-all"]
async fn the_lock_and_the_watch_survive_the_loss_of_any_server() {
    let mut server = ZooKeeperServer::start_with(3, "");
    let [a, b] = ["a", "b"].map(|name| open(&config(server.addresses()), "/service/main", name));
    let grant = done(a.acquire_leader(TIMEOUT).await);
    let mut changes = b.changed();
    for index in 0..3 {
        server.process(index).kill();
        assert_eq!(done(a.renew_leader(Renewal::default(), TIMEOUT).await), grant);
        assert_eq!(b.acquire_leader(TIMEOUT).await, WriteResult::Conflict);
        changes.mark_unchanged();
        done(a.set_config(&Document::new(), None, TIMEOUT).await);
        tokio::time::timeout(TIMEOUT, changes.changed()).await.unwrap().unwrap();
        server.process(index).restart();
        server.wait_until_serving();
    }
    let ensemble_leader = server.leader();
    for follower in (0..3).filter(|index| *index != ensemble_leader) {
        server.process(follower).freeze();
        let (renewed, seen) = tokio::join!(a.renew_leader(Renewal::default(), TIMEOUT), leader(&b));
        assert_eq!((done(renewed), seen.as_deref()), (grant.clone(), Some("a")));
        server.process(follower).thaw();
        // The ensemble may have dropped this follower, and needs it back before the next one is frozen.
        leader(&open(&config(&[server.addresses()[follower]]), "/service/main", "c")).await;
    }
}

/// The follower dies right after the renewal, up to a second before it would have reported the session to its leader.
#[tokio::test]
#[ignore = "make test-all"]
async fn a_renewal_through_a_follower_has_reached_the_leader() {
    let mut server = ZooKeeperServer::start_with(3, "tickTime=2000");
    let (ensemble_leader, ttl) = (server.leader(), Duration::from_secs(10));
    let follower = (ensemble_leader + 1) % 3;
    let a = open_with_ttl(&config(&[server.addresses()[follower]]), "/service/main", "a", ttl);
    let b = open(&config(&[server.addresses()[ensemble_leader]]), "/service/main", "b");
    done(a.acquire_leader(TIMEOUT).await);
    tokio::time::sleep(ttl * 6 / 10).await;
    let renewed = Instant::now();
    done(a.renew_leader(Renewal::default(), TIMEOUT).await);
    server.process(follower).kill();
    eventually("the lock expires", async || leader(&b).await.is_none()).await;
    assert!(renewed.elapsed() >= ttl, "the lock has expired after {:?}", renewed.elapsed());
}

/// Such a leader still answers pings, reads and `sync`, until `syncLimit` has passed.
#[tokio::test]
#[ignore = "make test-all"]
async fn a_leader_without_a_quorum_confirms_neither_a_renewal_nor_a_read() {
    let mut server = ZooKeeperServer::start_with(3, "");
    let ensemble_leader = server.leader();
    let followers = [1, 2].map(|offset| (ensemble_leader + offset) % 3);
    let config = config(&[server.addresses()[ensemble_leader]]);
    let [a, b] = ["a", "b"].map(|name| open(&config, "/service/main", name));
    done(a.acquire_leader(TIMEOUT).await);
    assert_eq!(leader(&b).await.as_deref(), Some("a"));
    followers.into_iter().for_each(|follower| server.process(follower).freeze());
    assert_mentions(b.read(BRIEF).await, &["Unreachable"]);
    let renewed = a.renew_leader(Renewal::default(), BRIEF).await;
    assert!(matches!(renewed, WriteResult::Indeterminate(_) | WriteResult::Failed(_)), "{renewed:?}");
    followers.into_iter().for_each(|follower| server.process(follower).thaw());
    done(a.renew_leader(Renewal::default(), TIMEOUT).await);
}

/// One of the listed servers was started empty and alone, by mistake.
#[tokio::test]
#[ignore = "make test-all"]
async fn a_single_server_with_other_data_is_not_used() {
    let (mut real, mut stray) = (ZooKeeperServer::start_with(3, ""), ZooKeeperServer::start());
    stray.process(0).kill();
    let a = open(&config(&[real.addresses()[0], real.addresses()[1], stray.addresses()[0]]), "/service/main", "a");
    let grant = done(a.acquire_leader(TIMEOUT).await);
    stray.process(0).restart();
    stray.wait_until_serving();
    (0..2).for_each(|index| real.process(index).kill());
    assert_mentions(
        a.renew_leader(Renewal::default(), BRIEF * 3).await,
        &["Failed", "has lost data", "zxid went back"],
    );
    assert_eq!(stray.operator().children("/"), ["zookeeper"]);
    (0..2).for_each(|index| real.process(index).restart());
    real.wait_until_serving();
    assert_eq!(done(a.renew_leader(Renewal::default(), TIMEOUT).await), grant);
}
