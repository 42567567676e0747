//! Starts that the agent refuses: it reports the reason and changes nothing.

use std::fs;

use crate::cluster::TestCluster;
use crate::dcs::DcsKind;

#[test]
fn all_configuration_errors_are_reported_at_once() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1);
    let text = fs::read_to_string(cluster.config(0)).unwrap();
    let text = text.replace("name: a\n", "").replace("data_dir:", "date_dir:");
    fs::write(cluster.config(0), text).unwrap();
    cluster.start(0);
    assert_eq!(cluster.wait_for_exit(0), Some(1));
    let log = cluster.log(0);
    assert!(log.contains("name") && log.contains("postgresql.data_dir"), "{log}");
    assert!(!cluster.base.join("pg-a").exists());
}

#[test]
fn data_of_another_cluster_is_left_alone() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    let change_scope = |cluster: &TestCluster, index: usize| {
        let text = fs::read_to_string(cluster.config(index)).unwrap();
        fs::write(cluster.config(index), text.replace("scope: test", "scope: other")).unwrap();
    };
    cluster.start(0);
    cluster.wait_for_cluster(0);
    assert_eq!(cluster.stop(0), Some(0));
    change_scope(&cluster, 1);
    cluster.start(1);
    cluster.wait_for_cluster(0);
    // The first member joins the second one's cluster with a data directory of another system ID.
    let control = cluster.base.join("pg-a/global/pg_control");
    let before = fs::read(&control).unwrap();
    change_scope(&cluster, 0);
    cluster.start(0);
    assert_eq!(cluster.wait_for_exit(0), Some(1));
    let log = cluster.log(0);
    assert!(log.contains("system ID mismatch"), "{log}");
    assert_eq!(fs::read(&control).unwrap(), before);
}

#[test]
fn two_agents_never_share_a_data_directory() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    cluster.start(0);
    let leader = cluster.wait_for_cluster(0);
    let postmaster = cluster.postmaster(leader);
    let text = fs::read_to_string(cluster.config(1)).unwrap();
    fs::write(cluster.config(1), text.replace("/pg-b", "/pg-a")).unwrap();
    cluster.start(1);
    assert_eq!(cluster.wait_for_exit(1), Some(1));
    let log = cluster.log(1);
    assert!(log.contains("another agent on this host manages the data directory"), "{log}");
    assert_eq!(cluster.postmaster(leader), postmaster);
}
