//! Failsafe mode: the DCS is unreachable for longer than a lease.

use std::time::Duration;

use serde_json::json;

use crate::cluster::{TestCluster, clock, wait};
use crate::dcs::DcsKind;

/// A cluster in which every member has read the failsafe topology.
fn in_failsafe_mode() -> (TestCluster, usize) {
    let mut cluster = TestCluster::with_short_ttl(DcsKind::Etcd, 3);
    cluster.start_all();
    let leader = cluster.wait_for_cluster(2);
    cluster.configure(leader, &json!({"failsafe_mode": true}));
    cluster.wait_for_failsafe_mode();
    cluster.sql(leader, "create table t (n int)").expect("it is writable");
    (cluster, leader)
}

fn is_active(cluster: &TestCluster, index: usize) -> bool {
    cluster.status(index).is_some_and(|status| status["failsafe_mode_is_active"] == true)
}

#[test]
fn the_primary_survives_a_dcs_outage_if_all_members_acknowledge() {
    let (mut cluster, leader) = in_failsafe_mode();
    let postmaster = cluster.postmaster(leader);
    let mut rows = 0;
    let mut write = |cluster: &TestCluster| {
        rows += 1;
        cluster.sql(leader, &format!("insert into t values ({rows})")).expect("not one write fails");
        assert_eq!(cluster.get(leader, "/primary").map(|(code, _)| code), Some(200), "the health check keeps passing");
        rows
    };

    cluster.dcs.kill();
    let gone = clock();
    while gone.elapsed() < cluster.ttl() * 3 / 2 {
        write(&cluster);
    }
    assert!((0..3).all(|index| is_active(&cluster, index)), "all members report failsafe mode as active");

    // Writes continue while the members reconnect and recreate their keys.
    cluster.start_dcs();
    let back = clock();
    while is_active(&cluster, leader) || back.elapsed() < Duration::from_secs(2) {
        write(&cluster);
    }
    let rows = write(&cluster);
    assert_eq!(cluster.wait_for_cluster(2), leader);
    assert_eq!(cluster.postmaster(leader), postmaster);
    assert_eq!(cluster.sql(leader, "select count(*) from t"), Ok(rows.to_string()));
}

#[test]
fn with_a_member_lost_the_primary_demotes_before_its_lease_ends() {
    let (mut cluster, leader) = in_failsafe_mode();
    cluster.kill_host((leader + 1) % 3);
    cluster.dcs.kill();
    let gone = clock();
    wait("it takes no writes any more", || cluster.sql(leader, "insert into t values (1)").err());
    assert!(gone.elapsed() < cluster.ttl(), "after {:?}", gone.elapsed());
    wait("readers are served", || cluster.sql(leader, "select count(*) from t").ok());

    cluster.start_dcs();
    let back = clock();
    let next = wait("a member is the primary", || cluster.leader());
    wait("it is writable", || cluster.sql(next, "insert into t values (2)").ok());
    assert!(back.elapsed() < 2 * cluster.ttl() + Duration::from_secs(5), "after {:?}", back.elapsed());
}

#[test]
#[ignore = "make test-all"]
fn with_quorum_failsafe_the_primary_survives_the_loss_of_a_member() {
    let (mut cluster, leader) = in_failsafe_mode();
    cluster.configure(leader, &json!({"failsafe_mode": "quorum", "synchronous_mode": "quorum"}));
    wait("both standbys are in the quorum", || {
        let is_logged =
            cluster.log(leader).contains("Failsafe mode now needs acknowledgements from a quorum of members");
        (is_logged && cluster.listed("/quorum").count() == 2).then_some(())
    });
    cluster.kill_host((leader + 1) % 3);
    cluster.dcs.kill();
    let gone = clock();
    while gone.elapsed() < cluster.ttl() * 5 / 2 {
        cluster.sql(leader, "insert into t values (1)").expect("not one write fails");
    }
    assert!(is_active(&cluster, leader));
    cluster.start_dcs();
    assert_eq!(cluster.wait_for_cluster(1), leader);
}
