//! Promotion and callbacks.

use std::time::{Duration, Instant};

use serde_json::json;
use tamada_model::*;
use tamada_postgres::{Cancellation, JobHandle};
use tamada_testing::{poll_for_async, timed_out, wait_until_async};

use crate::node::{Node, PROMOTE, TIMEOUT, document, fast_stop};

#[tokio::test]
async fn a_standby_takes_over_on_a_new_timeline() {
    let primary = Node::primary("a").await;
    let standby = Node::standby_of(&primary, "b").await;
    // Recovery may sleep this long between two attempts to stream. The promotion must not wait for that.
    standby.sql("ALTER SYSTEM SET wal_retrieve_retry_interval = '5min'").await;
    standby.sql("SELECT pg_reload_conf()").await;
    primary.run(Job::Stop(fast_stop())).await;
    assert_eq!(standby.run(PROMOTE).await, JobEnd::Done);
    let facts = standby.probe().await;
    assert_eq!(facts.role, Role::Primary);
    let RecoveryStatus::Primary { timeline, .. } = facts.probe.live().unwrap().recovery else { panic!("{facts:#?}") };
    assert_eq!(timeline, Timeline::FIRST.next());
    assert!(standby.postgres.histories().checkpoint_after_promote().await.unwrap());
    let history = standby.postgres.histories().history_file(timeline).await.unwrap();
    assert_eq!((history.lines.len(), history.lines[0].0), (1, 1));
    assert_eq!(standby.run(PROMOTE).await, JobEnd::Done);
}

#[tokio::test]
async fn cascading_standby_reports_its_new_timeline_without_a_leader() {
    let a = Node::primary("a").await;
    let b = Node::standby_of(&a, "b").await;
    let c = Node::standby_of(&b, "c").await;
    let timeline = |facts: &PostgresFacts| facts.probe.live().and_then(Live::standby).and_then(|own| own.timeline);
    assert_eq!(timeline(&c.probe().await), Some(Timeline::FIRST));
    assert_eq!(b.run(PROMOTE).await, JobEnd::Done);
    b.sql("CREATE TABLE t (x text)").await;
    c.until("it is on the new timeline", |facts| timeline(facts) == Some(Timeline::FIRST.next())).await;
}

/// a has WAL past b's promotion point, and reports it as flushed when it connects to b.
#[tokio::test]
async fn diverged_standby_acknowledges_no_commits() {
    let a = Node::primary("a").await;
    let b = Node::standby_of(&a, "b").await;
    a.sql("CREATE TABLE t (i int)").await;
    b.replays_all_of(&a).await;
    b.stop_streaming().await;
    a.sql("INSERT INTO t SELECT generate_series(1, 2000)").await;
    a.run(Job::Stop(Stop { mode: StopMode::Immediate, ..fast_stop() })).await;
    b.sql("ALTER SYSTEM SET synchronous_standby_names = 'a'").await;
    b.sql("SELECT pg_reload_conf()").await;
    let started = Instant::now();
    while b.sql("SHOW synchronous_standby_names").await.as_deref() != Some("a") {
        assert!(started.elapsed() < TIMEOUT);
    }
    // Commits wait only once the checkpointer has loaded the parameter too.
    b.sql("CHECKPOINT").await;
    assert_eq!(b.run(PROMOTE).await, JobEnd::Done);
    b.make_slot(&a).await;
    let client = b.connect().await;
    let commit = tokio::spawn(async move { client.batch_execute("INSERT INTO t VALUES (-1)").await });
    let follow = Job::StartStandby { upstream: b.upstream(), role: Role::Replica, timeout: None };
    assert_eq!(a.run(follow).await, JobEnd::Done);
    let is_refused_twice = async || a.log().matches("before current recovery point").nth(1).map(drop);
    if poll_for_async(TIMEOUT, is_refused_twice).await.is_none() {
        timed_out(TIMEOUT, &format!("the timeline is refused twice:\n{}", a.log()));
    }
    assert!(!commit.is_finished(), "acknowledged, and only b has it");
    commit.abort();
}

/// Until it streams again, it reports only its replay position.
#[tokio::test]
async fn restarted_standby_reports_unreplayed_wal() {
    let a = Node::primary("a").await;
    let b = Node::standby_of(&a, "b").await;
    let (host, port) = a.config.connect_address.clone();
    let delayed = RemoteMember {
        host: Some(host),
        port: Some(port),
        recovery_min_apply_delay: Some("1h".into()),
        ..RemoteMember::default()
    };
    let upstream = Upstream::Remote(delayed.into());
    assert_eq!(b.run(Job::ChangeUpstream { upstream, role: Role::Replica }).await, JobEnd::Done);
    a.sql("CREATE TABLE t (x text)").await;
    let end = b.receives_all_of(&a).await;
    a.run(Job::Stop(Stop { mode: StopMode::Immediate, ..fast_stop() })).await;
    assert_eq!(b.run(Job::Restart { timeout: None }).await, JobEnd::Done);
    let own_wal = |facts: &PostgresFacts| facts.probe.live().and_then(Live::standby).map(|own| own.local_wal);
    let facts = b.until("it is held back", |facts| own_wal(facts) == Some(LocalWal::Delayed)).await;
    assert!(facts.probe.live().unwrap().wal_position() < end, "{facts:#?}");
    b.postgres.change_upstream_by_reload(&Upstream::None, Role::Replica).await.unwrap();
    let facts = b.until("it has replayed its local WAL", |facts| own_wal(facts) == Some(LocalWal::Replayed)).await;
    assert!(facts.probe.live().unwrap().wal_position() >= end, "{facts:#?}");
}

#[tokio::test]
async fn walsender_of_a_diverged_standby_is_terminated() {
    promote_with_a_diverged_standby(async |b| assert_eq!(b.run(PROMOTE).await, JobEnd::Done)).await;
}

#[tokio::test]
async fn walsender_of_a_diverged_standby_is_terminated_after_a_promotion_by_hand() {
    promote_with_a_diverged_standby(async |b| drop(b.sql("SELECT pg_promote()").await)).await;
}

/// c has reported more WAL than b has, within the same segment, and hangs while b is promoted.
async fn promote_with_a_diverged_standby(promote: impl AsyncFnOnce(&Node)) {
    let a = Node::primary("a").await;
    let b = Node::standby_of(&a, "b").await;
    let c = Node::standby_of(&a, "c").await;
    b.stop_streaming().await;
    b.sql("ALTER SYSTEM SET wal_sender_timeout = 0").await;
    b.sql("SELECT pg_reload_conf()").await;
    a.sql("CREATE TABLE t (i int)").await;
    c.replays_all_of(&a).await;
    a.run(Job::Stop(Stop { mode: StopMode::Immediate, ..fast_stop() })).await;
    b.make_slot(&c).await;
    c.postgres.change_upstream_by_reload(&b.upstream(), Role::Replica).await.unwrap();
    b.until("c has confirmed more than b has", |facts| {
        let live = facts.probe.live().unwrap();
        live.replication.iter().any(|sender| sender.flushed > Some(live.wal_position()))
    })
    .await;
    let receiver = c.sql("SELECT pid FROM pg_stat_wal_receiver").await.unwrap().parse().unwrap();
    // SAFETY: signals a process of a server that this test started.
    let signals = |signal| assert_eq!(unsafe { libc::kill(receiver, signal) }, 0);
    signals(libc::SIGSTOP);
    promote(&b).await;
    b.until("c's walsender is gone", |facts| facts.probe.live().unwrap().replication.is_empty()).await;
    signals(libc::SIGCONT);
}

#[tokio::test]
async fn promotion_applies_the_primarys_parameters() {
    let primary = Node::primary("a").await;
    let standby = Node::standby_of(&primary, "b").await;
    let mut config = standby.config.clone();
    for (role, memory) in [("replica", "1MB"), ("primary", "3MB")] {
        config.role_parameters.insert(role.into(), document(json!({"work_mem": memory})));
    }
    standby.postgres.configurator().reconfigure(config, false).await;
    let memory = async || standby.sql("SHOW work_mem").await;
    assert_eq!(memory().await.as_deref(), Some("1MB"));
    assert_eq!(standby.run(PROMOTE).await, JobEnd::Done);
    let started = Instant::now();
    while memory().await.as_deref() != Some("3MB") {
        assert!(started.elapsed() < TIMEOUT, "{:?}", memory().await);
    }
}

#[tokio::test]
async fn pre_promote_can_refuse() {
    let primary = Node::primary("a").await;
    let standby = Node::standby_of(&primary, "b").await;
    let mut config = standby.config.clone();
    config.pre_promote = Some("/bin/sh -c 'exit 3'".into());
    standby.postgres.configurator().reconfigure(config, false).await;
    assert_eq!(standby.run(PROMOTE).await, JobEnd::PrePromoteRefused);
    assert_eq!(standby.probe().await.role, Role::Replica);
}

#[tokio::test]
async fn a_promotion_is_cancelled_while_the_script_runs() {
    let primary = Node::primary("a").await;
    let standby = Node::standby_of(&primary, "b").await;
    let mut config = standby.config.clone();
    config.pre_promote = Some("/bin/sleep 1000".into());
    standby.postgres.configurator().reconfigure(config, false).await;
    let handle = JobHandle::new(State::Running);
    let (postgres, job_handle) = (standby.postgres.clone(), handle.clone());
    let running = tokio::spawn(async move { postgres.run(PROMOTE, job_handle).await });
    tokio::task::yield_now().await;
    assert_eq!(handle.cancel.cancel(), Cancellation::InTime);
    assert_eq!(tokio::time::timeout(TIMEOUT, running).await.unwrap().unwrap(), JobEnd::Cancelled);
    assert!(!Node::is_primary(&standby.probe().await));
}

#[tokio::test]
async fn callbacks_run_on_every_change() {
    let primary = Node::primary("a").await;
    let log = |dir: &std::path::Path| dir.join("callbacks");
    let standby = Node::with("b", |config, dir| {
        let script = dir.join("callback.sh");
        std::fs::write(&script, format!("#!/bin/sh\necho $1 $2 $3 >> {}\n", log(dir).display())).unwrap();
        for event in ["on_start", "on_stop", "on_restart", "on_reload", "on_role_change"] {
            config.callbacks.insert(event.into(), format!("/bin/sh {}", script.display()));
        }
    })
    .await;
    primary.make_slot(&standby).await;
    let await_line = async |line: &str| {
        let logged = || std::fs::read_to_string(log(standby.dir())).unwrap_or_default();
        let has_line = async || logged().lines().position(|it| it == line);
        wait_until_async(TIMEOUT, &format!("a callback writes {line}"), has_line).await;
    };
    assert_eq!(standby.run(crate::node::clone_from(&primary)).await, JobEnd::Done);
    await_line("on_start replica batman").await;
    assert!(standby.probe().await.callback_called);
    assert_eq!(standby.run(Job::Restart { timeout: None }).await, JobEnd::Done);
    await_line("on_restart replica batman").await;
    assert_eq!(standby.run(PROMOTE).await, JobEnd::Done);
    await_line("on_role_change primary batman").await;
    standby.run(Job::Stop(fast_stop())).await;
    await_line("on_stop primary batman").await;
}

/// Only the latest event matters: the callback of an earlier one is killed with its children.
#[tokio::test]
async fn newer_event_kills_the_running_callback() {
    let node = Node::with("a", |config, dir| {
        let script = dir.join("callback.sh");
        let dir = dir.display();
        std::fs::write(
            &script,
            format!("#!/bin/sh\nif [ $1 = on_start ]; then sleep 1000 & echo $! > {dir}/slow; wait; fi\necho $1 >> {dir}/log\n"),
        )
        .unwrap();
        for event in ["on_start", "on_stop"] {
            config.callbacks.insert(event.into(), format!("/bin/sh {}", script.display()));
        }
    })
    .await;
    let read = |name: &str| std::fs::read_to_string(node.dir().join(name)).unwrap_or_default();
    node.postgres.callbacks().fire(tamada_postgres::Callback::OnStart, Role::Primary);
    node.until("the first callback runs", |_| read("slow").ends_with('\n')).await;
    node.postgres.callbacks().fire(tamada_postgres::Callback::OnStop, Role::Primary);
    node.until("the second callback has run", |_| read("log") == "on_stop\n").await;
    let sleeper = read("slow");
    let stat = || std::fs::read_to_string(format!("/proc/{}/stat", sleeper.trim())).unwrap_or_default();
    node.until("the first callback's child is gone", |_| stat().is_empty() || stat().contains(") Z")).await;
}

#[tokio::test]
async fn a_new_agent_recognizes_a_promotion_that_still_replays() {
    let primary = Node::primary("a").await;
    let mut standby = Node::standby_with(&primary, "b", |config, dir| {
        let command = format!("while test -e {}/hold; do sleep 0.05; done; exit 1", dir.display());
        config.recovery_conf.insert("restore_command".into(), json!(command));
    })
    .await;
    let (hold, request) = (standby.dir().join("hold"), standby.config.data_dir.join("promote"));
    standby.sql("SELECT pg_wal_replay_pause()").await;
    assert_eq!(standby.restarted_agent().await.role(), Role::Replica);
    assert_eq!(standby.sql("SELECT pg_is_wal_replay_paused()").await.as_deref(), Some("t"));
    standby.sql("SELECT pg_wal_replay_resume()").await;
    assert_eq!(standby.restarted_agent().await.role(), Role::Replica);

    // PostgreSQL has not seen the request yet.
    std::fs::write(&request, "").unwrap();
    assert_eq!(standby.restarted_agent().await.role(), Role::Promoted);

    // It has, and waits for the archive.
    std::fs::write(&hold, "").unwrap();
    assert_eq!(standby.run(Job::Promote { wait: Duration::ZERO, is_handed_over: false }).await, JobEnd::StillStarting);
    standby.until("PostgreSQL has removed the request", |_| !request.exists()).await;
    standby.postgres = standby.restarted_agent().await;
    let facts = standby.probe().await;
    assert_eq!((facts.role, Node::is_primary(&facts)), (Role::Promoted, false));
    std::fs::remove_file(hold).unwrap();
    standby.until("it is the primary", Node::is_primary).await;
}

/// b has all of timeline 1. Of timeline 2 it has received the history file, and the first segment or a part of it.
#[tokio::test]
async fn a_partly_received_segment_of_a_new_timeline_hides_no_commit() {
    let as_standby = || Job::StartStandby { upstream: Upstream::None, role: Role::Replica, timeout: None };
    for (is_partial, rows) in [(true, "2000"), (false, "2001")] {
        let a = Node::primary("a").await;
        let b = Node::standby_of(&a, "b").await;
        b.until("b streams", Node::streams).await;
        a.sql("CREATE TABLE t AS SELECT generate_series(1, 2000) AS i").await;
        b.replays_all_of(&a).await;
        a.run(Job::Stop(Stop { mode: StopMode::Immediate, ..fast_stop() })).await;
        b.run(Job::Stop(Stop { mode: StopMode::Immediate, ..fast_stop() })).await;
        assert_eq!(a.run(as_standby()).await, JobEnd::Done);
        assert_eq!(a.run(PROMOTE).await, JobEnd::Done);
        a.sql("INSERT INTO t VALUES (0)").await;
        let segment = a.sql("SELECT pg_walfile_name(pg_current_wal_lsn())").await.unwrap();
        for name in ["00000002.history", &segment] {
            let mut bytes = std::fs::read(a.config.data_dir.join("pg_wal").join(name)).unwrap();
            if is_partial && name == segment {
                bytes[20_000..].fill(0);
            }
            std::fs::write(b.config.data_dir.join("pg_wal").join(name), bytes).unwrap();
        }
        assert_eq!(b.run(as_standby()).await, JobEnd::Done);
        if is_partial {
            assert_eq!(b.run(PROMOTE).await, JobEnd::StillStarting);
        }
        assert_eq!(b.run(PROMOTE).await, JobEnd::Done);
        assert_eq!(b.sql("SELECT count(*) FROM t").await.as_deref(), Some(rows));
    }
}

#[tokio::test]
async fn a_server_that_was_promoted_by_hand_leaves_its_segment_once() {
    leaves_its_segment_once(|config| config.synchronous_mode = SynchronousMode::On).await;
}

#[tokio::test]
async fn a_server_with_the_users_own_synchronous_standbys_leaves_its_segment_once() {
    leaves_its_segment_once(|config| config.parameters.extend(document(json!({"synchronous_standby_names": "a"}))))
        .await;
}

#[tokio::test]
async fn a_promotion_stays_in_its_segment_only_after_a_handover() {
    for is_handed_over in [true, false] {
        let a = Node::primary("a").await;
        let b = Node::standby_with(&a, "b", |config, _| config.synchronous_mode = SynchronousMode::On).await;
        b.until("b streams", Node::streams).await;
        a.run(Job::Stop(fast_stop())).await;
        assert_eq!(b.run(Job::Promote { wait: TIMEOUT, is_handed_over }).await, JobEnd::Done);
        b.until("it is the primary", Node::is_primary).await;
        b.sql("SET synchronous_commit TO local; CREATE TABLE t ()").await;
        let is_same =
            "SELECT (pg_walfile_name(pg_current_wal_lsn()) = pg_walfile_name(pg_last_wal_replay_lsn()))::text";
        assert_eq!(b.sql(is_same).await, Some(is_handed_over.to_string()));
    }
}

async fn leaves_its_segment_once(make_synchronous: impl FnOnce(&mut PostgresConfig)) {
    let a = Node::primary("a").await;
    let archives = document(json!({"archive_mode": "on", "archive_command": "true"}));
    let mut b = Node::standby_with(&a, "b", |config, _| {
        config.parameters.extend(archives);
        make_synchronous(config);
    })
    .await;
    a.sql("CREATE TABLE t ()").await;
    b.replays_all_of(&a).await;
    b.sql("SELECT pg_promote()").await;
    let segment = b.sql("SELECT pg_walfile_name(pg_last_wal_replay_lsn())").await.unwrap();
    let status = b.config.data_dir.join(format!("pg_wal/archive_status/{segment}.done"));
    b.until("the segment is archived", |_| status.exists()).await;

    b.sql("SET synchronous_commit TO local; INSERT INTO t DEFAULT VALUES").await;
    let current = "SELECT pg_walfile_name(pg_current_wal_insert_lsn())";
    let next = b.sql(current).await;
    b.postgres = b.restarted_agent().await;
    b.until("the new agent has seen the primary", |facts| facts.probe.live().is_some()).await;
    assert_eq!(b.sql(current).await, next);
}
