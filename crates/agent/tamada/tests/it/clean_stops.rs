//! A leader that has stopped cleanly, and that no member has replaced, keeps its unlogged tables.

use std::fs;
use std::process::Command;

use serde_json::json;

use crate::cluster::{TestCluster, wait};
use crate::dcs::DcsKind;
use crate::went_back::{archive_row, backed_up, disks, wait_for_text};

const A: usize = 0;
const UNLOGGED: &str = "create unlogged table u as select generate_series(1, 1000) n";

fn unlogged_rows(cluster: &TestCluster, member: usize) -> String {
    wait("the member takes writes", || cluster.sql(member, "select txid_current()").ok());
    cluster.sql(member, "select count(*) from u").unwrap()
}

/// Two database hosts and a witness, with quorum commit. Returns the leader and its standby too.
fn as_from_init() -> (TestCluster, usize, usize) {
    let mut cluster = TestCluster::new(DcsKind::Embedded { witnesses: 1 }, 2);
    cluster.start_all();
    let leader = cluster.wait_for_cluster(1);
    cluster.wait_for_nodes(&[0, 1, 2], &[]);
    cluster.configure(leader, &json!({"synchronous_mode": "quorum"}));
    wait_for_standby(&cluster, leader);
    cluster.sql(leader, UNLOGGED).unwrap();
    (cluster, leader, 1 - leader)
}

fn wait_for_standby(cluster: &TestCluster, leader: usize) {
    let standbys = "select count(*) from pg_stat_replication where sync_state = 'quorum'";
    wait("the standby confirms commits", || cluster.sql(leader, standbys).ok().filter(|count| count == "1"));
}

#[test]
fn a_stop_and_start_of_all_hosts_keeps_unlogged_rows_in_either_order() {
    let (mut cluster, leader, standby) = as_from_init();
    for order in [[leader, standby], [standby, leader]] {
        cluster.stop(standby);
        wait("the leader commits alone", || {
            cluster.sql(leader, "show synchronous_standby_names").ok().filter(String::is_empty)
        });
        cluster.stop(leader);
        cluster.stop_witness(0);
        cluster.start_witness(0);
        for member in order {
            cluster.start(member);
            wait("its server runs", || cluster.sql(member, "select").ok());
        }
        assert_eq!(unlogged_rows(&cluster, leader), "1000");
        wait_for_standby(&cluster, leader);
    }
}

#[test]
#[ignore = "make test-all"]
fn a_leader_that_has_lost_the_store_keeps_unlogged_rows_also_through_a_restart_of_its_agent() {
    let (mut cluster, leader, standby) = as_from_init();
    cluster.stop(standby);
    for restarts in [false, true] {
        cluster.stop_witness(0);
        wait_for_text(&cluster, leader, "why", "stays stopped");
        assert_eq!(cluster.postmaster(leader), None);
        if restarts {
            cluster.stop(leader);
            cluster.start(leader);
        }
        cluster.start_witness(0);
        assert_eq!(unlogged_rows(&cluster, leader), "1000");
    }
    cluster.start(standby);
    wait_for_standby(&cluster, leader);
}

#[test]
#[ignore = "make test-all"]
fn a_leader_that_was_replaced_follows_its_successor() {
    let (mut cluster, leader, standby) = as_from_init();
    wait("the standby may take over", || cluster.listed("/quorum").next());
    cluster.stop(leader);
    assert_eq!(unlogged_rows(&cluster, standby), "0");
    cluster.stop(standby);
    cluster.start(leader);
    let in_recovery = wait("its server runs", || cluster.sql(leader, "select pg_is_in_recovery()").ok());
    assert_eq!(in_recovery, "t");
    cluster.start(standby);
    assert_eq!(cluster.wait_for_cluster(1), standby);
}

/// The snapshot is of the stopped host with its store, so only the repository shows that the timeline went on.
#[test]
#[ignore = "make test-all"]
fn a_reverted_host_does_not_resume_a_timeline_that_goes_on_in_the_repository() {
    let mut cluster = backed_up(1, DcsKind::Embedded { witnesses: 0 }, |_| ());
    cluster.sql(A, UNLOGGED).unwrap();
    let first = archive_row(&cluster, A, 2);
    cluster.stop(A);
    for disk in disks(&cluster) {
        assert!(
            Command::new("cp").arg("-aT").arg(&disk).arg(disk.with_extension("snapshot")).status().unwrap().success()
        );
    }
    cluster.start(A);
    assert_eq!(archive_row(&cluster, A, 3)[..8], first[..8]);
    assert_eq!(unlogged_rows(&cluster, A), "1000");

    cluster.stop(A);
    for disk in disks(&cluster) {
        fs::remove_dir_all(&disk).unwrap();
        fs::rename(disk.with_extension("snapshot"), disk).unwrap();
    }
    cluster.start(A);
    assert!(archive_row(&cluster, A, 4)[..8] > first[..8]);
    assert_eq!(cluster.sql(A, "select array_agg(n order by n) from t").unwrap(), "{1,2,4}");
    wait_for_text(&cluster, A, "events", "history-abandoned");
}
