//! Divergence checks in which one side cannot be read, and crashed or delayed standbys.

use std::time::Instant;

use tamada_model::*;

use crate::node::{Node, PROMOTE, TIMEOUT, document, fast_stop};
use crate::rewind::{compared, diverged, rewind_from, until_diverged};

async fn divergence(node: &Node, leader: &Node) -> Divergence {
    node.postgres.histories().divergence(&leader.upstream(), TIMEOUT).await
}

#[tokio::test]
async fn crashed_primary_is_a_local_error() {
    let (a, b) = diverged().await;
    a.signal(libc::SIGQUIT);
    a.until("it is gone", |facts| facts.process == Process::Absent).await;
    assert_eq!(divergence(&a, &b).await, Divergence::ReadError(ReadError::CrashedAtFork));
    b.run(Job::Stop(fast_stop())).await;
    let found = divergence(&a, &b).await;
    let Divergence::ReadError(ReadError::Local(why)) = &found else { panic!("{found:?}") };
    assert_eq!(why, "PostgreSQL was not shut down cleanly");
}

#[tokio::test]
async fn a_crashed_primary_whose_successor_has_all_its_wal_is_at_the_fork() {
    let a = Node::primary("a").await;
    let b = Node::standby_of(&a, "b").await;
    a.sql("CREATE TABLE t ()").await;
    b.replays_all_of(&a).await;
    a.signal(libc::SIGQUIT);
    a.until("it is gone", |facts| facts.process == Process::Absent).await;
    assert_eq!(b.run(PROMOTE).await, JobEnd::Done);
    assert_eq!(divergence(&a, &b).await, Divergence::ReadError(ReadError::CrashedAtFork));
}

#[tokio::test]
async fn frozen_side_is_reported_as_unreadable() {
    let a = Node::primary("a").await;
    let b = Node::standby_of(&a, "b").await;
    a.signal(libc::SIGSTOP);
    let started = Instant::now();
    loop {
        match divergence(&b, &a).await {
            Divergence::ReadError(ReadError::Leader(_)) => break,
            // On a busy machine the local side may time out too.
            other => assert!(matches!(other, Divergence::ReadError(_)) && started.elapsed() < TIMEOUT, "{other:?}"),
        }
    }
    a.signal(libc::SIGCONT);
    let agent = b.restarted_agent().await;
    b.signal(libc::SIGSTOP);
    // This agent does not know the timeline yet, and so needs a new connection.
    let ours = agent.histories().divergence(&a.upstream(), TIMEOUT).await;
    assert!(matches!(ours, Divergence::ReadError(ReadError::Local(_))), "{ours:?}");
    b.signal(libc::SIGCONT);
}

#[tokio::test]
async fn missing_history_file_on_the_leader_is_reported() {
    let (a, b) = diverged().await;
    a.run(Job::Stop(fast_stop())).await;
    std::fs::remove_file(b.config.data_dir.join("pg_wal/00000002.history")).unwrap();
    let comparison = compared(&a, &b).await;
    assert_eq!((comparison.leader_timeline, comparison.leader_history), (Timeline::FIRST.next(), None));
    let end = a.run(rewind_from(&b)).await;
    assert!(matches!(&end, JobEnd::Deferred(why) if why.contains("history could not be read")), "{end:?}");
}

/// The new primary b, and c: a crashed standby with everything that a wrote after b's promotion.
async fn crashed_standby() -> (Node, Node) {
    let a = Node::primary("a").await;
    let (b, c) = (Node::standby_of(&a, "b").await, Node::standby_of(&a, "c").await);
    assert_eq!(b.run(PROMOTE).await, JobEnd::Done);
    b.sql("CREATE TABLE u AS SELECT 3 AS x").await;
    assert!(b.postgres.histories().checkpoint_after_promote().await.unwrap());
    b.make_slot(&c).await;
    a.sql("CREATE TABLE t AS SELECT 1 AS x").await;
    c.replays_all_of(&a).await;
    c.signal(libc::SIGQUIT);
    c.until("it is gone", |facts| facts.process == Process::Absent).await;
    a.run(Job::Stop(fast_stop())).await;
    (b, c)
}

async fn control_of(node: &Node) -> Control {
    let DataDir::DataDirInfo(present) = node.probe().await.data else { panic!("there is data") };
    present.control.expect("pg_control can be read")
}

#[tokio::test]
async fn a_standby_that_crashed_is_started_and_stopped_before_it_is_rewound() {
    let (b, c) = crashed_standby().await;
    let before = control_of(&c).await;
    assert_eq!(before.state, ControlState::InArchiveRecovery);
    // First with the files that prevent a single-user run, then without them.
    for signal in ["standby.signal", "backup_label"] {
        let end = c.run(rewind_from(&b)).await;
        assert!(matches!(&end, JobEnd::Failed(why) if why.contains("crashed as a standby")), "{end:?}");
        let _ = std::fs::remove_file(c.config.data_dir.join(signal));
    }
    let after = control_of(&c).await;
    assert_eq!((after.state, after.checkpoint), (before.state, before.checkpoint), "nothing was written");
    assert!(!c.dir().join("data.rewind-underway").exists());

    let start = |upstream| Job::StartStandby { upstream, role: Role::Replica, timeout: None };
    assert_eq!(c.run(start(Upstream::None)).await, JobEnd::Done);
    until_diverged(&c, &b).await;
    assert_eq!(c.run(rewind_from(&b)).await, JobEnd::Done);
    assert_eq!(c.run(start(b.upstream())).await, JobEnd::Done);
    c.until("it streams", Node::streams).await;
    assert_eq!(c.sql("SELECT count(*) FROM u").await.as_deref(), Some("1"));
}

/// pg_rewind finished, but the agent died before it removed the marker. A single-user recovery would write a checkpoint
/// on the leader's timeline, and the data would then seem to need no rewind.
#[tokio::test]
async fn finished_rewind_with_a_leftover_marker_is_not_recovered() {
    let (a, b) = diverged().await;
    a.run(Job::Stop(fast_stop())).await;
    assert_eq!(a.run(rewind_from(&b)).await, JobEnd::Done);
    std::fs::write(a.dir().join("data.rewind-underway"), "").unwrap();
    let switchpoint = compared(&a, &b).await.leader_history.unwrap().switch_points()[0].lsn;
    std::fs::write(a.dir().join("data.rewind-source"), format!("2 {switchpoint}")).unwrap();
    let before = control_of(&a).await;
    let end = a.run(rewind_from(&b)).await;
    assert!(matches!(end, JobEnd::Failed(_)), "{end:?}");
    assert_eq!(control_of(&a).await.checkpoint, before.checkpoint);
}

/// b has crashed with WAL past c's promotion point, although its `pg_control` shows less.
async fn crashed_beyond_the_fork() -> (Node, Node) {
    let a = Node::primary("a").await;
    a.sql("CREATE TABLE t (i int); INSERT INTO t VALUES (1)").await;
    let b = Node::standby_of(&a, "b").await;
    // The minimum recovery point advances only when data pages are written.
    b.sql("ALTER SYSTEM SET bgwriter_lru_maxpages = 0").await;
    b.sql("SELECT pg_reload_conf()").await;
    let c = Node::standby_of(&a, "c").await;
    c.replays_all_of(&a).await;
    c.stop_streaming().await;
    a.sql("INSERT INTO t VALUES (2)").await;
    b.replays_all_of(&a).await;
    for node in [&a, &b] {
        node.signal(libc::SIGQUIT);
        node.until("it is gone", |facts| facts.process == Process::Absent).await;
    }
    assert_eq!(c.run(PROMOTE).await, JobEnd::Done);
    (b, c)
}

/// Otherwise PostgreSQL would mistake its own WAL for that of c's timeline, and stream.
#[tokio::test]
async fn crashed_standby_ignores_a_timeline_that_forked_before_its_end() {
    let (b, c) = crashed_beyond_the_fork().await;
    let history = "pg_wal/00000002.history";
    std::fs::write(b.config.data_dir.join(history), c.read(history)).unwrap();
    c.make_slot(&b).await;
    let follow = Job::StartStandby { upstream: c.upstream(), role: Role::Replica, timeout: None };
    assert_eq!(b.run(follow).await, JobEnd::Done);
    b.until("PostgreSQL refuses", |_| b.log().contains("before current recovery point")).await;
}

#[tokio::test]
async fn crashed_standby_is_compared_after_replay() {
    let (b, c) = crashed_beyond_the_fork().await;
    let found = b.postgres.histories().divergence(&c.upstream(), TIMEOUT).await;
    assert!(is_unreplayed(&found), "{found:#?}");
    let alone = Job::StartStandby { upstream: Upstream::None, role: Role::Replica, timeout: None };
    assert_eq!(b.run(alone).await, JobEnd::Done);
    let own_wal = |facts: &PostgresFacts| facts.probe.live().and_then(Live::standby).map(|own| own.local_wal);
    b.until("it has replayed its local WAL", |facts| own_wal(facts) == Some(LocalWal::Replayed)).await;
    let Divergence::Compared(found) = b.postgres.histories().divergence(&c.upstream(), TIMEOUT).await else {
        panic!("unread")
    };
    assert!(found.leader_history.is_some_and(|history| found.local_lsn > history.switch_points()[0].lsn));
}

/// A standby that receives all WAL but replays no commit.
async fn delayed_standby_of(primary: &Node, name: &str) -> Node {
    let late = document(serde_json::json!({"recovery_min_apply_delay": "1h"}));
    Node::standby_with(primary, name, |config, _| config.recovery_conf = late).await
}

/// b has received more than c and no more than d, and has replayed less than both. It is compared while running, after
/// a restart, and stopped.
#[tokio::test]
async fn delayed_standby_waits_only_if_it_has_wal_past_the_fork() {
    let a = Node::primary("a").await;
    let (b, c, d) =
        (delayed_standby_of(&a, "b").await, Node::standby_of(&a, "c").await, Node::standby_of(&a, "d").await);
    a.sql("CREATE TABLE t (i int)").await;
    c.replays_all_of(&a).await;
    c.stop_streaming().await;
    a.sql("INSERT INTO t VALUES (1)").await;
    a.run(Job::Stop(fast_stop())).await;

    assert!(compared(&b, &c).await.ahead_of_leader);
    assert!(!compared(&b, &d).await.ahead_of_leader);
    for leader in [&c, &d] {
        assert_eq!(leader.run(PROMOTE).await, JobEnd::Done);
    }
    for job in [None, Some(Job::Restart { timeout: None }), Some(Job::Stop(fast_stop()))] {
        if let Some(job) = job {
            assert!(matches!(b.run(job).await, JobEnd::Done | JobEnd::Stopped(_)));
        }
        assert!(is_unreplayed(&divergence(&b, &c).await));
        let beside_d = compared(&b, &d).await;
        assert!(beside_d.local_lsn < beside_d.leader_history.unwrap().switch_points()[0].lsn);
    }
}

fn is_unreplayed(found: &Divergence) -> bool {
    matches!(found, Divergence::ReadError(ReadError::Local(why)) if why.contains("not replayed"))
}

/// b and c have the start of a record that continues in a segment which they lack.
#[tokio::test]
async fn partial_record_at_the_fork_is_ignored() {
    let a = Node::primary("a").await;
    let (b, c) = (delayed_standby_of(&a, "b").await, delayed_standby_of(&a, "c").await);
    a.sql("CREATE TABLE t (i int)").await;
    let long = "repeat('x', pg_size_bytes(current_setting('wal_segment_size'))::int)";
    let last = a.sql(&format!("SELECT pg_walfile_name(pg_logical_emit_message(true, '', {long}))")).await.unwrap();
    for standby in [&b, &c] {
        standby.receives_all_of(&a).await;
        standby.run(Job::Stop(fast_stop())).await;
        std::fs::remove_file(standby.config.data_dir.join("pg_wal").join(&last)).unwrap();
    }
    let alone = Job::StartStandby { upstream: Upstream::None, role: Role::Replica, timeout: None };
    assert_eq!(c.run(alone).await, JobEnd::Done);
    assert_eq!(c.run(PROMOTE).await, JobEnd::Done);
    let found = compared(&b, &c).await;
    assert!(found.local_lsn < found.leader_history.unwrap().switch_points()[0].lsn);
}
