//! A replica whose disk hangs while the cluster changes around it.

use std::time::Duration;

use serde_json::{Value, json};

use crate::cluster::{TestCluster, poll_for, wait};
use crate::dcs::DcsKind;
use crate::testbed::disk::Disk;

#[test]
#[ignore = "make test-all"]
fn a_replica_that_cannot_write_its_new_upstream_keeps_reporting_and_follows_afterwards() {
    let disk;
    let mut cluster = TestCluster::new(DcsKind::Etcd, 3);
    disk = Disk::mount(&cluster.data_dir(2));
    let Some(disk) = &disk else { return tamada_testing::skip("a disk that hangs needs root and a loop device") };
    cluster.start(0);
    cluster.wait_for_cluster(0);
    [1, 2].into_iter().for_each(|index| cluster.start(index));
    cluster.wait_for_cluster(2);

    let frozen = disk.freeze();
    let _switchover = cluster.start_switchover(0, 1);
    wait("b is the primary", || cluster.sql(1, "create table t (n int)").ok());
    cluster.configure(1, &json!({"primary_stall_timeout": 6}));
    let code = || Some(serde_json::from_str::<Value>(&cluster.get(2, "/tamada/why")?.1).ok()?["code"].clone());
    wait("c reports the stall", || code().filter(|code| code == "stalled"));
    assert_eq!(poll_for(Duration::from_secs(3), || code().filter(|code| code != "stalled")), None);
    cluster.configure(1, &json!({"primary_stall_timeout": null, "pause": true}));
    wait("c still reads the DCS", || (cluster.status(2)?["pause"] == true).then_some(()));
    cluster.configure(1, &json!({"pause": null}));

    drop(frozen);
    assert_eq!(cluster.wait_for_cluster(2), 1);
    wait("c has the table", || cluster.sql(2, "table t").ok());
}
