//! Creating replicas, following an upstream, and interrupted clones.

use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tamada_model::*;
use tamada_postgres::{Cancellation, JobHandle};

use crate::node::{Node, TIMEOUT, clone_from, document, fast_stop};

#[tokio::test]
async fn a_replica_streams_from_its_leader() {
    let primary = Node::primary("a").await;
    let standby = Node::standby_of(&primary, "b").await;
    let facts = standby.probe().await;
    assert_eq!((facts.role, facts.state), (Role::Replica, State::Running));
    let live = facts.probe.live().unwrap();
    let there = live.standby().unwrap();
    assert_eq!(there.timeline, Some(Timeline::FIRST));
    assert_eq!(there.receiver.as_ref().unwrap().slot_name, "b");
    assert!(there.received.is_some() && there.replayed.is_some());

    let facts = primary.until("it has a sender", |facts| facts.probe.live().is_some_and(|l| l.replication.len() == 1));
    let facts = facts.await;
    let sender = &facts.probe.live().unwrap().replication[0];
    assert_eq!((sender.application_name.as_str(), sender.state.as_str()), ("b", "streaming"));
    assert!(standby.read("postgresql.conf").contains("primary_conninfo = 'dbname=postgres user=replicator passfile="));
    assert!(!standby.read("postgresql.conf").contains("secret of"));
    assert!(!standby.dir().join("data.copy-underway").exists(), "the marker is gone");
    assert!(!standby.config.data_dir.join("copy.underway").exists());
}

#[tokio::test]
async fn recovery_match_recognizes_the_current_upstream() {
    let primary = Node::primary("a").await;
    let standby = Node::standby_of(&primary, "b").await;
    // Until the first callback event, the comparison asks for one reload.
    standby.postgres.callbacks().fire(tamada_postgres::Callback::OnStart, Role::Replica);
    assert_eq!(standby.postgres.recovery_match(&primary.upstream()).await, RecoveryMatch::Same);
    assert_eq!(
        standby.postgres.recovery_match(&Upstream::None).await,
        RecoveryMatch::Reload(ConfiguredUpstream::Another)
    );
}

#[tokio::test]
async fn the_upstream_changes_by_reload() {
    let primary = Node::primary("a").await;
    let other = Node::standby_of(&primary, "b").await;
    let standby = Node::standby_of(&primary, "c").await;
    other.make_slot_on_standby("c").await;
    assert_eq!(
        standby.postgres.recovery_match(&other.upstream()).await,
        RecoveryMatch::Reload(ConfiguredUpstream::Another)
    );
    standby.postgres.change_upstream_by_reload(&other.upstream(), Role::Replica).await.unwrap();
    let port = format!("port={}", other.config.port);
    standby
        .until("it streams from b", |facts| {
            let receiver = facts.probe.live().and_then(|live| live.standby()?.receiver.clone());
            Node::streams(facts) && receiver.is_some_and(|receiver| receiver.conninfo.contains(&port))
        })
        .await;
    assert_eq!(standby.postgres.recovery_match(&other.upstream()).await, RecoveryMatch::Same);
}

impl Node {
    async fn make_slot_on_standby(&self, name: &str) {
        let wanted = vec![WantedSlot {
            name: name.into(),
            consumer: SlotConsumer::Here,
            lsn: None,
            history: ConsumerHistory::Compatible,
        }];
        self.postgres.slots().sync_slots(&SlotPlan { wanted, ..SlotPlan::default() }).await.unwrap();
    }
}

#[tokio::test]
async fn a_failed_copy_leaves_nothing() {
    let primary = Node::primary("a").await;
    let node = Node::with("b", |config, _| {
        config.replication.password = Some(Secret::new("wrong"));
        config.create_replica_methods = vec!["own".into()];
        let section = json!({"command": "/bin/false", "no_params": true});
        config.methods.insert("own".into(), document(section));
    })
    .await;
    let end = node.run(clone_from(&primary)).await;
    assert!(matches!(end, JobEnd::Failed(_)), "{end:?}");
    assert_eq!(node.probe().await.data, DataDir::Empty);
}

#[tokio::test]
async fn custom_method_gets_its_arguments() {
    let primary = Node::primary("a").await;
    let node = Node::with("b", |config, dir| {
        config.create_replica_methods = vec!["own".into(), "basebackup".into()];
        let script = dir.join("own.sh");
        std::fs::write(&script, format!("#!/bin/sh\nfor a; do echo \"$a\"; done > {}/args\nexit 1\n", dir.display()))
            .unwrap();
        let section = json!({"command": format!("/bin/sh {}", script.display()), "keep_data": true, "level": 3});
        config.methods.insert("own".into(), document(section));
    })
    .await;
    primary.make_slot(&node).await;
    assert_eq!(node.run(clone_from(&primary)).await, JobEnd::Done);
    let arguments = std::fs::read_to_string(node.dir().join("args")).unwrap();
    let mut arguments = arguments.lines();
    assert_eq!(arguments.next(), Some("--keep_data=True"));
    assert_eq!(arguments.next(), Some("--level=3"));
    assert_eq!(arguments.next(), Some("--scope=batman"));
    assert_eq!(arguments.next(), Some("--role=replica"));
    assert!(arguments.next().unwrap().ends_with("/data"));
    let connstring = arguments.next().unwrap();
    assert!(
        connstring.starts_with("--connstring=dbname=postgres user=replicator host=127.0.0.1 port="),
        "{connstring}"
    );
}

#[tokio::test]
async fn a_copy_that_was_cancelled_leaves_nothing() {
    let primary = Node::primary("a").await;
    let node = Node::with("b", |config, _| {
        config.basebackup = json!([{"max-rate": "32k"}, {"checkpoint": "fast"}, "no-sync"]);
    })
    .await;
    let handle = JobHandle::new(State::Stopped);
    let (postgres, job, job_handle) = (node.postgres.clone(), clone_from(&primary), handle.clone());
    let running = tokio::spawn(async move { postgres.run(job, job_handle).await });
    await_file(&node.config.data_dir.join(".tamada-staging/base")).await;
    let facts = node.probe().await;
    assert_eq!((facts.data, facts.state), (DataDir::Empty, State::CreatingReplica));
    assert_eq!(handle.cancel.cancel(), Cancellation::InTime);
    assert_eq!(tokio::time::timeout(TIMEOUT, running).await.unwrap().unwrap(), JobEnd::Cancelled);
    assert_eq!(node.probe().await.data, DataDir::Empty);
    assert!(!node.config.data_dir.join(".tamada-staging").exists());
}

/// The agent is killed during a clone. The next agent sees an empty directory and clones again.
#[tokio::test]
async fn interrupted_clone_counts_as_empty() {
    let primary = Node::primary("a").await;
    let node = Node::with("b", |config, _| {
        config.basebackup = json!([{"max-rate": "32k"}, {"checkpoint": "fast"}, "no-sync"]);
    })
    .await;
    primary.make_slot(&node).await;
    let (postgres, job) = (node.postgres.clone(), clone_from(&primary));
    let running = tokio::spawn(async move { postgres.run(job, JobHandle::new(State::Stopped)).await });
    await_file(&node.config.data_dir.join(".tamada-staging/base")).await;
    // Simulates kill -9: the job stops where it is. Here the runtime kills pg_basebackup instead of the kernel.
    running.abort();
    assert!(running.await.unwrap_err().is_cancelled());
    assert!(node.config.data_dir.join(".tamada-staging").exists());
    assert!(node.dir().join("data.copy-underway").exists());

    let successor = Node::with("c", |config, _| {
        let own = std::mem::replace(config, node.config.clone());
        config.basebackup = own.basebackup;
    })
    .await;
    let facts = successor.probe().await;
    assert_eq!((facts.data, facts.role), (DataDir::Empty, Role::Uninitialized));
    assert_eq!(successor.run(clone_from(&primary)).await, JobEnd::Done);
    successor.until("it streams", Node::streams).await;
}

/// An interrupted `keep_data` method may have changed any part of the data.
#[tokio::test]
async fn interrupted_keep_data_method_counts_as_empty() {
    let primary = Node::primary("a").await;
    let node = Node::standby_of(&primary, "b").await;
    let mut config = node.config.clone();
    config.create_replica_methods = vec!["own".into()];
    let section = json!({"command": "/bin/sleep 1000", "keep_data": true, "no_params": true});
    config.methods.insert("own".into(), document(section));
    node.postgres.configurator().reconfigure(config, false).await;
    let source = CloneSource::Member { member: primary.member(), is_leader: true };
    let job = Job::Reinitialize {
        source,
        then_follow: primary.upstream(),
        only_basebackup: false,
        old_data: OldData::Remove,
    };
    let postgres = node.postgres.clone();
    let running = tokio::spawn(async move { postgres.run(job, JobHandle::new(State::Stopped)).await });
    await_file(&node.config.data_dir.join("copy.underway")).await;
    running.abort();
    assert!(running.await.unwrap_err().is_cancelled());
    assert!(node.config.data_dir.join("global/pg_control").exists());
    assert_eq!(node.probe().await.data, DataDir::Empty);
}

/// Plays the agent for the next test: clones slowly until it is killed. Does nothing when run on its own.
#[tokio::test]
async fn helper_an_agent_that_clones() {
    let Ok(asked) = std::env::var("TAMADA_TEST_CLONE") else { return };
    let mut words = asked.split_whitespace();
    let (dir, port) = (words.next().unwrap(), words.next().unwrap().parse().unwrap());
    let (mut config, own_dir) = crate::node::config("agent");
    // This process is killed and cannot clean up, so it uses only the calling test's directory.
    std::fs::remove_dir_all(own_dir).unwrap();
    config.data_dir = dir.into();
    config.config_dir = dir.into();
    config.pgpass = config.data_dir.with_file_name("pgpass-of-the-agent");
    config.basebackup = json!([{"max-rate": "32k"}, {"checkpoint": "fast"}, "no-sync"]);
    let leader = UpstreamMember { name: "a".into(), host: "127.0.0.1".into(), port };
    let postgres = tamada_postgres::Postgres::open(config).await.unwrap();
    let job = Job::Clone {
        source: CloneSource::Member { member: leader.clone(), is_leader: true },
        then_follow: Upstream::Member(leader),
    };
    postgres.run(job, JobHandle::new(State::Stopped)).await;
}

/// With a real kill -9. If the clone outlived its agent, two would write to one directory.
#[tokio::test]
async fn clone_does_not_outlive_a_killed_agent() {
    let primary = Node::primary("a").await;
    let node = Node::new("b").await;
    primary.make_slot(&node).await;
    let mut agent = std::process::Command::new(crate::node::THIS_PROGRAM)
        .args(["clone::helper_an_agent_that_clones", "--exact"])
        .env("TAMADA_TEST_CLONE", format!("{} {}", node.config.data_dir.display(), primary.config.port))
        .stdout(std::process::Stdio::null())
        .spawn()
        .unwrap();
    await_file(&node.config.data_dir.join(".tamada-staging/base")).await;
    agent.kill().unwrap();
    agent.wait().unwrap();
    // A child of pg_basebackup may have outlived the agent; the next agent kills it.
    let successor = node.restarted_agent().await;
    let sql = "SELECT count(*) FROM pg_stat_replication WHERE application_name LIKE '%basebackup'";
    let started = Instant::now();
    while primary.sql(sql).await.as_deref() != Some("0") {
        assert!(started.elapsed() < TIMEOUT, "pg_basebackup is still running");
    }
    let options = tamada_postgres::ProbeOptions { leader_timeline: None, timeout: TIMEOUT };
    assert_eq!(successor.probe(options).await.data, DataDir::Empty);
    assert_eq!(node.run(clone_from(&primary)).await, JobEnd::Done);
    node.until("it streams", Node::streams).await;
}

#[tokio::test]
async fn reinitialize_replaces_the_data() {
    let primary = Node::primary("a").await;
    let standby = Node::standby_of(&primary, "b").await;
    std::fs::write(standby.config.data_dir.join("remains"), "").unwrap();
    let source = CloneSource::Member { member: primary.member(), is_leader: true };
    let job =
        Job::Reinitialize { source, then_follow: primary.upstream(), only_basebackup: true, old_data: OldData::Remove };
    assert_eq!(standby.run(job).await, JobEnd::Done);
    assert!(!standby.config.data_dir.join("remains").exists());
    standby.until("it streams", Node::streams).await;
}

#[tokio::test]
async fn reinitialize_keeps_the_data_if_the_source_is_down() {
    let primary = Node::primary("a").await;
    let standby = Node::standby_of(&primary, "b").await;
    assert!(matches!(primary.run(Job::Stop(fast_stop())).await, JobEnd::Stopped(_)));
    let source = CloneSource::Member { member: primary.member(), is_leader: true };
    let job = Job::Reinitialize {
        source,
        then_follow: primary.upstream(),
        only_basebackup: false,
        old_data: OldData::Remove,
    };
    let end = standby.run(job).await;
    assert!(matches!(&end, JobEnd::Deferred(why) if why.contains("nothing removed")), "{end:?}");
    let facts = standby.probe().await;
    assert_eq!(facts.state, State::Running);
}

#[tokio::test]
async fn a_stopped_standby_starts_again_and_follows() {
    let primary = Node::primary("a").await;
    let standby = Node::standby_of(&primary, "b").await;
    assert_eq!(standby.run(Job::Stop(fast_stop())).await, JobEnd::Stopped(None));
    let facts = standby.probe().await;
    assert_eq!((facts.state, facts.process), (State::Stopped, Process::Absent));
    let job = Job::StartStandby { upstream: primary.upstream(), role: Role::Replica, timeout: None };
    assert_eq!(standby.run(job).await, JobEnd::Done);
    standby.until("it streams", Node::streams).await;
}

/// Its callers interrupt a job, which can end within the shortest pause of `wait_until_async`.
pub async fn await_file(path: &std::path::Path) {
    let started = Instant::now();
    while !path.exists() {
        assert!(started.elapsed() < TIMEOUT, "{path:?} did not appear");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn a_basebackup_whose_data_connection_hangs_is_ended_although_wal_arrives() {
    let a = Node::primary("a").await;
    let b = Node::with("b", |config, _| {
        config.basebackup = json!([{"checkpoint": "fast"}, {"max-rate": "512k"}]);
        config.progress_timeout = Duration::from_secs(2);
    })
    .await;
    let sender = |facts: &PostgresFacts, state: &str| {
        facts.probe.live()?.replication.iter().find(|sender| sender.state == state).map(|sender| sender.pid)
    };
    let hangs = async {
        let facts = a.until("WAL is streamed", |facts| sender(facts, "streaming").is_some()).await;
        let data_sender = Pid::from_raw(sender(&facts, "backup").unwrap()).unwrap();
        kill_process(data_sender, Signal::STOP).unwrap();
        let (streamer, started) = (sender(&facts, "streaming").unwrap(), Instant::now());
        let streams = || std::path::Path::new(&format!("/proc/{streamer}")).exists();
        // The source ends neither connection by itself this early.
        while streams() && started.elapsed() < TIMEOUT / 2 {
            a.sql("SELECT pg_logical_emit_message(true, '', ''), pg_sleep(0.1)").await;
        }
        let has_ended = !streams();
        kill_process(data_sender, Signal::CONT).unwrap();
        assert!(has_ended, "pg_basebackup still streams WAL");
    };
    tokio::select! {
        end = b.run(clone_from(&a)) => panic!("the second attempt has ended too: {end:?}"),
        () = hangs => {}
    }
}
