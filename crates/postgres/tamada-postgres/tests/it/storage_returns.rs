//! Data that appears during a clone or bootstrap is kept. A rename stands in for the mount of a volume.

use std::fs;
use std::time::Duration;

use serde_json::json;
use tamada_model::*;
use tamada_postgres::{JobHandle, ProbeOptions};

use crate::clone::await_file;
use crate::node::{Node, TIMEOUT, clone_from, document};

/// A member with an empty data directory, whose data is in `volume`.
async fn unmounted(change: impl FnOnce(&mut PostgresConfig, Document)) -> Node {
    let node = Node::with("b", |config, dir| {
        // The last pause gives the agent time to write its inner marker.
        let script = "touch started; while [ -e volume ]; do sleep 0.02; done; sleep 0.2; exit 1";
        let command = format!("/bin/sh -c 'cd {}; {script}'", dir.display());
        change(config, document(json!({"command": command, "no_params": true})));
    })
    .await;
    crate::template::copy_to(&node.dir().join("volume")).await;
    fs::write(node.dir().join("volume/base/commit"), "the only copy").unwrap();
    fs::create_dir_all(&node.config.data_dir).unwrap();
    // File times advance with the kernel's tick, and the data must be older than the copy.
    tokio::time::sleep(Duration::from_millis(20)).await;
    node
}

fn script_then_basebackup(config: &mut PostgresConfig, script: Document) {
    config.create_replica_methods = vec!["own".into(), "basebackup".into()];
    config.methods.insert("own".into(), script);
}

fn mount(node: &Node) {
    fs::rename(&node.config.data_dir, node.dir().join("covered")).unwrap();
    fs::rename(node.dir().join("volume"), &node.config.data_dir).unwrap();
}

async fn mount_during(node: &Node, job: Job, file: &str) {
    let (end, ()) = tokio::join!(node.run(job), async {
        await_file(&node.dir().join(file)).await;
        mount(node);
    });
    assert!(matches!(end, JobEnd::Failed(_)), "{end:?}");
}

async fn assert_kept(node: &Node) {
    assert_eq!(node.read("base/commit"), "the only copy");
    assert!(!node.config.data_dir.join("copy.underway").exists());
    let options = ProbeOptions { leader_timeline: None, timeout: TIMEOUT };
    assert_ne!(node.restarted_agent().await.probe(options).await.data, DataDir::Empty);
}

#[tokio::test]
async fn data_that_returns_between_two_attempts_is_kept() {
    let primary = Node::primary("a").await;
    let node = unmounted(|config, _| config.replication.password = Some(Secret::new("wrong"))).await;
    let marker = node.dir().join("data.copy-underway");
    // The clean-up of the first attempt erases the marker.
    fs::write(&marker, "").unwrap();
    let (end, ()) = tokio::join!(node.run(clone_from(&primary)), async {
        while marker.exists() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        mount(&node);
    });
    assert_kept(&node).await;
    assert!(matches!(&end, JobEnd::Failed(why) if why.contains("has appeared")), "{end:?}");
}

#[tokio::test]
async fn data_that_returns_under_pg_basebackup_is_kept() {
    let primary = Node::primary("a").await;
    let node = unmounted(|config, _| config.basebackup = json!([{"max-rate": "2M"}, {"checkpoint": "fast"}])).await;
    mount_during(&node, clone_from(&primary), "data/.tamada-staging/base").await;
    assert_kept(&node).await;
}

#[tokio::test]
async fn data_that_returns_under_a_method_outlasts_the_clean_up_and_the_next_method() {
    let primary = Node::primary("a").await;
    let node = unmounted(script_then_basebackup).await;
    mount_during(&node, clone_from(&primary), "started").await;
    assert_kept(&node).await;
    let job = Job::StartStandby { upstream: Upstream::None, role: Role::Replica, timeout: None };
    assert_eq!(node.run(job).await, JobEnd::Done);
}

#[tokio::test]
async fn an_abandoned_bootstrap_keeps_data_that_has_returned() {
    let node = unmounted(|config, script| config.bootstrap.method = Some(("own".into(), script))).await;
    mount_during(&node, Job::Bootstrap, "started").await;
    assert_eq!(node.run(Job::AbandonBootstrap).await, JobEnd::Done);
    assert_kept(&node).await;
}

#[tokio::test]
async fn the_marker_of_a_killed_agent_does_not_apply_to_returned_data_without_pg_control() {
    let primary = Node::primary("a").await;
    let node = unmounted(script_then_basebackup).await;
    fs::remove_file(node.dir().join("volume/global/pg_control")).unwrap();
    let (postgres, job) = (node.postgres.clone(), clone_from(&primary));
    let running = tokio::spawn(async move { postgres.run(job, JobHandle::new(State::Stopped)).await });
    await_file(&node.dir().join("started")).await;
    running.abort();
    assert!(running.await.unwrap_err().is_cancelled());
    mount(&node);
    assert_kept(&node).await;
}
