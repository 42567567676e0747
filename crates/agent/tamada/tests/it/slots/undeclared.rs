//! Slots that clients make, in a cluster that limits their WAL.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::{Value, json};

use super::consume;
use crate::cluster::{TestCluster, bin_of, pg_bin, signal, wait};
use crate::conditions::Conditions;
use crate::dcs::DcsKind;

const LOGICAL: &str = "select pg_create_logical_replication_slot('cdc', 'test_decoding')";
const PHYSICAL: &str = "select pg_create_physical_replication_slot('barman', true)";

/// `a` leads. `None` is the default version of PostgreSQL.
fn start(major: Option<u32>, members: usize, settings: &Value) -> TestCluster {
    let mut cluster = TestCluster::with_short_ttl(DcsKind::Etcd, members);
    let programs = pg_bin().display().to_string();
    for index in 0..members {
        let text = std::fs::read_to_string(cluster.config(index)).expect("it was written");
        let text = text.replace(&programs, &major.map_or(programs.clone(), bin_of));
        let parameters =
            "wal_level: logical, wal_receiver_status_interval: 1s, max_slot_wal_keep_size: 1GB, shared_buffers";
        std::fs::write(cluster.config(index), text.replace("shared_buffers", parameters)).expect("it is writable");
    }
    cluster.start(0);
    cluster.wait_for_cluster(0);
    cluster.configure(0, settings);
    (1..members).for_each(|index| cluster.start(index));
    cluster.wait_for_cluster(members - 1);
    sql(&cluster, 0, "create table t (n int)");
    cluster
}

fn sql(cluster: &TestCluster, index: usize, query: &str) -> String {
    cluster.sql(index, query).unwrap_or_else(|error| panic!("{query}: {error}"))
}

/// Waits until the member has exactly these slots, apart from those of the members.
fn await_slots(cluster: &TestCluster, index: usize, names: &str) {
    let query =
        "select string_agg(slot_name, ' ' order by slot_name) from pg_replication_slots where length(slot_name) > 1";
    wait(&format!("member {index} has the slots '{names}'"), || {
        (cluster.sql(index, query).ok()? == names).then_some(())
    });
}

/// Waits until the standby has a usable copy of each of the primary's logical slots, which are read to their end.
fn await_copies(cluster: &TestCluster, primary: usize, standby: usize, count: usize) {
    let advance = "select pg_replication_slot_advance(slot_name, pg_current_wal_lsn()) from pg_replication_slots \
                   where plugin is not null";
    wait("the standby has usable copies", || {
        // A slot's `catalog_xmin` advances only after a checkpoint's record of the running transactions.
        cluster.sql(primary, "checkpoint").and_then(|_| cluster.sql(primary, advance)).ok()?;
        (cluster.status(standby)?["logical_slots"].as_array()?.len() == count).then_some(())
    });
}

fn await_published(cluster: &TestCluster, leader: usize, name: &str, is_listed: bool) {
    wait("the leader has published its slots", || {
        let status = cluster.etcdctl(&["get", "--print-value-only", "/service/test/status"]);
        let status: Value = serde_json::from_str(&status).ok()?;
        (cluster.leader() == Some(leader) && status["undeclared_slots"].get(name).is_some() == is_listed).then_some(())
    });
}

fn await_row(cluster: &TestCluster, index: usize, row: u32) {
    let query = format!("select count(*) from t where n = {row}");
    wait("the standby has the row", || (cluster.sql(index, &query).ok()? == "1").then_some(()));
}

fn slots_survive_a_failover(major: Option<u32>, settings: &Value) {
    let mut cluster = start(major, 2, settings);
    let is_native = sql(&cluster, 0, "select current_setting('server_version_num')::int >= 170000") == "t";
    let before = cluster.postmaster(1);
    sql(&cluster, 0, PHYSICAL);
    sql(&cluster, 0, LOGICAL);
    await_copies(&cluster, 0, 1, 1);
    assert_eq!(cluster.postmaster(1) == before, is_native, "only the agent's copy needs a restart");
    cluster.wait_for_cluster(1);
    await_slots(&cluster, 1, "barman cdc");
    sql(&cluster, 0, "insert into t values (1)");
    assert_eq!(consume(&cluster, 0), Ok(vec![1]));

    if !is_native {
        // The standby has restarted within the hour, so it gets no copy of this one.
        sql(&cluster, 0, "select pg_create_logical_replication_slot('late', 'test_decoding')");
        wait("doctor names the slot", || {
            cluster.output("doctor").find("b has no usable copy of the logical slot late")
        });
    }
    sql(&cluster, 0, "insert into t values (2)");
    await_row(&cluster, 1, 2);
    let needed = sql(&cluster, 0, "select restart_lsn from pg_replication_slots where slot_name = 'barman'");
    if settings["synchronous_mode"].is_string() {
        wait("b is synchronous", || (cluster.status(1)?["quorum_standby"] == true).then_some(()));
    }

    cluster.kill_host(0);
    wait("the standby is promoted", || cluster.sql(1, "insert into t values (3)").ok());
    let seen = consume(&cluster, 1).expect("the slot can be used");
    assert!(seen.ends_with(&[2, 3]), "{seen:?}");
    let retains = format!("select restart_lsn <= '{needed}' from pg_replication_slots where slot_name = 'barman'");
    assert_eq!(sql(&cluster, 1, &retains), "t");
    if !is_native {
        let event = cluster.event("of the loss", |event| event["kind"] == "slot-not-carried-over");
        assert_eq!(event["subject"], "late");
    }
    await_slots(&cluster, 1, "barman cdc");
}

#[test]
fn a_tools_slots_survive_a_failover_and_one_without_a_copy_is_an_event() {
    slots_survive_a_failover(None, &json!({"synchronous_mode": "quorum"}));
}

#[test]
#[ignore = "make test-all"]
fn postgresql_copies_a_tools_slot_in_any_mode() {
    if tamada_testing::majors().is_some() {
        slots_survive_a_failover(Some(17), &json!({"synchronous_mode": false}));
        slots_survive_a_failover(
            Some(18),
            &json!({"synchronous_mode": "quorum", "manage_synchronized_standby_slots": true}),
        );
    }
}

#[test]
#[ignore = "make test-all"]
fn a_tools_slot_does_not_cost_an_idle_declared_one_its_copy() {
    if tamada_testing::majors().is_none() {
        return;
    }
    let slots = json!({"cdc": {"type": "logical", "database": "postgres", "plugin": "test_decoding"}});
    let settings = json!({"synchronous_mode": "quorum", "manage_synchronized_standby_slots": true, "slots": slots});
    let mut cluster = start(Some(18), 2, &settings);
    await_copies(&cluster, 0, 1, 1);
    sql(&cluster, 0, "insert into t values (1)");
    sql(&cluster, 0, "select pg_create_logical_replication_slot('tool', 'test_decoding')");
    wait("the standby has both copies, although nothing reads cdc", || {
        let advance = "select pg_replication_slot_advance('tool', pg_current_wal_lsn())";
        cluster.sql(0, "checkpoint").and_then(|_| cluster.sql(0, advance)).ok()?;
        let status = cluster.status(1)?;
        (status["logical_slots"].as_array()?.len() == 2 && status["quorum_standby"] == true).then_some(())
    });
    cluster.kill_host(0);
    wait("the standby is promoted", || cluster.sql(1, "insert into t values (2)").ok());
    assert_eq!(consume(&cluster, 1), Ok(vec![1, 2]));
}

fn a_dropped_slot_never_returns(major: u32) {
    let mut cluster = start(Some(major), 2, &json!({"maximum_lag_on_failover": 1 << 30}));
    let drop_on = |cluster: &TestCluster, primary: usize, names: [&str; 2]| {
        for name in names {
            sql(cluster, primary, &format!("select pg_drop_replication_slot('{name}')"));
            await_published(cluster, primary, name, false);
        }
    };
    for n in 1..=3 {
        sql(&cluster, 0, &format!("select pg_create_logical_replication_slot('l{n}', 'test_decoding')"));
        sql(&cluster, 0, &format!("select pg_create_physical_replication_slot('p{n}', true)"));
    }
    await_copies(&cluster, 0, 1, 3);
    await_slots(&cluster, 1, "l1 l2 l3 p1 p2 p3");
    drop_on(&cluster, 0, ["l1", "p1"]);
    await_slots(&cluster, 1, "l2 l3 p2 p3");

    // The standby misses the drop, and is promoted without having followed that primary again.
    cluster.kill_host(1);
    drop_on(&cluster, 0, ["l2", "p2"]);
    cluster.kill_host(0);
    cluster.start(1);
    wait("b is promoted", || cluster.sql(1, "insert into t values (1)").ok());
    await_slots(&cluster, 1, "l3 p3");
    await_published(&cluster, 1, "l3", true);

    // So does the former primary, whose slots were the originals.
    drop_on(&cluster, 1, ["l3", "p3"]);
    cluster.kill_host(1);
    cluster.start(0);
    wait("a runs, and b has lost the lock", || {
        let is_unlocked = cluster.etcdctl(&["get", "--print-value-only", "/service/test/leader"]).trim() != "b";
        cluster.sql(0, "select 1").ok().filter(|_| is_unlocked)
    });
    cluster.output("failover --candidate a --force");
    wait("a is promoted", || cluster.sql(0, "insert into t values (2)").ok());
    await_slots(&cluster, 0, "");
    assert!(!cluster.output("events").contains("not carried over"));
}

#[test]
#[ignore = "make test-all"]
fn a_slot_that_was_dropped_while_a_member_was_down_never_returns() {
    if tamada_testing::majors().is_some() {
        [15, 17].into_iter().for_each(a_dropped_slot_never_returns);
    }
}

#[test]
#[ignore = "make test-all"]
fn the_standbys_restart_one_at_a_time_and_the_slot_survives_a_crash_and_a_switchover() {
    let Some(_) = tamada_testing::majors() else { return };
    let cluster = start(Some(15), 3, &json!({"synchronous_mode": "quorum"}));
    sql(&cluster, 0, LOGICAL);
    for standby in [1, 2] {
        await_copies(&cluster, 0, standby, 1);
    }
    let started = |index| {
        let query = "select extract(epoch from pg_postmaster_start_time())";
        wait("it runs", || cluster.sql(index, query).ok()?.parse::<f64>().ok())
    };
    assert!((started(1) - started(2)).abs() > 3.0, "the second announces its restart when the first is back");

    sql(&cluster, 0, "insert into t values (1)");
    let crashed = cluster.postmaster(0);
    cluster.kill_postgres(0);
    wait("it has restarted", || cluster.postmaster(0).filter(|pid| Some(*pid) != crashed));
    let primary = cluster.wait_for_cluster(2);
    sql(&cluster, primary, "insert into t values (2)");
    let next = (primary + 1) % 3;
    wait("the candidate is synchronous", || (cluster.status(next)?["quorum_standby"] == true).then_some(()));
    cluster.switch_over(primary, next);
    assert_eq!(cluster.wait_for_cluster(2), next);
    assert_eq!(consume(&cluster, next), Ok(vec![1, 2]));
    await_slots(&cluster, primary, "cdc");
}

#[test]
#[ignore = "make test-all"]
fn a_leader_that_is_stopped_waits_for_the_copy_of_a_new_slot() {
    stop_after_a_new_slot(&json!(false));
}

#[test]
#[ignore = "make test-all"]
fn a_leader_that_is_stopped_waits_until_its_standby_is_synchronous_again() {
    stop_after_a_new_slot(&json!(true));
}

#[test]
#[ignore = "make test-all"]
fn a_leader_that_is_stopped_waits_until_its_standby_is_in_the_quorum_again() {
    stop_after_a_new_slot(&json!("quorum"));
}

fn stop_after_a_new_slot(synchronous_mode: &Value) {
    let Some(_) = tamada_testing::majors() else { return };
    let mut cluster = start(Some(15), 2, &json!({"synchronous_mode": synchronous_mode}));
    if *synchronous_mode != json!(false) {
        wait("b is synchronous", || cluster.etcdctl(&["get", "/service/test/sync"]).find("\"b\""));
    }
    sql(&cluster, 0, LOGICAL);
    sql(&cluster, 0, "insert into t values (1)");
    await_published(&cluster, 0, "cdc", true);
    wait("the standby lacks the copy", || (cluster.status(1)?["logical_slots"] == json!([])).then_some(()));
    assert_eq!(cluster.stop(0), Some(0));
    assert!(!cluster.log(0).contains("stopping although"));
    wait("the standby is promoted", || cluster.sql(1, "insert into t values (2)").ok());
    assert_eq!(consume(&cluster, 1), Ok(vec![1, 2]));
}

#[test]
#[ignore = "make test-all"]
fn a_leader_that_is_stopped_at_once_waits_for_a_standby_that_does_not_answer() {
    let Some(_) = tamada_testing::majors() else { return };
    let mut cluster = start(Some(15), 2, &json!({"synchronous_mode": false, "ttl": 30, "retry_timeout": 10}));
    wait("b has published its start", || cluster.etcdctl(&["get", "/service/test/members/b"]).find("\"running\""));
    cluster.freeze_agent(1);
    // The leader learns of the slot and of the signal together.
    cluster.freeze_agent(0);
    sql(&cluster, 0, LOGICAL);
    sql(&cluster, 0, "insert into t values (1)");
    signal(cluster.members[0].agent_pid().expect("it runs"), Signal::TERM);
    cluster.thaw_agent(0);
    let waits = "b has not confirmed its copy of the logical slot cdc";
    wait("the stop waits", || cluster.log(0).find(waits));
    cluster.thaw_agent(1);
    wait("the standby is promoted", || cluster.sql(1, "insert into t values (2)").ok());
    assert_eq!(consume(&cluster, 1), Ok(vec![1, 2]));
    assert_eq!(cluster.stop(0), Some(0));
}

#[test]
fn a_leader_that_is_stopped_waits_for_a_slot_that_it_cannot_publish_yet() {
    let mut cluster = start(None, 2, &json!({"synchronous_mode": false, "ttl": 30, "retry_timeout": 10}));
    wait("b has published its start", || cluster.etcdctl(&["get", "/service/test/members/b"]).find("\"running\""));
    wait("a has published its position", || cluster.etcdctl(&["get", "/service/test/status"]).find("optime"));
    cluster.refuse_dcs_writes();
    sql(&cluster, 0, LOGICAL);
    signal(cluster.members[0].agent_pid().expect("it runs"), Signal::TERM);
    wait("the stop waits", || cluster.log(0).find("copy of the logical slot cdc"));
    let status = cluster.etcdctl(&["get", "/service/test/status"]);
    assert!(status.contains("optime") && !status.contains("cdc"), "{status}");
    cluster.etcdctl(&["alarm", "disarm"]);
    assert_eq!(cluster.stop(0), Some(0));
}

#[test]
#[ignore = "make test-all"]
fn a_stop_waits_neither_for_a_stopped_standby_nor_for_one_with_its_copy() {
    let mut cluster = start(None, 3, &json!({"synchronous_mode": false}));
    cluster.stop(2);
    sql(&cluster, 0, LOGICAL);
    await_copies(&cluster, 0, 1, 1);
    wait("b streams again", || (cluster.status(1)?["replication_state"] == "streaming").then_some(()));
    assert_eq!(cluster.stop(0), Some(0));
    let log = cluster.log(0);
    // On a busy machine, b may miss one request.
    for text in ["signal: c ", "signal: b has no usable", "stopping although"] {
        assert!(!log.contains(text), "{text}: {log}");
    }
}

#[test]
#[ignore = "make test-all"]
fn a_stop_waits_for_no_copy_without_the_dcs() {
    let mut cluster = start(None, 2, &json!({"synchronous_mode": false, "failsafe_mode": true, "ttl": 30}));
    wait("b is in the failsafe key", || cluster.etcdctl(&["get", "/service/test/failsafe"]).find("\"b\""));
    cluster.dcs.kill();
    sql(&cluster, 0, LOGICAL);
    let began = Instant::now();
    cluster.stop(0);
    assert!(cluster.log(0).contains("stopping although"));
    assert!(began.elapsed() < Duration::from_secs(30), "{:?}", began.elapsed());
}

#[test]
#[ignore = "make test-all"]
fn without_a_limit_an_idle_slot_is_dropped_with_an_event() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1);
    cluster.start(0);
    cluster.wait_for_cluster(0);
    sql(&cluster, 0, PHYSICAL);
    cluster.event("of the drop", |event| event["kind"] == "undeclared-slot-dropped" && event["subject"] == "barman");
    await_slots(&cluster, 0, "");
}
