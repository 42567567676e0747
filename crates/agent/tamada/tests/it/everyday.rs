//! Routine operation: bootstrap, switchover, restart, reinitialization, pause and shutdown.

use crate::cluster::{TestCluster, wait};

over_each_store! {
    bootstrap_switchover_restart_reinit_and_pause: 3,
    #[ignore = "make test-all"]
    members_stopped_and_started_in_any_order_converge: 3,
}

fn bootstrap_switchover_restart_reinit_and_pause(mut cluster: TestCluster) {
    cluster.start_all();
    let leader = cluster.wait_for_cluster(2);
    cluster.sql(leader, "create table t (n int); insert into t values (1)").expect("the primary is writable");

    let candidate = (leader + 1) % 3;
    let (from, to) = (cluster.members[leader].name.clone(), cluster.members[candidate].name.clone());
    let (code, body) =
        cluster.post(leader, "/switchover", &format!("{{\"leader\":\"{from}\",\"candidate\":\"{to}\"}}")).unwrap();
    assert_eq!((code, body.as_str()), (200, format!("Successfully switched over to \"{to}\"").as_str()));
    assert_eq!(cluster.wait_for_cluster(2), candidate);
    assert_eq!(cluster.sql(candidate, "insert into t values (2) returning n").as_deref(), Ok("2"));
    wait("the old primary follows", || (cluster.sql(leader, "select count(*) from t").ok()? == "2").then_some(()));

    // The table shows both replicas as streaming after their next HA cycle.
    wait("the table shows a leader and two streaming replicas", || {
        let (table, code) = cluster.ctl(0, &["list"]);
        assert_eq!(code, Some(0), "{table}");
        (table.contains("Leader") && table.matches("streaming").count() == 2).then_some(())
    });

    let (code, body) = cluster.post(leader, "/restart", "{}").unwrap();
    assert_eq!((code, body.as_str()), (200, "restarted successfully"));
    let (code, body) = cluster.post(candidate, "/restart", "{}").unwrap();
    assert_eq!((code, body.as_str()), (200, "restarted successfully"));
    assert_eq!(cluster.wait_for_cluster(2), candidate);

    let before = wait("the replica runs", || cluster.postmaster(leader));
    let (code, body) = cluster.post(leader, "/reinitialize", "{}").unwrap();
    assert_eq!((code, body.as_str()), (200, "reinitialize started"));
    wait("the reinitialized replica starts", || cluster.postmaster(leader).filter(|pid| *pid != before));
    wait("the reinitialized replica streams", || {
        (cluster.status(leader)?["replication_state"] == "streaming").then_some(())
    });
    let (code, body) = cluster.post(candidate, "/reinitialize", "{}").unwrap();
    assert_eq!((code, body.as_str()), (503, "I am the leader, can not reinitialize"));

    let (output, code) = cluster.ctl(0, &["pause", "--wait"]);
    assert_eq!(code, Some(0), "{output}");
    let third = (leader + 2) % 3;
    // The clone has ended a segment, which is more than `maximum_lag_on_failover`.
    cluster.wait_for_replay(third, &cluster.sql(candidate, "select pg_current_wal_lsn()").unwrap());
    let request = format!("{{\"candidate\":\"{}\"}}", cluster.members[third].name);
    // On a loaded machine the candidate may answer too late for the first request.
    wait("the failover is accepted", || cluster.post(third, "/failover", &request).filter(|(code, _)| *code != 412));
    wait("a manual failover promotes in pause", || cluster.sql(third, "insert into t values (3)").ok());
    let (output, code) = cluster.ctl(0, &["resume", "--wait"]);
    assert_eq!(code, Some(0), "{output}");
}

fn members_stopped_and_started_in_any_order_converge(mut cluster: TestCluster) {
    // A member that is stopped just after its promotion leaves an unpublished timeline, whose ID the next primary
    // reuses. That member can only be reinitialized, which this setting allows.
    (0..3).for_each(|index| cluster.write_configuration(index, "  remove_data_directory_on_diverged_timelines: true"));
    cluster.start_all();
    let leader = cluster.wait_for_cluster(2);
    cluster.sql(leader, "create table t (n int); insert into t values (1)").expect("the primary is writable");
    // The leader stops first, so that another member takes over before it is stopped too.
    assert_eq!(cluster.stop(leader), Some(0));
    for index in 0..3 {
        cluster.stop(index);
    }
    // The former leader starts first.
    cluster.start(leader);
    for index in (0..3).filter(|index| *index != leader) {
        cluster.start(index);
    }
    let now = cluster.wait_for_cluster(2);
    assert_eq!(cluster.sql(now, "select n from t").as_deref(), Ok("1"));
}
