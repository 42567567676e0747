//! Recovery from a crash of the postmaster.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::{Duration, Instant};

use tamada_model::*;
use tamada_postgres::ProbeOptions;

use crate::node::{Node, TIMEOUT, bin_dir};

#[tokio::test]
async fn crash_is_detected_and_the_primary_restarts_quickly() {
    let node = Node::primary("a").await;
    node.sql("CREATE TABLE t AS SELECT generate_series(1, 10000) AS x").await;
    let waiting = node.connect().await;
    // A busy backend, which does not notice the postmaster's death for a long time.
    let busy = node.connect().await;
    let sql = "SELECT count(*) FROM (SELECT generate_series(1, 1000000000)) AS s";
    tokio::spawn(async move { busy.simple_query(sql).await });
    await_busy(&node).await;

    let started = Instant::now();
    node.signal(libc::SIGKILL);
    tokio::time::timeout(TIMEOUT, node.postgres.process().postmaster_exit()).await.unwrap();
    let facts = node.probe().await;
    assert_eq!((facts.process, facts.state, facts.role), (Process::Absent, State::Running, Role::Primary));
    let DataDir::DataDirInfo(present) = facts.data else { panic!() };
    assert_eq!(present.control.unwrap().state, ControlState::InProduction);

    assert_eq!(node.run(Job::StartPrimary { timeout: TIMEOUT, sync_names: None }).await, JobEnd::Done);
    let took = started.elapsed();
    let facts = node.probe().await;
    assert!(Node::is_primary(&facts));
    assert_eq!((facts.state, facts.role), (State::Running, Role::Primary));
    assert_eq!(node.sql("SELECT count(*) FROM t").await.as_deref(), Some("10000"));
    assert!(took < Duration::from_secs(30), "the busy backend was waited for: {took:?}");
    drop(waiting);
}

async fn await_busy(node: &Node) {
    let started = Instant::now();
    let sql = "SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND query LIKE '%1000000000%' \
               AND pid <> pg_backend_pid()";
    while node.sql(sql).await.as_deref() != Some("1") {
        assert!(started.elapsed() < TIMEOUT);
    }
}

#[tokio::test]
async fn start_fails_with_a_corrupt_pg_control() {
    let node = Node::primary("a").await;
    node.signal(libc::SIGKILL);
    node.postgres.process().postmaster_exit().await;
    std::fs::write(node.config.data_dir.join("global/pg_control"), "garbage").unwrap();
    let end = node.run(Job::StartPrimary { timeout: TIMEOUT, sync_names: None }).await;
    assert!(matches!(end, JobEnd::Failed(_)), "{end:?}");
    assert_eq!(node.probe().await.state, State::StartFailed);
}

#[tokio::test]
async fn single_user_recovery_ends_in_a_clean_shutdown() {
    let node = Node::primary("a").await;
    node.signal(libc::SIGKILL);
    node.postgres.process().postmaster_exit().await;
    assert_eq!(node.run(Job::CrashRecovery).await, JobEnd::Done);
    let DataDir::DataDirInfo(present) = node.probe().await.data else { panic!() };
    assert_eq!(present.control.unwrap().state, ControlState::ShutDown);
}

/// A primary with a logical slot, and the file of an archived segment that only this slot retains.
async fn primary_with_old_wal() -> (Node, std::path::PathBuf) {
    let node = Node::primary_with("a", |config, _| {
        let parameters =
            [("wal_level", "logical"), ("wal_keep_size", "0"), ("archive_mode", "on"), ("archive_command", "true")];
        config.parameters.extend(parameters.map(|(name, value)| (name.to_owned(), value.into())));
    })
    .await;
    node.sql("SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')").await;
    let segment = node.sql("SELECT pg_walfile_name(restart_lsn) FROM pg_replication_slots").await.unwrap();
    for sql in ["SELECT pg_switch_wal()", "CHECKPOINT"].repeat(3) {
        node.sql(sql).await;
    }
    let wal = node.config.data_dir.join("pg_wal");
    node.until("it is archived", |_| wal.join(format!("archive_status/{segment}.done")).exists()).await;
    (node, wal.join(segment))
}

#[tokio::test]
async fn single_user_recovery_removes_no_archived_wal() {
    let (node, segment) = primary_with_old_wal().await;
    node.sql("SELECT pg_drop_replication_slot('cdc')").await;
    node.signal(libc::SIGKILL);
    node.postgres.process().postmaster_exit().await;
    assert_eq!(node.run(Job::CrashRecovery).await, JobEnd::Done);
    assert!(segment.exists());
}

#[tokio::test]
async fn the_first_probe_finds_a_slot_whose_wal_was_removed() {
    let (mut node, segment) = primary_with_old_wal().await;
    node.postgres = node.restarted_agent().await;
    assert!(!node.probe().await.probe.live().unwrap().slots[0].is_lost());
    std::fs::remove_file(segment).unwrap();
    node.postgres = node.restarted_agent().await;
    assert!(node.probe().await.probe.live().unwrap().slots[0].is_lost());
}

#[tokio::test]
async fn reused_pid_is_not_taken_for_the_postmaster() {
    let node = Node::primary("a").await;
    node.signal(libc::SIGKILL);
    node.postgres.process().postmaster_exit().await;
    // After a reboot, any process may have that pid.
    let mut unrelated = std::process::Command::new("/bin/sleep").arg("1000").spawn().unwrap();
    let left = node.read("postmaster.pid");
    let mut lines: Vec<&str> = left.lines().collect();
    let pid = unrelated.id().to_string();
    lines[0] = &pid;
    lines[2] = "1000000000";
    std::fs::write(node.config.data_dir.join("postmaster.pid"), lines.join("\n")).unwrap();
    std::fs::remove_file(node.dir().join(format!(".s.PGSQL.{}.lock", node.config.port))).unwrap();
    assert_eq!(node.probe().await.process, Process::Absent);
    assert_eq!(node.run(Job::StartPrimary { timeout: TIMEOUT, sync_names: None }).await, JobEnd::Done);
    assert!(unrelated.try_wait().unwrap().is_none(), "the unrelated process is still running");
    unrelated.kill().unwrap();
    unrelated.wait().unwrap();
}

#[tokio::test]
async fn a_socket_lock_with_a_reused_pid_is_removed_only_if_it_is_this_servers() {
    let node = Node::primary("a").await;
    node.signal(libc::SIGKILL);
    node.postgres.process().postmaster_exit().await;
    assert_eq!(node.run(Job::CrashRecovery).await, JobEnd::Done);
    // A child of the agent never counts as a postmaster, so this is a grandchild. It ends with its input.
    let mut shell = std::process::Command::new("/bin/sh");
    shell.args(["-c", "sh -c 'echo $$; date +%s; read _'; true"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut unrelated = shell.spawn().unwrap();
    let mut lines = BufReader::new(unrelated.stdout.take().unwrap()).lines().map(Result::unwrap);
    let (pid, created) = (lines.next().unwrap(), lines.next().unwrap());
    let lock = node.dir().join(format!(".s.PGSQL.{}.lock", node.config.port));
    let left = std::fs::read_to_string(&lock).unwrap();
    let (own, long_ago) = (left.lines().nth(1).unwrap(), "1000000000");
    let start_with_lock = |data_dir: &str, written: &str| {
        std::fs::write(&lock, format!("{pid}\n{data_dir}\n{written}\n")).unwrap();
        node.run(Job::StartPrimary { timeout: TIMEOUT, sync_names: None })
    };

    // Another server's lock, and one that the process may have written itself.
    for (data_dir, written) in [("/another/data", long_ago), (own, &created)] {
        let end = start_with_lock(data_dir, written).await;
        assert!(matches!(&end, JobEnd::Failed(why) if why.contains(".lock\" already exists")), "{end:?}");
    }
    assert_eq!(start_with_lock(own, long_ago).await, JobEnd::Done);
    assert!(unrelated.try_wait().unwrap().is_none(), "the unrelated process is still running");
    unrelated.wait().unwrap();
}

#[tokio::test]
async fn a_starting_server_is_not_judged_by_the_pid_file_of_the_crashed_one() {
    let mut node = Node::primary("a").await;
    node.signal(libc::SIGKILL);
    node.postgres.process().postmaster_exit().await;
    let (script, real) = (node.dir().join("postgres"), bin_dir().join("postgres"));
    let hold = "case \"$*\" in *-C\\ *) ;; *--port=*) until [ -e $0.go ]; do sleep 0.05; done;; esac";
    tamada_testing::write_script(&script, &format!("#!/bin/sh\n{hold}\nexec {} \"$@\"\n", real.display()));
    node.config.bin_names.insert("postgres".into(), script.display().to_string());
    node.postgres = node.restarted_agent().await;
    let (end, facts) = tokio::join!(node.run(Job::StartPrimary { timeout: TIMEOUT, sync_names: None }), async {
        node.until("the postmaster is launched", |facts| facts.process != Process::Absent).await;
        let facts = node.postgres.probe(ProbeOptions { leader_timeline: None, timeout: TIMEOUT }).await;
        std::fs::write(script.with_extension("go"), "").unwrap();
        facts
    });
    assert_eq!((end, facts.probe), (JobEnd::Done, Probe::Rejecting));
}

#[tokio::test]
async fn crash_recovery_is_not_taken_for_a_promotion() {
    let node = Node::primary_with("a", |config, _| config.synchronous_mode = SynchronousMode::On).await;
    node.sql("SELECT pg_switch_wal(); CREATE TABLE t ()").await;
    let segment = "SELECT pg_walfile_name(pg_current_wal_insert_lsn())";
    let before = node.sql(segment).await;
    node.signal(libc::SIGKILL);
    node.postgres.process().postmaster_exit().await;
    assert_eq!(node.run(Job::StartPrimary { timeout: TIMEOUT, sync_names: None }).await, JobEnd::Done);
    assert!(node.probe().await.probe.live().is_some());
    assert_eq!(node.sql(segment).await, before);
}
