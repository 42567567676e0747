//! Replication slots across failovers, cascading replication, and a member that does not stream.

mod undeclared;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::cluster::{TestCluster, pg_bin, wait};
use crate::dcs::DcsKind;
use crate::processes::signal;

/// The numbers that were inserted since the last call, read from the logical slot.
fn consume(cluster: &TestCluster, index: usize) -> Result<Vec<u32>, String> {
    let changes = "select data from pg_logical_slot_get_changes('cdc', null, null) where data like 'table%'";
    let number = |line: &str| line.rsplit(':').next()?.parse().ok();
    Ok(cluster.sql(index, changes)?.lines().filter_map(number).collect())
}

fn has_slot(cluster: &TestCluster, index: usize) -> Option<()> {
    let slot = cluster.sql(index, "select plugin from pg_replication_slots where slot_name = 'cdc'");
    (slot.ok()? == "test_decoding").then_some(())
}

/// Starts the first member, with a permanent logical slot.
fn with_consumer(parameters: &Value) -> TestCluster {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    cluster.start(0);
    cluster.wait_for_cluster(0);
    let slot = json!({"type": "logical", "database": "postgres", "plugin": "test_decoding"});
    cluster.configure_and_restart(0, &json!({"postgresql": {"parameters": parameters}, "slots": {"cdc": slot}}));
    wait("the leader makes the slot", || has_slot(&cluster, 0));
    cluster
}

#[test]
fn a_logical_consumer_misses_nothing_in_a_failover() {
    let mut cluster = with_consumer(&json!({"wal_level": "logical", "wal_receiver_status_interval": "1s"}));
    cluster.start(1);
    cluster.wait_for_cluster(1);

    cluster.sql(0, "create table t (n int); insert into t values (1)").expect("the primary is writable");
    assert_eq!(consume(&cluster, 0), Ok(vec![1]));
    wait("the standby has a copy that can be used", || {
        // One read may leave the slot's `restart_lsn` before the standby's first WAL.
        assert_eq!(consume(&cluster, 0), Ok(vec![]));
        cluster.log(1).contains("Logical slot cdc has a usable copy here").then_some(())
    });
    cluster.sql(0, "insert into t values (2)").expect("the primary is writable");
    assert_eq!(consume(&cluster, 0), Ok(vec![2]));
    cluster.sql(0, "insert into t values (3)").expect("the primary is writable");
    wait("the standby has everything", || (cluster.sql(1, "select count(*) from t").ok()? == "3").then_some(()));

    cluster.kill_host(0);
    wait("the standby is promoted", || cluster.sql(1, "insert into t values (4)").ok());
    // After a failover, the consumer may see recent changes again.
    let seen = consume(&cluster, 1).expect("the slot can be used");
    assert!(seen.ends_with(&[3, 4]), "{seen:?}");

    cluster.start(0);
    cluster.wait_for_cluster(1);
    wait("the old primary has the slot, too", || has_slot(&cluster, 0));
}

#[test]
fn a_slot_with_a_gap_in_its_wal_is_unusable() {
    let mut cluster = with_consumer(&json!({"wal_level": "logical", "wal_receiver_status_interval": "1s"}));
    cluster.start(1);
    cluster.wait_for_cluster(1);
    let sql = |index, query: &str| wait(query, || cluster.sql(index, query).ok());
    let remove_later_segment = |index| {
        let switch = |_| {
            sql(0, "insert into t values (1)");
            sql(0, "select pg_walfile_name(pg_switch_wal())")
        };
        let [_, segment, _] = [(); 3].map(switch);
        sql(0, "checkpoint");
        cluster.wait_for_replay(1, &sql(0, "select pg_current_wal_lsn()"));
        sql(1, "checkpoint");
        let path = cluster.data_dir(index).join("pg_wal").join(segment);
        std::fs::rename(&path, path.with_extension("partial")).expect("the slot retains it");
    };
    let doctor_says = |text| wait(text, || cluster.ctl(0, &["doctor"]).0.find(text));
    sql(0, "create table t (n int)");
    wait("the standby has a usable copy", || {
        consume(&cluster, 0).ok()?;
        cluster.log(1).find("Logical slot cdc has a usable copy here")
    });

    remove_later_segment(1);
    doctor_says("b has no usable copy of the logical slot cdc");

    remove_later_segment(0);
    doctor_says("the logical slot cdc on a is lost");
}

/// A backup tool has read more of the old leader's WAL than the new leader has. It needs the new timeline from its
/// start.
#[test]
#[ignore = "make test-all"]
fn a_new_leader_keeps_wal_for_a_slot_that_was_ahead() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    cluster.start(0);
    cluster.wait_for_cluster(0);
    cluster.configure(0, &json!({"slots": {"backup": {"type": "physical"}}}));
    cluster.start(1);
    cluster.wait_for_cluster(1);
    cluster.sql(0, "create table t (n int)").expect("the primary is writable");
    wait("the standby has it", || cluster.sql(1, "select count(*) from t").ok());
    let receiver = cluster.wal_receiver(1);

    signal(receiver, Signal::STOP);
    cluster.sql(0, "insert into t values (1)").expect("the primary is writable");
    cluster.sql(0, "select pg_replication_slot_advance('backup', pg_current_wal_lsn())").expect("the slot is there");
    let slot = "from pg_replication_slots where slot_name = 'backup'";
    wait("the standby has advanced its slot to its replay position", || {
        let moved = cluster.sql(1, &format!("select restart_lsn = pg_last_wal_replay_lsn() {slot}"));
        (moved.ok()? == "t").then_some(())
    });
    let end = cluster.sql(1, "select pg_last_wal_replay_lsn()").expect("it answers");
    cluster.kill_host(0);
    signal(receiver, Signal::KILL);
    wait("the standby is promoted", || cluster.sql(1, "insert into t values (2)").ok());

    cluster.start(0);
    assert_eq!(cluster.wait_for_cluster(1), 1);
    let keeps_all = format!("select restart_lsn <= '{end}' {slot}");
    assert_eq!(cluster.sql(1, &keeps_all).as_deref(), Ok("t"));
}

#[test]
#[ignore = "make test-all"]
fn a_member_whose_upstream_is_lost_follows_the_leader_until_it_is_back() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 3);
    cluster.write_configuration(2, "tags: {replicatefrom: b}");
    cluster.start(0);
    cluster.wait_for_cluster(0);
    cluster.start(1);
    cluster.start(2);
    let streams = |cluster: &TestCluster, from: usize| {
        let sender = cluster.sql(from, "select state from pg_stat_replication where application_name = 'c'");
        (sender.ok()? == "streaming").then_some(())
    };
    wait("c streams from b", || streams(&cluster, 1));

    cluster.kill_host(1);
    wait("c streams from the leader", || streams(&cluster, 0));
    cluster.sql(0, "create table t (n int)").expect("the primary is writable");

    cluster.start(1);
    wait("c streams from b again", || streams(&cluster, 1));
    cluster.sql(0, "insert into t values (1)").expect("the primary is writable");
    wait("c has everything", || (cluster.sql(2, "select n from t").ok()? == "1").then_some(()));
}

#[test]
#[ignore = "make test-all"]
fn a_nostream_member_replays_from_the_archive() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    cluster.write_configuration(1, "tags: {nostream: true}");
    cluster.start(0);
    cluster.wait_for_cluster(0);
    let archive = cluster.base.join("archive").display().to_string();
    let keeps = json!({"archive_mode": "on", "archive_command": format!("mkdir -p {archive} && cp %p {archive}/%f")});
    let fetches = json!({"restore_command": format!("cp {archive}/%f %p")});
    cluster.configure_and_restart(0, &json!({"postgresql": {"parameters": keeps, "recovery_conf": fetches}}));

    cluster.start(1);
    wait("b reads the archive", || (cluster.status(1)?["replication_state"] == "in archive recovery").then_some(()));
    cluster.sql(0, "create table t (n int); insert into t values (1)").expect("the primary is writable");
    cluster.sql(0, "select pg_switch_wal()").expect("the primary is writable");
    wait("b has the row", || (cluster.sql(1, "select n from t").ok()? == "1").then_some(()));
    let streaming = "select count(*) from pg_stat_replication where state = 'streaming'";
    assert_eq!(cluster.sql(0, streaming).as_deref(), Ok("0"));
    assert_eq!(cluster.sql(0, "select count(*) from pg_replication_slots").as_deref(), Ok("0"));
}

#[test]
#[ignore = "make test-all"]
fn an_invalidated_slot_is_logged_once_and_causes_no_restart() {
    let parameters = json!({"wal_level": "logical", "max_slot_wal_keep_size": "1MB", "wal_keep_size": "0"});
    let mut cluster = with_consumer(&parameters);
    cluster.sql(0, "create table t (n int)").expect("the primary is writable");
    let is_lost = |cluster: &TestCluster| {
        for sql in ["insert into t values (1)", "select pg_switch_wal()", "checkpoint"] {
            cluster.sql(0, sql).expect("the primary is writable");
        }
        let state = cluster.sql(0, "select wal_status from pg_replication_slots where slot_name = 'cdc'");
        (state.ok()? == "lost").then_some(())
    };
    wait("the slot has lost its WAL", || is_lost(&cluster));

    cluster.start(1);
    cluster.wait_for_cluster(1);
    let postmaster = cluster.postmaster(1);
    let times_logged = |index: usize, what: &str| cluster.log(index).matches(what).count();
    let (lost, not_copied) =
        ("slot has lost its WAL", "Logical slot cdc is not copied: the leader's slot has lost its WAL");
    wait("both members log it", || (times_logged(0, lost) > 0 && times_logged(1, not_copied) > 0).then_some(()));
    let loops = times_logged(1, "no action");
    wait("some loops pass", || (times_logged(1, "no action") > loops + 3).then_some(()));
    assert_eq!((times_logged(0, lost), times_logged(1, not_copied), cluster.postmaster(1)), (1, 1, postmaster));

    cluster.sql(0, "select pg_drop_replication_slot('cdc')").expect("the slot is inactive");
    (0..2).for_each(|index| wait("it is made again, and copied", || has_slot(&cluster, index)));
}

/// A former primary drops its failover slot, and gets no usable copy while the consumer is stalled.
#[test]
#[ignore = "make test-all"]
fn a_switchover_does_not_lose_a_failover_slot() {
    let Some(programs) = std::env::var_os("TAMADA_TEST_PG17_BIN") else {
        return tamada_testing::skip("TAMADA_TEST_PG17_BIN is not set");
    };
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    for index in 0..2 {
        let text = std::fs::read_to_string(cluster.config(index)).expect("it was written");
        let text = text.replace(&pg_bin().display().to_string(), &programs.to_string_lossy());
        let synchronizes =
            "wal_level: logical, sync_replication_slots: 'on', hot_standby_feedback: 'on', shared_buffers";
        std::fs::write(cluster.config(index), text.replace("shared_buffers", synchronizes)).expect("it is writable");
    }
    cluster.start(0);
    cluster.wait_for_cluster(0);
    let create = "select pg_create_logical_replication_slot('cdc', 'test_decoding', false, false, true)";
    cluster.sql(0, create).expect("the primary is writable");
    cluster.start(1);
    cluster.wait_for_cluster(1);
    let await_copy = |primary: usize| {
        wait("the standby has a usable copy", || {
            cluster.sql(primary, "select pg_log_standby_snapshot()").ok()?;
            cluster.sql(primary, "select pg_replication_slot_advance('cdc', pg_current_wal_lsn())").ok()?;
            (cluster.status(1 - primary)?["logical_slots"] == json!(["cdc"])).then_some(())
        });
    };
    let change_leader = |command, candidate| cluster.ctl(0, &[command, "--candidate", candidate, "--force"]).0;
    await_copy(0);
    cluster.sql(0, "create table t (n int); insert into t values (1)").expect("the primary is writable");
    assert!(change_leader("switchover", "b").contains("Successfully switched over"));
    assert_eq!(cluster.wait_for_cluster(1), 1);

    wait("doctor names the member", || {
        let findings = cluster.ctl(0, &["doctor"]).0;
        findings.contains("a has no usable copy of the logical slot cdc").then_some(())
    });
    let (postmaster, refusal) = (cluster.postmaster(1), change_leader("switchover", "a"));
    assert!(refusal.contains("a has no usable copy of the logical slot cdc\nHint: "), "{refusal}");
    assert_eq!((cluster.leader(), cluster.postmaster(1)), (Some(1), postmaster));

    // A manual failover gives the slot up, and says so.
    let output = change_leader("failover", "a");
    assert!(output.contains("Warning: a has no usable copy of the logical slot cdc"), "{output}");
    assert_eq!(cluster.wait_for_cluster(1), 0);
    assert!(cluster.log(0).contains("this promotion loses the logical slot cdc"));
    assert!(!cluster.log(1).contains("this promotion loses"));
}
