//! Tests of extensions, which renew a lease from the voters' memory. The cluster tests stall the disks under them.

use std::time::{Duration, Instant};

use tamada_raft::{Client, Delete, Keys, Op, Previous, Txn};
use tamada_testing::poll_for_async;

use super::voters::{TIMEOUT, Voters, done, simple, value};

const LEASE: i64 = 7;
const LOCK: &str = "lock";
/// Longer than any test takes.
const LONG: Duration = Duration::from_secs(300);

/// Three voters that have all applied a lock under a lease.
async fn with_lock(ttl: Duration) -> Voters {
    let voters = Voters::new(3).await;
    for index in 0..3 {
        voters.until_members(index, &[0, 1, 2], &[]).await;
    }
    let then = vec![Op::Grant { id: LEASE, ttl }, Op::Put(simple(LOCK, "a", LEASE))];
    done(&voters.client(0), Txn { then, ..Txn::default() }).await;
    let position = async |index| voters.client(index).status(TIMEOUT).await.ok().map(|it| (it.revision, it.applied));
    let are_level = async || {
        let first = position(0).await?;
        (position(1).await? == first && position(2).await? == first).then_some(())
    };
    poll_for_async(TIMEOUT, are_level).await.expect("the voters apply the lock");
    voters
}

async fn extends(client: &Client) -> bool {
    client.extend(LOCK.into(), LEASE, TIMEOUT).await.is_ok()
}

/// Returns when the successful request was sent. The first ones may come before the voters' handshakes.
async fn extend(client: &Client) -> Instant {
    let attempt = async || {
        let sent = Instant::now();
        extends(client).await.then_some(sent)
    };
    poll_for_async(TIMEOUT, attempt).await.expect("an extension")
}

#[tokio::test]
async fn a_lease_outlives_its_ttl_without_an_entry_and_a_change_of_the_raft_leader() {
    let ttl = Duration::from_secs(4);
    let mut voters = with_lock(ttl).await;
    let leader = voters.leader(0).await;
    let client = voters.client((leader + 1) % 3);
    let began = extend(&client).await;
    let applied = async || client.status(TIMEOUT).await.expect("an answer").applied;
    let before = applied().await;
    while extend(&client).await < began + ttl * 5 / 4 {
        tokio::time::sleep(ttl / 20).await;
    }
    assert_eq!(applied().await, before);

    let last = extend(&client).await;
    voters.stop(leader);
    let is_gone = async || value(&client, LOCK).await.is_none().then_some(());
    poll_for_async(TIMEOUT, is_gone).await.expect("the lease expires");
    assert!(last.elapsed() >= ttl, "it expired after {:?}", last.elapsed());
    assert!(client.rules_out_extension(LOCK.into(), ttl, TIMEOUT).await);
}

#[tokio::test]
async fn a_deleted_lock_is_not_extended_and_its_last_extension_is_known() {
    let voters = with_lock(LONG).await;
    let (holder, candidate) = (voters.client(0), voters.client(1));
    let short = Duration::from_secs(2);
    let is_ruled_out = async || candidate.rules_out_extension(LOCK.into(), short, TIMEOUT).await.then_some(());
    poll_for_async(TIMEOUT, is_ruled_out).await.expect("the start is long ago");

    let last = extend(&holder).await;
    let delete = Op::Delete(Delete { keys: Keys::One(LOCK.into()), previous: Previous::Omit });
    done(&candidate, Txn { then: vec![delete], ..Txn::default() }).await;
    assert!(!extends(&holder).await);
    poll_for_async(TIMEOUT, is_ruled_out).await.expect("the extension ends");
    assert!(last.elapsed() >= short);
}

#[tokio::test]
async fn a_voter_that_restarts_assumes_the_extension_that_it_has_forgotten() {
    let mut voters = with_lock(LONG).await;
    let short = Duration::from_secs(2);
    let candidate = voters.client(2);
    let is_ruled_out = async || candidate.rules_out_extension(LOCK.into(), short, TIMEOUT).await.then_some(());
    poll_for_async(TIMEOUT, is_ruled_out).await.expect("the start is long ago");

    voters.stop(0);
    voters.stop(1);
    let restarted = Instant::now();
    voters.start(1);
    poll_for_async(TIMEOUT, is_ruled_out).await.expect("the assumed extension ends");
    assert!(restarted.elapsed() >= short);
}

#[tokio::test]
async fn a_minority_extends_nothing() {
    let mut voters = with_lock(LONG).await;
    let holder = voters.client(0);
    extend(&holder).await;
    voters.stop(1);
    extend(&holder).await;
    voters.stop(2);
    let before = holder.extended_at(LOCK.as_bytes());
    assert!(holder.extend(LOCK.into(), LEASE, Duration::from_millis(500)).await.is_err());
    assert_eq!(holder.extended_at(LOCK.as_bytes()), before, "the attempt delays no expiry");
}

/// It might run an earlier release, and let the lease expire.
#[tokio::test]
async fn nothing_is_extended_beside_a_voter_that_has_never_answered() {
    let mut voters = with_lock(LONG).await;
    voters.stop(2);
    voters.stop(0);
    voters.start(0);
    assert!(value(&voters.client(0), LOCK).await.is_some());
    let refusal = voters.client(0).extend(LOCK.into(), LEASE, TIMEOUT).await.expect_err("a refusal");
    assert!(refusal.to_string().contains("earlier release"), "{refusal}");
    voters.start(2);
    extend(&voters.client(0)).await;
}

#[tokio::test]
async fn a_node_that_has_not_joined_asks_the_voters() {
    let mut voters = with_lock(LONG).await;
    let outsider = voters.newcomer();
    voters.start(outsider);
    let client = voters.client(outsider);
    extend(&client).await;
    assert!((0..3).filter(|index| voters.client(*index).extended_at(LOCK.as_bytes()).is_some()).count() >= 2);

    (0..3).for_each(|index| voters.stop(index));
    let timeout = Duration::from_millis(500);
    assert!(client.extend(LOCK.into(), LEASE, timeout).await.is_err());
    assert!(!client.rules_out_extension(LOCK.into(), Duration::ZERO, timeout).await);
}
