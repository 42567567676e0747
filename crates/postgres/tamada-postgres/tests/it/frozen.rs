//! A probe of a hung server or disk ends in time and reports the timeout.

use std::time::{Duration, Instant};

use tamada_model::*;
use tamada_postgres::ProbeOptions;

use crate::node::{Node, TIMEOUT, fast_stop};

/// What a busy machine may add to a timeout. Without the timeout these probes would never end.
const SLACK: Duration = Duration::from_secs(20);

async fn probe_with_timeout(timeout: Duration, node: &Node) -> PostgresFacts {
    let started = Instant::now();
    let probing = node.postgres.probe(ProbeOptions { leader_timeline: None, timeout });
    let facts = tokio::time::timeout(TIMEOUT, probing).await.expect("the probe ends");
    assert!(started.elapsed() < timeout + SLACK, "{:?}", started.elapsed());
    facts
}

#[tokio::test]
async fn probe_of_a_frozen_server_times_out() {
    let node = Node::primary("a").await;
    assert!(Node::is_primary(&node.probe().await));
    let processes = server_processes(&node);
    processes.iter().for_each(|pid| signal(*pid, libc::SIGSTOP));
    let brief = Duration::from_secs(1);
    let facts = probe_with_timeout(brief, &node).await;
    assert!(matches!(facts.probe, Probe::Failed { .. }), "{facts:#?}");
    assert!(facts.process.is_running());
    assert_eq!((facts.state, facts.role), (State::Running, Role::Primary));
    // Again, now without the kept connection.
    assert!(matches!(probe_with_timeout(brief, &node).await.probe, Probe::Failed { .. }));
    processes.iter().for_each(|pid| signal(*pid, libc::SIGCONT));
    node.until("it answers again", Node::is_primary).await;
}

#[tokio::test]
async fn kept_connection_works_while_the_postmaster_is_frozen() {
    let node = Node::primary("a").await;
    assert!(Node::is_primary(&node.probe().await));
    node.signal(libc::SIGSTOP);
    assert!(Node::is_primary(&probe_with_timeout(TIMEOUT, &node).await), "the kept connection still answers");
    node.until("a new connection is overdue", |facts| has_waited(facts, &Awaited::Connection)).await;
    node.signal(libc::SIGCONT);
    node.until("no check is overdue", |facts| facts.overdue.is_empty()).await;
}

#[tokio::test]
async fn stopped_wal_writer_is_reported() {
    let node = Node::primary("a").await;
    let is_wal_writer = |pid: &i32| tamada_process::table::title(*pid).ends_with("walwriter");
    node.until("the WAL writer runs", |_| server_processes(&node).iter().any(is_wal_writer)).await;
    let pid = server_processes(&node).into_iter().find(is_wal_writer).unwrap();
    signal(pid, libc::SIGSTOP);
    node.until("it is reported", |facts| has_waited(facts, &Awaited::Resumption { process: "walwriter", pid })).await;
    signal(pid, libc::SIGCONT);
    node.until("no check is overdue", |facts| facts.overdue.is_empty()).await;
}

fn has_waited(facts: &PostgresFacts, awaited: &Awaited) -> bool {
    facts.overdue.iter().any(|check| check.awaited == *awaited && check.waited >= Duration::from_secs(1))
}

fn server_processes(node: &Node) -> Vec<i32> {
    let postmaster = node.pid();
    let list = std::fs::read_to_string(format!("/proc/{postmaster}/task/{postmaster}/children")).unwrap_or_default();
    let children: Vec<i32> = list.split_whitespace().map(|pid| pid.parse().unwrap()).collect();
    assert!(!children.is_empty(), "this kernel does not list the children of a process");
    std::iter::once(postmaster).chain(children).collect()
}

fn signal(pid: i32, signal: i32) {
    // SAFETY: signals a server that this test started.
    unsafe { libc::kill(pid, signal) };
}

/// Reading a FIFO without a writer blocks forever, like a file on a dead network volume.
#[tokio::test]
async fn probe_of_a_hung_disk_times_out() {
    let node = Node::primary("a").await;
    assert!(Node::is_primary(&node.probe().await));
    let file = node.config.data_dir.join("PG_VERSION");
    let version = std::fs::read_to_string(&file).unwrap();
    std::fs::remove_file(&file).unwrap();
    let status = std::process::Command::new("mkfifo").arg(&file).status().unwrap();
    assert!(status.success());
    for _ in 0..2 {
        // The disk uses half of the timeout, which leaves the rest for the server.
        let facts = probe_with_timeout(Duration::from_secs(8), &node).await;
        assert!(matches!(facts.data, DataDir::DataDirInfo(_)), "a slow read is no reason to stop: {facts:#?}");
        assert!(Node::is_primary(&facts), "the server itself responds");
    }
    let read = Awaited::Read(node.config.data_dir.clone());
    let brief = Duration::from_secs(1);
    assert!(!has_waited(&probe_with_timeout(brief, &node).await, &read), "a server whose disks work is not stalled");
    node.signal(libc::SIGQUIT);
    let started = Instant::now();
    while !has_waited(&probe_with_timeout(brief, &node).await, &read) {
        assert!(started.elapsed() < TIMEOUT, "the scan counts without a server");
    }
    // Unblock the reader, then restore the file.
    std::fs::write(&file, version).unwrap();
    std::fs::remove_file(&file).unwrap();
    std::fs::write(&file, "15\n").unwrap();
    node.until("it is readable again", |facts| facts.overdue.is_empty() && facts.data.present().is_some()).await;
}

#[tokio::test]
async fn the_first_scan_after_a_restart_of_the_server_or_the_agent_may_be_slow() {
    let node = Node::primary("a").await;
    assert!(Node::is_primary(&node.probe().await));
    let before = node.pid();
    node.run(Job::Stop(fast_stop())).await;
    node.probe().await;
    assert_eq!(node.run(Job::StartPrimary { timeout: TIMEOUT, sync_names: None }).await, JobEnd::Done);
    assert_ne!(node.pid(), before);
    let restarted_agent = node.restarted_agent().await;

    let file = node.config.data_dir.join("PG_VERSION");
    std::fs::remove_file(&file).unwrap();
    assert!(std::process::Command::new("mkfifo").arg(&file).status().unwrap().success());
    for postgres in [&node.postgres, &restarted_agent] {
        let facts = postgres.probe(ProbeOptions { leader_timeline: None, timeout: Duration::from_secs(1) }).await;
        assert!(matches!(facts.data, DataDir::DataDirInfo(_)), "{:?}", facts.data);
    }
    std::fs::write(&file, "").unwrap();
}
