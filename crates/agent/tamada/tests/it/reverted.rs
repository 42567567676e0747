//! The primary's host is put back to a snapshot.

use std::fs;
use std::process::Command;

use serde_json::json;

use crate::cluster::{TestCluster, wait};
use crate::dcs::DcsKind;

const A: usize = 0;
const B: usize = 1;

fn take_snapshot(cluster: &TestCluster) {
    cluster.sql(A, "checkpoint").unwrap();
    let data = cluster.data_dir(A);
    let copy = || Command::new("cp").arg("-aT").arg(&data).arg(data.with_extension("snapshot")).status().unwrap();
    wait("no file vanishes during the copy", || copy().success().then_some(()));
}

fn revert(cluster: &mut TestCluster) {
    cluster.kill_host(A);
    let data = cluster.data_dir(A);
    fs::remove_dir_all(&data).unwrap();
    fs::rename(data.with_extension("snapshot"), data).unwrap();
}

fn assert_rows_on_both(cluster: &TestCluster, count: &str) {
    cluster.wait_for_cluster(1);
    for member in [A, B] {
        wait("the member has every row", || {
            cluster.sql(member, "select count(*) from t").ok().filter(|rows| rows == count)
        });
    }
}

/// In the first round, a checkpoint of the reverted data would lie where the real shutdown checkpoint does. In the
/// second, a is back before its lock has expired.
#[test]
fn a_reverted_primary_ends_with_every_row_after_a_switchover_and_with_the_lock() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    cluster.start(A);
    cluster.wait_for_cluster(0);
    let parameters = json!({"archive_mode": "on", "archive_command": "true"});
    cluster.configure_and_restart(A, &json!({"postgresql": {"parameters": parameters}}));
    cluster.start(B);
    cluster.wait_for_cluster(1);
    let switch_over = |cluster: &TestCluster, to: usize| {
        cluster.switch_over(1 - to, to);
        cluster.wait_for_cluster(1);
    };
    let write = |cluster: &TestCluster| cluster.sql(A, "insert into t select generate_series(1, 1000)").unwrap();
    cluster.sql(A, "create table t (i int)").unwrap();

    take_snapshot(&cluster);
    write(&cluster);
    switch_over(&cluster, B);
    revert(&mut cluster);
    cluster.start(A);
    assert_rows_on_both(&cluster, "1000");

    switch_over(&cluster, A);
    take_snapshot(&cluster);
    write(&cluster);
    assert_rows_on_both(&cluster, "2000");
    revert(&mut cluster);
    cluster.start(A);
    wait("b leads", || cluster.leader().filter(|leader| *leader == B));
    assert_rows_on_both(&cluster, "2000");
    assert!(!["pg_rewind", "reinitializ"].iter().any(|text| cluster.log(A).contains(text)));
}
