//! An agent that starts next to an existing data directory or a running server.

use tamada_model::*;
use tamada_postgres::ProbeOptions;

use crate::node::{Node, PROMOTE, TIMEOUT, fast_stop};

fn probe_options() -> ProbeOptions {
    ProbeOptions { leader_timeline: None, timeout: TIMEOUT }
}

#[tokio::test]
async fn running_primary_is_adopted_as_primary() {
    let node = Node::primary("a").await;
    let pid = node.pid();
    let successor = node.restarted_agent().await;
    let facts = successor.probe(probe_options()).await;
    assert_eq!((facts.role, facts.state), (Role::Primary, State::Running));
    assert!(matches!(facts.process, Process::Running { pid: found, .. } if found as i32 == pid));
    assert!(!facts.callback_called && facts.pending_restart.is_empty(), "{facts:#?}");
    // The exit of a server that another process started is detected too.
    node.signal(libc::SIGKILL);
    tokio::time::timeout(TIMEOUT, successor.process().postmaster_exit()).await.unwrap();
    assert_eq!(successor.probe(probe_options()).await.process, Process::Absent);
}

#[tokio::test]
async fn a_running_standby_keeps_its_upstream() {
    let primary = Node::primary("a").await;
    let standby = Node::standby_of(&primary, "b").await;
    let conf = standby.read("postgresql.conf");
    let successor = standby.restarted_agent().await;
    let facts = successor.probe(probe_options()).await;
    assert_eq!((facts.role, facts.state), (Role::Replica, State::Running));
    assert!(Node::streams(&facts));
    assert_eq!(standby.read("postgresql.conf"), conf, "its configuration is left alone");
    assert_eq!(
        successor.recovery_match(&primary.upstream()).await,
        RecoveryMatch::Reload(ConfiguredUpstream::Wanted),
        "the first time"
    );
    successor.change_upstream_by_reload(&primary.upstream(), Role::Replica).await.unwrap();
    assert_eq!(successor.recovery_match(&primary.upstream()).await, RecoveryMatch::Same);
}

#[tokio::test]
async fn a_stopped_former_primary_is_demoted() {
    let node = Node::primary("a").await;
    node.run(Job::Stop(fast_stop())).await;
    let facts = node.restarted_agent().await.probe(probe_options()).await;
    assert_eq!((facts.role, facts.state, facts.process), (Role::Demoted, State::Stopped, Process::Absent));
}

#[tokio::test]
async fn a_stopped_standby_is_a_replica() {
    let primary = Node::primary("a").await;
    let standby = Node::standby_of(&primary, "b").await;
    standby.run(Job::Stop(fast_stop())).await;
    let facts = standby.restarted_agent().await.probe(probe_options()).await;
    assert_eq!((facts.role, facts.state), (Role::Replica, State::Stopped));
}

#[tokio::test]
async fn adopting_a_promoted_primary_changes_no_recovery_target() {
    let primary = Node::primary("a").await;
    let mut node = Node::standby_of(&primary, "b").await;
    assert_eq!(node.run(PROMOTE).await, JobEnd::Done);
    node.postgres = node.restarted_agent().await;
    node.set_parameters(serde_json::json!({"work_mem": "7MB"})).await;
    node.until("the server has reloaded", |_| node.log().contains("\"work_mem\" changed")).await;
    assert!(!node.log().contains("cannot be changed"), "{}", node.log());
    assert!(!node.read("postgresql.conf").contains("primary_conninfo"));
}
