//! Promotions after which the store, or the whole cluster, has forgotten what the backup repository has.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};
use tamada_testing::write_script;

use crate::cluster::{TestCluster, clock, wait};
use crate::dcs::DcsKind;
use crate::testbed::pgbackrest;

const A: usize = 0;
const B: usize = 1;
const ALONE: DcsKind = DcsKind::Embedded { witnesses: 0 };
const WITH_WITNESS: DcsKind = DcsKind::Embedded { witnesses: 1 };

fn rows(cluster: &TestCluster, member: usize) -> Option<String> {
    cluster.sql(member, "select array_agg(n order by n) from t").ok()
}

/// Returns the name of the segment.
pub fn archive_row(cluster: &TestCluster, member: usize, row: u32) -> String {
    wait("the member takes writes", || cluster.sql(member, &format!("insert into t values ({row})")).ok());
    pgbackrest::archive_wal(cluster, member)
}

fn ctl(cluster: &TestCluster, member: usize, arguments: &[&str]) -> String {
    let (output, code) = cluster.ctl(member, arguments);
    assert_eq!(code, Some(0), "{output}");
    output
}

pub fn wait_for_text(cluster: &TestCluster, member: usize, command: &str, text: &str) -> String {
    wait(text, || Some(cluster.ctl(member, &[command]).0).filter(|output| output.contains(text)))
}

/// Runs the `tamadactl pitr` command that `text` names.
fn recover_as_told(cluster: &TestCluster, member: usize, text: &str) {
    crate::pitr::require_password_of(cluster, member);
    let words = text.split_whitespace().skip_while(|word| *word != "pitr").take(8);
    let arguments: Vec<&str> = words.map(|word| word.trim_end_matches('.')).chain(["--force"]).collect();
    assert!(!ctl(cluster, member, &arguments).contains("another cluster"));
}

/// The first member is the leader, and has a backup. All have row 1, which is archived.
pub fn backed_up(members: usize, dcs: DcsKind, prepare: impl FnOnce(&mut TestCluster)) -> TestCluster {
    let mut cluster = TestCluster::new(dcs, members);
    pgbackrest::configure(&mut cluster);
    prepare(&mut cluster);
    (0..members).for_each(|member| cluster.write_configuration(member, ""));
    cluster.start_all();
    if cluster.wait_for_cluster(members - 1) != A {
        cluster.switch_over(B, A);
        cluster.wait_for_cluster(members - 1);
    }
    cluster.configure(A, &json!({"maximum_lag_on_failover": 1 << 30}));
    pgbackrest::create_stanza(&cluster, A);
    cluster.sql(A, "create table t (n int)").unwrap();
    pgbackrest::backup(&cluster, A, "full");
    wait_for_record(&cluster, &archive_row(&cluster, A, 1));
    (0..members).for_each(|member| _ = wait("it has the row", || rows(&cluster, member).filter(|rows| rows == "{1}")));
    cluster
}

/// Waits until the cluster's record in the stanza names the timeline of this segment.
fn wait_for_record(cluster: &TestCluster, segment: &str) {
    let timeline = format!("\"timeline\":{}", u32::from_str_radix(&segment[..8], 16).unwrap());
    wait("the leader has recorded its timeline", || {
        let archives = fs::read_dir(pgbackrest::repository(cluster).join("archive").join(pgbackrest::STANZA)).ok()?;
        let files = archives.flatten().filter_map(|archive| fs::read_dir(archive.path()).ok()).flatten().flatten();
        files
            .filter_map(|file| fs::read_to_string(file.path()).ok())
            .find(|text| text.replace(' ', "").contains(&timeline))
    });
}

/// b does not take over by itself afterwards.
fn lose_leader_far_ahead(cluster: &mut TestCluster) {
    cluster.configure(A, &json!({"maximum_lag_on_failover": 1 << 20}));
    let flushed: u64 = cluster.sql(A, "select pg_current_wal_flush_lsn() - '0/0'").unwrap().parse().unwrap();
    wait("the position is published", || {
        let status = cluster.etcdctl(&["get", "--print-value-only", "/service/test/status"]);
        serde_json::from_str::<Value>(&status).ok().filter(|status| status["optime"].as_u64() >= Some(flushed))
    });
    cluster.kill_host(A);
}

pub fn disks(cluster: &TestCluster) -> [PathBuf; 2] {
    [cluster.data_dir(A), cluster.store_file_of(A).parent().unwrap().to_owned()]
}

/// The cluster of one host is put back to a snapshot after it has archived row 2, and perhaps begun a timeline for that.
fn reverted(begins_timeline: bool) {
    let mut cluster = backed_up(1, ALONE, |_| ());
    cluster.freeze_agent(A);
    for disk in disks(&cluster) {
        let copy = || Command::new("cp").arg("-aT").arg(&disk).arg(disk.with_extension("snapshot")).status().unwrap();
        wait("no file vanishes during the copy", || copy().success().then_some(()));
    }
    cluster.thaw_agent(A);
    if begins_timeline {
        cluster.stop(A);
        cluster.start(A);
    }
    let abandoned = archive_row(&cluster, A, 2);
    wait_for_record(&cluster, &abandoned);
    cluster.kill_host(A);
    for disk in disks(&cluster) {
        fs::remove_dir_all(&disk).unwrap();
        fs::rename(disk.with_extension("snapshot"), disk).unwrap();
    }
    cluster.start(A);

    assert!(archive_row(&cluster, A, 3)[..8] > abandoned[..8]);
    assert_eq!(rows(&cluster, A).unwrap(), "{1,3}");
    let events = wait_for_text(&cluster, A, "events", "history-abandoned");
    wait("a full backup is taken", || {
        (pgbackrest::run(&cluster, A, &["info"]).matches("full backup:").count() == 2).then_some(())
    });
    wait_for_text(&cluster, A, "backups", "abandoned");
    let (doctor, _) = cluster.ctl(A, &["doctor"]);
    assert!(!doctor.contains("foreign-history") && !doctor.contains("not-restorable"), "{doctor}");
    recover_as_told(&cluster, A, &events);
    assert_eq!(rows(&cluster, A).unwrap(), "{1,2}");
}

#[test]
fn a_reverted_cluster_replays_nothing_and_keeps_both_histories() {
    reverted(true);
}

#[test]
#[ignore = "make test-all"]
fn the_abandoned_end_of_a_timeline_stays_reachable() {
    reverted(false);
}

/// The host of `first` goes down. The other archives rows 2 and 3, and is lost with the witness. The store is recovered
/// on the first.
fn recovered_store(cluster: &mut TestCluster, first: usize) {
    recover_store(cluster, first);
    cluster.start(first);
}

fn recover_store(cluster: &mut TestCluster, first: usize) {
    cluster.wait_for_nodes(&[0, 1, 2], &[]);
    cluster.kill_host(first);
    let segments = [2, 3].map(|row| archive_row(cluster, 1 - first, row));
    wait_for_record(cluster, &segments[1]);
    cluster.kill_host(1 - first);
    cluster.kill_witness(0);
    let (output, code) = cluster.ctl_with(&cluster.config(first), &["store", "recover"], "test\nYes I am aware\n");
    assert_eq!(code, Some(0), "{output}");
}

fn replays_after_store_recover(first: usize) {
    let mut cluster = backed_up(2, WITH_WITNESS, |_| ());
    recovered_store(&mut cluster, first);
    archive_row(&cluster, first, 4);
    assert_eq!(rows(&cluster, first).unwrap(), "{1,2,3,4}");
    assert!(!ctl(&cluster, first, &["events"]).contains("history-abandoned"));
}

#[test]
fn the_first_promotion_after_store_recover_replays_a_timeline_that_the_store_has_missed() {
    replays_after_store_recover(A);
}

#[test]
#[ignore = "make test-all"]
fn a_standby_replays_what_it_has_missed_after_store_recover() {
    replays_after_store_recover(B);
}

/// Returns where the repository is meanwhile.
fn recovered_without_repository(cluster: &mut TestCluster) -> PathBuf {
    recover_store(cluster, B);
    let unmounted = cluster.base.join("unmounted");
    fs::rename(pgbackrest::repository(cluster), &unmounted).unwrap();
    cluster.start(B);
    wait_for_text(cluster, B, "why", "awaits-repository");
    wait("b has asked again", || (cluster.log(B).matches("repository cannot be read").count() >= 2).then_some(()));
    assert_eq!(cluster.sql(B, "select pg_is_in_recovery()").unwrap(), "t");
    unmounted
}

#[test]
#[ignore = "make test-all"]
fn the_first_promotion_after_store_recover_waits_until_the_repository_is_mounted() {
    let mut cluster = backed_up(2, WITH_WITNESS, |_| ());
    let unmounted = recovered_without_repository(&mut cluster);
    fs::rename(unmounted, pgbackrest::repository(&cluster)).unwrap();
    archive_row(&cluster, B, 4);
    assert_eq!(rows(&cluster, B).unwrap(), "{1,2,3,4}");
}

#[test]
#[ignore = "make test-all"]
fn a_manual_failover_after_store_recover_goes_on_without_the_repository() {
    let mut cluster = backed_up(2, WITH_WITNESS, |_| ());
    recovered_without_repository(&mut cluster);
    ctl(&cluster, B, &["failover", "--candidate", "b", "--force"]);
    wait("b takes writes", || cluster.sql(B, "insert into t values (4)").ok());
    assert_eq!(rows(&cluster, B).unwrap(), "{1,4}");
    wait_for_text(&cluster, B, "events", "archive-unread");
}

/// b has confirmed row 2, which is in no backup, and loses its disk while a is down.
#[test]
#[ignore = "make test-all"]
fn a_restored_standby_does_not_lead_after_a_restart_of_its_agent() {
    let mut cluster = backed_up(2, DcsKind::Etcd, |_| ());
    cluster.configure(A, &json!({"synchronous_mode": true}));
    wait("b is synchronous", || cluster.listed("/sync").next());
    cluster.sql(A, "insert into t values (2)").unwrap();
    cluster.freeze_agent(B);
    [A, B].into_iter().for_each(|member| cluster.kill_host(member));
    fs::remove_dir_all(cluster.data_dir(B)).unwrap();
    let command = format!("{} restore", pgbackrest::command_line(&cluster, B));
    let method = format!("{{command: {command}, keep_data: true, no_params: true, no_leader: true}}");
    cluster.write_configuration(B, &format!("  create_replica_methods: [latest]\n  latest: {method}"));
    for _ in 0..2 {
        let size = cluster.log(B).len() as u64;
        cluster.start(B);
        wait("b stays out of the race", || cluster.log_from(B, size).contains("has not caught up since").then_some(()));
        assert_eq!(cluster.leader(), None);
        cluster.stop(B);
    }
    cluster.start_all();
    assert_eq!(cluster.wait_for_cluster(1), A);
    wait("b has the row again", || rows(&cluster, B).filter(|rows| rows == "{1,2}"));
    wait("the record is removed", || (!cluster.base.join(".pg-b.not-caught-up").exists()).then_some(()));
}

#[test]
#[ignore = "make test-all"]
fn a_member_that_cannot_follow_the_archive_names_the_recovery() {
    let mut cluster = backed_up(2, WITH_WITNESS, |_| ());
    let receiver = cluster.wal_receiver(B);
    crate::cluster::signal(receiver, rustix::process::Signal::STOP);
    cluster.sql(A, "select pg_terminate_backend(pid, 60000) from pg_stat_replication").unwrap();
    cluster.sql(A, "insert into t values (9)").unwrap();
    cluster.kill_host(A);
    crate::cluster::signal(receiver, rustix::process::Signal::CONT);
    recovered_store(&mut cluster, A);
    let why = wait_for_text(&cluster, A, "why", "lacks-archived-commits");
    assert_eq!(cluster.leader(), None);
    recover_as_told(&cluster, A, &why);
    assert_eq!(rows(&cluster, A).unwrap(), "{1,2,3}");
    archive_row(&cluster, A, 4);
}

#[test]
#[ignore = "make test-all"]
fn a_delayed_member_replays_nothing_and_waits_for_a_manual_failover() {
    let mut cluster = backed_up(2, WITH_WITNESS, |_| ());
    cluster.configure(A, &json!({"postgresql": {"recovery_conf": {"recovery_min_apply_delay": "1h"}}}));
    wait("b is delayed", || cluster.sql(B, "show recovery_min_apply_delay").ok().filter(|delay| delay == "1h"));
    recovered_store(&mut cluster, B);
    wait_for_text(&cluster, B, "why", "delayed or paused");
    ctl(&cluster, B, &["failover", "--candidate", "b", "--force"]);
    archive_row(&cluster, B, 4);
    assert_eq!(rows(&cluster, B).unwrap(), "{1,4}");
    wait_for_text(&cluster, B, "events", "history-abandoned");
}

#[test]
#[ignore = "make test-all"]
fn a_repository_that_hangs_delays_the_promotion_by_ten_seconds() {
    let hangs = |cluster: &TestCluster| cluster.base.join("hangs");
    let mut cluster = backed_up(1, ALONE, |cluster| {
        let program = cluster.base.join("pgbackrest");
        let script =
            format!("#!/bin/sh\nwhile [ -e {} ]; do sleep 1; done\nexec pgbackrest \"$@\"\n", hangs(cluster).display());
        write_script(&program, &script);
        let sections = &mut cluster.members[A].sections;
        *sections = sections.replace("stanza:", &format!("program: '{}', stanza:", program.display()));
    });
    cluster.stop(A);
    fs::write(hangs(&cluster), "").unwrap();
    let started = clock();
    cluster.start(A);
    archive_row(&cluster, A, 2);
    assert!((10..40).contains(&started.elapsed().as_secs()), "{:?}", started.elapsed());
    wait_for_text(&cluster, A, "events", "did not answer within 10 s");
    fs::remove_file(hangs(&cluster)).unwrap();
}

#[test]
#[ignore = "make test-all"]
fn a_manual_failover_without_a_leader_replays_the_archive_past_a_raised_parameter() {
    let mut cluster = backed_up(2, DcsKind::Etcd, |_| ());
    cluster.stop(B);
    archive_row(&cluster, A, 2);
    cluster.configure_and_restart(A, &json!({"postgresql": {"parameters": {"max_connections": 150}}}));
    (3..=20).for_each(|row| _ = archive_row(&cluster, A, row));
    cluster.configure_and_restart(A, &json!({"postgresql": {"parameters": {"max_connections": 100}}}));
    cluster.sql(A, "insert into t values (21)").unwrap();
    lose_leader_far_ahead(&mut cluster);
    cluster.start(B);
    wait_for_text(&cluster, B, "why", "cannot be replayed from the archive");
    let plan = ctl(&cluster, B, &["failover", "--candidate", "b", "--force"]);
    assert!(plan.contains("b first replays the archived WAL from") && plan.contains("are lost"), "{plan}");
    archive_row(&cluster, B, 22);
    assert_eq!(cluster.sql(B, "select count(*), max(n) filter (where n < 22) from t").unwrap(), "21|20");
}

/// During the outage, a's directory is restored by hand, promoted, emptied and archived.
#[test]
#[ignore = "make test-all"]
fn a_manual_failover_does_not_replay_a_copy_that_was_restored_by_hand() {
    let mut cluster = backed_up(2, DcsKind::Etcd, |_| ());
    cluster.stop(B);
    (2..=3).for_each(|row| _ = archive_row(&cluster, A, row));
    lose_leader_far_ahead(&mut cluster);
    fs::remove_dir_all(cluster.data_dir(A)).unwrap();
    pgbackrest::run(&cluster, A, &["restore"]);
    cluster.pg_ctl(A, &["start"]);
    wait("the copy is promoted", || cluster.sql(A, "delete from t").ok());
    pgbackrest::archive_wal(&cluster, A);
    cluster.pg_ctl(A, &["-m", "immediate", "stop"]);

    cluster.start(B);
    wait_for_text(&cluster, B, "why", "cannot be replayed from the archive");
    ctl(&cluster, B, &["failover", "--candidate", "b", "--force"]);
    archive_row(&cluster, B, 4);
    assert_eq!(rows(&cluster, B).unwrap(), "{1,2,3,4}");
}
