//! Tests of the client API against running voters.

use std::time::{Duration, Instant};

use bytes::Bytes;
use tamada_raft::transport::Security;
use tamada_raft::{Client, Consistency, Keys, Op, Refusal, Txn, WatchEnd};

use crate::voters::{TIMEOUT, Voters, absent, done, put, read, simple, value};

#[tokio::test]
async fn one_voter_alone_is_a_store() {
    let voters = Voters::new(1).await;
    let client = voters.client(0);
    done(&client, put("a", "1")).await;
    assert_eq!(value(&client, "a").await.as_deref(), Some("1"));
}

#[tokio::test]
async fn writes_are_visible_on_all_voters() {
    let voters = Voters::new(3).await;
    for index in 0..3 {
        let name = format!("from {index}");
        done(&voters.client(index), put("a", &name)).await;
        for reader in 0..3 {
            assert_eq!(value(&voters.client(reader), "a").await, Some(name.clone()));
        }
    }
}

#[tokio::test]
async fn writes_survive_a_full_restart() {
    let mut voters = Voters::new(3).await;
    let written = done(&voters.client(0), put("a", "1")).await;
    (0..3).for_each(|index| voters.stop(index));
    (0..3).for_each(|index| voters.start(index));
    let client = voters.client(2);
    assert_eq!(value(&client, "a").await.as_deref(), Some("1"));
    assert_eq!(read(&client, "a", Consistency::AtLeast(written.revision)).await.as_deref(), Some("1"));
}

#[tokio::test]
async fn two_of_three_survive_losing_the_leader() {
    let mut voters = Voters::new(3).await;
    done(&voters.client(0), put("a", "1")).await;
    let leader = voters.leader(0).await;
    voters.stop(leader);
    let other = (leader + 1) % 3;
    assert_eq!(value(&voters.client(other), "a").await.as_deref(), Some("1"));
    done(&voters.client(other), put("a", "2")).await;
    voters.start(leader);
    assert_eq!(value(&voters.client(leader), "a").await.as_deref(), Some("2"));
}

#[tokio::test]
async fn client_falls_back_when_its_voter_stops() {
    let mut voters = Voters::new(3).await;
    let client = voters.client(0);
    done(&client, put("a", "1")).await;
    voters.stop(0);
    assert_eq!(value(&client, "a").await.as_deref(), Some("1"));
    done(&client, put("a", "2")).await;
    assert_eq!(value(&voters.client(1), "a").await.as_deref(), Some("2"));
}

#[tokio::test]
async fn one_of_three_reports_lost_quorum() {
    let mut voters = Voters::new(3).await;
    done(&voters.client(0), put("a", "1")).await;
    voters.stop(1);
    voters.stop(2);
    voters.until(0, "it has no quorum", |status| !status.quorum).await;
    let client = voters.client(0);
    let brief = Duration::from_millis(500);
    for consistency in [Consistency::Linearizable, Consistency::AtLeast(0)] {
        let reason = client.read(vec![], consistency, brief).await.expect_err("there is no quorum").to_string();
        assert!(reason.contains("no majority") && reason.contains(&voters.address(1)), "{reason}");
    }
}

#[tokio::test]
async fn remote_client_needs_only_addresses() {
    let mut voters = Voters::new(3).await;
    let addresses = vec!["127.0.0.1:1".to_owned(), voters.address(0), voters.address(1), voters.address(2)];
    let client = Client::remote(addresses, Security::default());
    done(&client, put("a", "1")).await;
    voters.stop(0);
    assert_eq!(value(&client, "a").await.as_deref(), Some("1"));
    assert_eq!(client.status(TIMEOUT).await.expect("a status").members.len(), 3);
}

#[tokio::test]
async fn watch_delivers_each_change_once_in_order() {
    let voters = Voters::new(3).await;
    let first = done(&voters.client(0), put("a/0", "0")).await.revision;
    let local = voters.client(1).watch(Keys::prefix(b"a/"), Some(first), TIMEOUT).await.expect("a watch");
    let remote = Client::remote(vec![voters.address(2)], Security::default());
    let remote = remote.watch(Keys::prefix(b"a/"), Some(first), TIMEOUT).await.expect("a watch");
    for number in 1..50 {
        done(&voters.client(number % 3), put(&format!("a/{number}"), &number.to_string())).await;
        done(&voters.client(number % 3), put("elsewhere", "x")).await;
    }
    for mut watch in [local, remote] {
        for number in 0..50 {
            let changes = tokio::time::timeout(TIMEOUT, watch.next()).await.expect("in time").expect("a change");
            assert_eq!(changes.changes.len(), 1);
            assert_eq!(changes.changes[0].now.value, number.to_string());
        }
    }
}

#[tokio::test]
async fn expired_lease_deletes_its_keys() {
    let voters = Voters::new(3).await;
    let client = voters.client(0);
    let ttl = Duration::from_millis(500);
    let take = Txn { then: vec![Op::Grant { id: 7, ttl }, Op::Put(simple("leader", "me", 7))], ..Txn::default() };
    let mut watch = client.watch(Keys::prefix(b"leader"), None, TIMEOUT).await.expect("a watch");
    let sent = Instant::now();
    assert!(done(&client, take).await.result.is_ok());
    watch.next().await.expect("it is taken");
    let gone = tokio::time::timeout(TIMEOUT, watch.next()).await.expect("in time").expect("a change");
    assert!(sent.elapsed() >= ttl, "it ended after {:?}", sent.elapsed());
    assert_eq!(gone.changes[0].now.key, "leader");
    let renew = Txn { then: vec![Op::KeepAlive(7)], ..Txn::default() };
    assert_eq!(done(&client, renew).await.result, Err(Refusal::LeaseNotFound));
}

/// The new leader counts from when it received the grant: not before the holder's request, and not from the election.
#[tokio::test]
async fn leader_change_does_not_restart_a_lease() {
    let mut voters = Voters::new(3).await;
    let ttl = Duration::from_secs(300);
    let take = Txn { then: vec![Op::Grant { id: 7, ttl }, Op::Put(simple("leader", "me", 7))], ..Txn::default() };
    let sent = Instant::now();
    done(&voters.client(0), take).await;
    let answered = Instant::now();
    let leader = voters.leader(0).await;
    voters.stop(leader);
    let client = voters.client((leader + 1) % 3);
    assert_eq!(value(&client, "leader").await.as_deref(), Some("me"));
    let before = Instant::now();
    let lease = client.lease(7, TIMEOUT).await.expect("an answer").expect("it lives");
    let passed = ttl - lease.left;
    assert_eq!((lease.ttl, lease.keys), (ttl, vec![Bytes::from_static(b"leader")]));
    assert!(passed <= sent.elapsed(), "the lease expires before the holder's deadline: {passed:?}");
    // A follower outside the committing majority may receive the entry shortly after the response.
    assert!(passed + Duration::from_millis(500) >= before - answered, "the lease timer was restarted: {passed:?}");
}

#[tokio::test]
async fn one_of_many_concurrent_creates_wins() {
    let voters = Voters::new(3).await;
    let race = |runner: usize| {
        let client = voters.client(runner % 3);
        let then = vec![Op::Put(simple("leader", &runner.to_string(), 0))];
        async move { done(&client, Txn { when: vec![absent("leader")], then, otherwise: vec![] }).await }
    };
    let outcomes = futures_util::future::join_all((0..30).map(race)).await;
    let won = outcomes.iter().filter(|outcome| outcome.result.as_ref().is_ok_and(|reply| reply.succeeded)).count();
    assert_eq!(won, 1);
}

#[tokio::test]
async fn watch_ends_when_its_voter_loses_quorum() {
    let mut voters = Voters::new(3).await;
    let mut watch = voters.client(0).watch(Keys::prefix(b"a"), None, TIMEOUT).await.expect("a watch");
    voters.stop(1);
    voters.stop(2);
    let end = tokio::time::timeout(TIMEOUT, watch.next()).await.expect("in time");
    assert!(matches!(&end, Err(WatchEnd::Lost(reason)) if reason.contains("no majority")), "{end:?}");
}

#[tokio::test]
async fn a_watch_ends_with_its_voter() {
    let mut voters = Voters::new(3).await;
    let client = voters.client(0);
    let mut watch = client.watch(Keys::prefix(b"a"), None, TIMEOUT).await.expect("a watch");
    voters.stop(0);
    let end = tokio::time::timeout(TIMEOUT, watch.next()).await.expect("in time");
    assert!(matches!(end, Err(WatchEnd::Lost(_))), "{end:?}");
    let mut watch = client.watch(Keys::prefix(b"a"), None, TIMEOUT).await.expect("a watch through another");
    done(&client, put("a", "1")).await;
    assert_eq!(watch.next().await.expect("a change").changes[0].now.value, "1");
}

/// The follower can still reach its leader, which must not count as a quorum.
#[tokio::test]
async fn two_of_five_report_lost_quorum_even_with_the_leader() {
    let mut voters = Voters::new(5).await;
    let leader = voters.leader(0).await;
    for step in 1..4 {
        voters.stop((leader + step) % 5);
    }
    let follower = (leader + 4) % 5;
    for index in [leader, follower] {
        voters.until(index, "it knows that it is in the minority", |status| !status.quorum).await;
    }
}

/// The leader has not noticed its loss yet, and the follower sends its vote along.
#[tokio::test]
async fn the_leader_and_one_of_five_confirm_no_read() {
    let mut voters = Voters::new(5).await;
    voters.until_members(0, &[0, 1, 2, 3, 4], &[]).await;
    done(&voters.client(0), put("a", "1")).await;
    let leader = voters.leader(0).await;
    (2..5).for_each(|offset| voters.stop((leader + offset) % 5));
    let follower = voters.client((leader + 1) % 5);
    assert!(follower.read(vec![], Consistency::Linearizable, Duration::from_millis(500)).await.is_err());
}
