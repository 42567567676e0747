//! Recovery after the loss of a primary, its host, an agent or the DCS.

mod acknowledged;

use rustix::process::Signal;

use crate::cluster::{TestCluster, wait};
use crate::dcs::DcsKind;
use crate::processes::signal;

over_each_store! {
    a_lost_primary_is_replaced_and_rejoins_by_itself: 3,
    an_interrupted_bootstrap_starts_again: 1,
    #[ignore = "make test-all"]
    a_bootstrap_interrupted_after_initdb_is_finished: 2,
    an_agent_killed_and_restarted_finds_its_primary_running: 2,
    #[ignore = "make test-all"]
    an_orphaned_primary_is_stopped_while_the_dcs_is_unreachable: 2,
    a_primary_is_demoted_during_a_dcs_outage_and_recovers: 2,
}

fn a_lost_primary_is_replaced_and_rejoins_by_itself(mut cluster: TestCluster) {
    cluster.start_all();
    let first = cluster.wait_for_cluster(2);
    cluster.sql(first, "create table t (n int); insert into t values (1)").expect("the primary is writable");

    // After the loss of only the postmaster, the same member remains the leader.
    let before = cluster.postmaster(first).expect("it runs");
    cluster.kill_postgres(first);
    wait("the postmaster is a new one", || cluster.postmaster(first).filter(|pid| *pid != before));
    wait("it is writable again", || cluster.sql(first, "insert into t values (2)").ok());
    assert_eq!(cluster.wait_for_cluster(2), first);

    // After the loss of the host, another member is promoted. Rows that were not replicated would be lost, so wait for
    // them.
    for index in 0..3 {
        wait("the member has all rows", || (cluster.sql(index, "select count(*) from t").ok()? == "2").then_some(()));
    }
    cluster.kill_host(first);
    let second = wait("another member is the primary", || cluster.leader().filter(|index| *index != first));
    wait("it is writable", || cluster.sql(second, "insert into t values (3)").ok());

    // The former primary rejoins without an operator.
    cluster.start(first);
    assert_eq!(cluster.wait_for_cluster(2), second);
    assert_eq!(cluster.sql(second, "select count(*) from t").as_deref(), Ok("3"));
    wait("the old primary has everything", || {
        (cluster.sql(first, "select count(*) from t").ok()? == "3").then_some(())
    });
}

fn an_interrupted_bootstrap_starts_again(mut cluster: TestCluster) {
    cluster.use_real_initdb();
    cluster.start(0);
    wait("initdb is at work", || cluster.base.join("pg-a/.tamada-staging/base").exists().then_some(()));
    cluster.kill_agent(0);
    cluster.start(0);
    assert_eq!(cluster.wait_for_cluster(0), 0);
    assert_eq!(cluster.sql(0, "select count(*) from pg_roles where rolname = 'replicator'").as_deref(), Ok("1"));
}

fn a_bootstrap_interrupted_after_initdb_is_finished(mut cluster: TestCluster) {
    cluster.start_all();
    let first = wait("PostgreSQL is starting", || (0..2).find(|index| cluster.postmaster(*index).is_some()));
    cluster.kill_host(first);
    cluster.start(first);
    assert_eq!(cluster.wait_for_cluster(1), first);
}

fn an_agent_killed_and_restarted_finds_its_primary_running(mut cluster: TestCluster) {
    cluster.start_all();
    let leader = cluster.wait_for_cluster(1);
    let postmaster = cluster.postmaster(leader);
    cluster.kill_agent(leader);
    cluster.start(leader);
    assert_eq!(cluster.wait_for_cluster(1), leader);
    assert_eq!(cluster.postmaster(leader), postmaster);
}

fn an_orphaned_primary_is_stopped_while_the_dcs_is_unreachable(mut cluster: TestCluster) {
    cluster.start_all();
    let leader = cluster.wait_for_cluster(1);
    cluster.kill_agent(leader);
    cluster.freeze_dcs_for(leader);
    cluster.start(leader);
    wait("the orphaned primary is stopped", || cluster.sql(leader, "select 1").is_err().then_some(()));
    cluster.thaw_dcs_for(leader);
    let leader = cluster.wait_for_cluster(1);
    cluster.sql(leader, "create table t (n int)").expect("writable again");
}

fn a_primary_is_demoted_during_a_dcs_outage_and_recovers(mut cluster: TestCluster) {
    cluster.start_all();
    let leader = cluster.wait_for_cluster(1);
    cluster.freeze_dcs_for(leader);
    wait("the primary is read-only", || {
        let state = cluster.sql(leader, "select pg_is_in_recovery()");
        (cluster.get(leader, "/primary")?.0 == 503 && state.ok()? == "t").then_some(())
    });
    cluster.thaw_dcs_for(leader);
    let leader = cluster.wait_for_cluster(1);
    cluster.sql(leader, "create table t (n int)").expect("writable again");
}

#[test]
fn stopping_the_leader_loses_nothing() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    cluster.start_all();
    let first = cluster.wait_for_cluster(1);
    cluster.sql(first, "create table t (n int)").expect("the primary is writable");
    assert_eq!(cluster.stop(first), Some(0));
    let history = wait("the other member is the leader", || {
        let history = cluster.get(1 - first, "/history")?.1;
        history.contains("no recovery target specified").then_some(history)
    });
    assert!(!history.contains("lost"), "{history}");
    assert!(cluster.status(1 - first).expect("it answers")["at_stake"].is_null());
}

#[test]
fn data_loss_is_reported_when_the_former_primary_rejoins() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    cluster.start_all();
    let first = cluster.wait_for_cluster(1);
    let second = 1 - first;
    cluster.sql(first, "create table t (n int)").expect("the primary is writable");
    wait("the standby has it", || cluster.sql(second, "select count(*) from t").ok());
    let receiver = cluster.wal_receiver(second);

    // The frozen WAL receiver stores nothing more, and the data in its socket is lost when it is killed.
    signal(receiver, Signal::STOP);
    for n in 0..3 {
        cluster.sql(first, &format!("insert into t values ({n})")).expect("the primary is writable");
    }
    cluster.kill_host(first);
    signal(receiver, Signal::KILL);
    wait("the other member is the leader", || cluster.leader().filter(|index| *index == second));
    wait("it is writable", || cluster.sql(second, "insert into t values (3)").ok());
    assert_eq!(cluster.sql(second, "select count(*) from t").as_deref(), Ok("1"));
    wait("the new leader reports the potential data loss", || {
        let at_stake = cluster.status(second)?["at_stake"]["from"].as_u64()?;
        let expected =
            format!("no recovery target specified; may have lost what {} wrote after ", cluster.members[first].name);
        (at_stake > 0 && cluster.get(second, "/history")?.1.contains(&expected)).then_some(())
    });

    cluster.start(first);
    assert_eq!(cluster.wait_for_cluster(1), second);
    let status = cluster.status(first).expect("it answers");
    assert_eq!(status["discarded"]["transactions"], 3, "{status}");
    let log = cluster.log(first);
    assert!(log.contains("discarded what the leader lacks from timeline 1 on: 3 transactions, "), "{log}");
    wait("/history shows the loss", || {
        cluster.get(second, "/history")?.1.contains("no recovery target specified; lost 3 transactions, ").then_some(())
    });
}
