//! Disks that hang and processes that are stopped: the diagnosis, the failover, and the return of the member.

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::cluster::{TestCluster, wait};
use crate::dcs::DcsKind;
use crate::processes::{children, signal};
use crate::testbed::disk::Disk;

fn code(cluster: &TestCluster, index: usize, path: &str) -> Option<u16> {
    cluster.get(index, path).map(|(code, _)| code)
}

/// Waits until the member's diagnosis is a stall with this text in its cause.
fn wait_for_stall(cluster: &TestCluster, index: usize, text: &str) {
    wait(&format!("the member is stalled: {text}"), || {
        let why: Value = serde_json::from_str(&cluster.get(index, "/tamada/why")?.1).ok()?;
        (why["code"] == "stalled" && why["cause"].as_str()?.contains(text)).then_some(())
    });
}

fn wait_for_rows(cluster: &TestCluster, index: usize, count: &str) {
    wait("the member has the rows", || cluster.sql(index, "select count(*) from t").ok().filter(|rows| rows == count));
}

#[test]
fn a_leader_whose_disk_hangs_says_so_hands_over_and_rejoins() {
    let disk;
    let mut cluster = TestCluster::new(DcsKind::Etcd, 3);
    disk = Disk::mount(&cluster.data_dir(1));
    let Some(disk) = &disk else { return tamada_testing::skip("a disk that hangs needs root and a loop device") };
    cluster.start(0);
    cluster.wait_for_cluster(0);
    cluster.configure(0, &json!({"synchronous_mode": "quorum"}));
    [1, 2].into_iter().for_each(|index| cluster.start(index));
    wait("both standbys are in the quorum", || (cluster.listed("/quorum").count() == 2).then_some(()));
    let switchover = cluster.start_switchover(0, 1);
    wait("b is the primary", || cluster.leader().filter(|leader| *leader == 1));
    drop(switchover);
    cluster.wait_for_cluster(2);
    wait("both standbys are in the quorum", || (cluster.listed("/quorum").count() == 2).then_some(()));
    cluster.sql(1, "create table t (n int); insert into t values (1)").expect("commits are acknowledged");

    // The pause holds the failover back, so that the stall can be looked at.
    cluster.configure(1, &json!({"pause": true}));
    wait("b has read the pause", || (cluster.status(1)?["pause"] == true).then_some(()));
    let frozen = disk.freeze();
    cluster.configure(1, &json!({"primary_stall_timeout": 4}));
    wait_for_stall(&cluster, 1, "does not complete; the cluster is paused");
    let codes = ["/primary", "/health", "/readiness", "/leader", "/liveness"].map(|path| code(&cluster, 1, path));
    assert_eq!(codes, [503, 503, 503, 200, 200].map(Some));
    let metrics = cluster.get(1, "/metrics").expect("the agent answers").1;
    let stalled = metrics.lines().find(|line| line.starts_with("tamada_stalled_seconds{")).expect("it is exported");
    assert!(!stalled.ends_with(" 0"), "{stalled}");
    wait("doctor reports it", || cluster.ctl(0, &["doctor"]).0.contains("b is stalled: a write to").then_some(()));

    cluster.configure(1, &json!({"pause": null}));
    let next = wait("another member is the primary", || cluster.leader().filter(|leader| *leader != 1));
    cluster.configure(next, &json!({"primary_stall_timeout": null}));
    wait("writes resume", || cluster.sql(next, "insert into t values (2)").ok());
    wait_for_rows(&cluster, next, "2");
    wait_for_stall(&cluster, 1, "PostgreSQL is started when that has ended");

    drop(frozen);
    assert_eq!(cluster.wait_for_cluster(2), next);
    wait_for_rows(&cluster, 1, "2");
}

#[test]
fn a_stalled_replica_is_no_successor_and_a_manual_failover_fences_a_stopped_postmaster() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    cluster.start_all();
    let leader = cluster.wait_for_cluster(1);
    let replica = 1 - leader;
    cluster.sql(leader, "create table t (n int); insert into t values (1)").expect("commits are acknowledged");
    wait_for_rows(&cluster, replica, "1");

    let checkpointer = cluster.sql(replica, "select pid from pg_stat_activity where backend_type = 'checkpointer'");
    let checkpointer: u32 = checkpointer.expect("the replica answers").parse().expect("a pid");
    assert!(children(cluster.postmaster(replica).expect("it runs")).contains(&checkpointer));
    signal(checkpointer, Signal::STOP);
    cluster.configure(leader, &json!({"primary_stall_timeout": 4}));
    wait_for_stall(&cluster, replica, &format!("the checkpointer (pid {checkpointer}) is stopped"));
    assert_eq!(code(&cluster, replica, "/replica"), Some(503));

    signal(cluster.postmaster(leader).expect("it runs"), Signal::STOP);
    wait_for_stall(&cluster, leader, "does not answer a new connection; no other member can take over");
    cluster.configure(leader, &json!({"primary_stall_timeout": 0}));
    wait_for_stall(&cluster, leader, "primary_stall_timeout is 0");
    signal(checkpointer, Signal::CONT);
    wait("the replica is routed to again", || (code(&cluster, replica, "/replica") == Some(200)).then_some(()));
    assert_eq!(code(&cluster, leader, "/leader"), Some(200));

    let (output, exit) = cluster.ctl(replica, &["failover", "--force", "--candidate", &cluster.members[replica].name]);
    assert_eq!(exit, Some(0), "{output}");
    wait("writes resume", || cluster.sql(replica, "insert into t values (2)").ok());
    assert_eq!(cluster.wait_for_cluster(1), replica);
    wait_for_rows(&cluster, leader, "2");
}
