//! Tests that committed writes survive restarts.

use openraft::{LogIdOptionExt, RaftMetrics};
use tokio::time::timeout;

use super::super::NodeAddr;
use super::cluster::{Cluster, Node, TIMEOUT};

type Metrics = RaftMetrics<u64, NodeAddr>;

#[tokio::test]
async fn single_voter_keeps_commits_across_restart() {
    let mut cluster = Cluster::of(1).await;
    let me = cluster.node(0).disk.identity();
    cluster.node(0).put("a", "1").await;
    tokio::join!(cluster.node(0).put("a", "2"), cluster.node(0).put("b", "3"));
    cluster.stop(0).await;

    cluster.start(0).await;
    assert_eq!(cluster.leader().await, 0);
    assert_eq!(cluster.node(0).disk.identity(), me);
    assert_eq!(cluster.get("a").await.unwrap(), "2");
    assert_eq!(cluster.get("b").await.unwrap(), "3");
    cluster.stop_all().await;
}

/// openraft would let it lead at once, with a possibly stale commit index.
#[tokio::test]
async fn restarted_leader_must_be_reelected() {
    let mut cluster = Cluster::of(1).await;
    let term = cluster.term(0);
    cluster.stop(0).await;
    cluster.start(0).await;
    cluster.leader().await;
    assert!(cluster.term(0) > term);
    cluster.stop_all().await;
}

#[tokio::test]
async fn commits_survive_a_restart_of_all_voters() {
    let mut cluster = Cluster::of(3).await;
    for number in 0..20 {
        cluster.put(&format!("key-{number}"), "x").await;
    }
    cluster.stop_all().await;
    for index in 0..3 {
        cluster.start(index).await;
    }
    for number in 0..20 {
        assert_eq!(cluster.get(&format!("key-{number}")).await.unwrap(), "x");
    }
    cluster.stop_all().await;
}

/// Without `log_size_limit`, openraft would keep thousands of them.
#[tokio::test]
async fn large_entries_do_not_fill_the_disk() {
    let mut cluster = Cluster::of(1).await;
    let large = "x".repeat(256 * 1024);
    let mut largest = 0;
    for _ in 0..160 {
        cluster.node(0).put("a", &large).await;
        largest = largest.max(cluster.node(0).disk.bytes());
    }
    println!("{} MiB at most, for 40 MiB that were written", largest >> 20);
    assert!(largest < 32 << 20, "{largest} bytes");
    cluster.stop_all().await;
    cluster.start(0).await;
    cluster.leader().await;
    assert_eq!(cluster.get("a").await.unwrap(), large);
    cluster.stop_all().await;
}

async fn purge_log(node: &Node) {
    let last = node.raft.metrics().borrow().last_log_index;
    node.raft.trigger().snapshot().await.unwrap();
    let snapshot = |metrics: &Metrics| metrics.snapshot.index() >= last;
    node.raft.wait(Some(TIMEOUT)).metrics(snapshot, "a snapshot").await.unwrap();
    node.raft.trigger().purge_log(last.unwrap()).await.unwrap();
    let purged = |metrics: &Metrics| metrics.purged.index() == last;
    node.raft.wait(Some(TIMEOUT)).metrics(purged, "a purged log").await.unwrap();
}

/// The entries that the follower lacks have been purged on the leader.
#[tokio::test]
async fn lagging_follower_receives_a_snapshot() {
    let mut cluster = Cluster::of(3).await;
    let leader = cluster.leader().await;
    let away = (leader + 1) % 3;
    cluster.stop(away).await;
    cluster.node(leader).put("a", "1").await;
    purge_log(cluster.node(leader)).await;
    cluster.node(leader).put("b", "2").await;

    cluster.start(away).await;
    let revision = cluster.node(leader).machine.revision();
    timeout(TIMEOUT, cluster.node(away).machine.wait_for_revision(revision)).await.expect("the keys arrive");
    assert_eq!(cluster.node(away).local_value("a").unwrap(), "1");
    cluster.stop(away).await;
    cluster.start(away).await;
    assert_eq!(cluster.node(away).local_value("a").unwrap(), "1");
    cluster.stop_all().await;
}

#[tokio::test]
async fn an_entry_that_a_snapshot_replaces_blocks_no_later_proposal() {
    let mut cluster = Cluster::of(3).await;
    cluster.put("a", "1").await;
    let former = cluster.leader().await;
    cluster.isolate(former);
    tokio::select! {
        biased;
        _ = cluster.node(former).try_to_put("a", "lost") => panic!("an isolated leader has answered"),
        _ = cluster.leader_other_than(former) => {}
    }
    // The snapshot must end after the former leader's log, or openraft truncates that log and answers.
    for value in ["2", "3", "4"] {
        cluster.put("a", value).await;
    }
    let leader = cluster.node(cluster.leader().await);
    purge_log(leader).await;

    cluster.heal();
    let former = cluster.node(former);
    timeout(TIMEOUT, former.machine.wait_for_revision(leader.machine.revision())).await.expect("the keys arrive");
    timeout(TIMEOUT, former.try_to_put("a", "5")).await.expect("the proposal is answered");
    cluster.stop_all().await;
}
