//! A primary's data is put back to a snapshot that was taken before a switchover.

use std::fs;
use std::process::Command;

use serde_json::json;
use tamada_model::*;

use crate::node::{Node, PROMOTE, TIMEOUT, fast_stop};
use crate::repository::with_repository;
use crate::rewind::{compared, rewind_from};

fn start(upstream: Upstream) -> Job {
    Job::StartStandby { upstream, role: Role::Replica, timeout: None }
}

/// The reverted a, and its successor b with the rows that a has committed since the snapshot.
async fn reverted() -> (Node, Node) {
    let mut a = Node::primary_with("a", |config, dir| {
        with_repository(config, dir);
        config.parameters.extend([("archive_mode".into(), json!("on")), ("archive_command".into(), json!("true"))]);
    })
    .await;
    let b = Node::standby_of(&a, "b").await;
    a.sql("CREATE TABLE t (i int); CHECKPOINT").await;
    let (data, snapshot) = (a.config.data_dir.clone(), a.dir().join("snapshot"));
    // An idle server writes nothing but its archive status and statistics, which may vanish during the copy.
    while !Command::new("cp").arg("-aT").args([&data, &snapshot]).status().unwrap().success() {}
    a.sql("INSERT INTO t SELECT generate_series(1, 1000)").await;
    assert!(matches!(a.run(Job::Stop(fast_stop())).await, JobEnd::Stopped(Some(_))));
    assert_eq!(b.run(PROMOTE).await, JobEnd::Done);
    assert_eq!(compared(&a, &b).await.common_timeline, CommonTimeline::Same);
    fs::remove_dir_all(&data).unwrap();
    fs::remove_file(snapshot.join("postmaster.pid")).unwrap();
    fs::rename(snapshot, data).unwrap();
    a.postgres = a.restarted_agent().await;
    a.probe().await;
    (a, b)
}

#[tokio::test]
async fn a_snapshot_that_has_run_again_differs_at_the_same_position() {
    let (a, b) = reverted().await;
    let found = a.postgres.histories().divergence(&b.upstream(), TIMEOUT).await;
    assert!(matches!(found, Divergence::ReadError(ReadError::Local(_))), "{found:?}");
    assert_eq!(a.run(Job::CrashRecovery).await, JobEnd::Done);
    let differs = CommonTimeline::Other(Timeline::FIRST);
    let stopped = compared(&a, &b).await;
    assert_eq!(stopped.shutdown_checkpoint_end, stopped.leader_history.unwrap().last_fork());
    assert_eq!(stopped.common_timeline, differs);
    assert_eq!(a.run(start(Upstream::None)).await, JobEnd::Done);
    assert_eq!(compared(&a, &b).await.common_timeline, differs, "as a running standby");
    a.run(Job::Stop(fast_stop())).await;
    assert_eq!(compared(&a, &b).await.common_timeline, differs, "as a stopped standby");
}

/// Moves b's WAL up to now into a's repository.
async fn leave_wal_to_the_repository(a: &Node, b: &Node) {
    let last = b.sql("CREATE TABLE late (); SELECT pg_walfile_name(pg_switch_wal())").await.unwrap();
    b.sql("CHECKPOINT").await;
    for file in fs::read_dir(b.config.data_dir.join("pg_wal")).unwrap().map(Result::unwrap) {
        let name = file.file_name().into_string().unwrap();
        if name.len() == 24 && name[8..] <= last[8..] {
            fs::rename(file.path(), a.dir().join("archive").join(name)).unwrap();
        }
    }
}

#[tokio::test]
async fn a_fork_is_found_in_the_repository_if_the_leader_has_removed_that_wal() {
    let (a, b) = reverted().await;
    assert_eq!(a.run(Job::CrashRecovery).await, JobEnd::Done);
    leave_wal_to_the_repository(&a, &b).await;
    assert_eq!(a.run(start(b.upstream())).await, JobEnd::Done);
    a.until("it reads no WAL from the repository", |facts| facts.stuck().is_some()).await;
    assert_eq!(compared(&a, &b).await.common_timeline, CommonTimeline::Other(Timeline::FIRST));
    assert_eq!(a.sql("SELECT to_regclass('late')").await, None);
}

#[tokio::test]
async fn a_snapshot_that_has_written_past_the_fork_is_compared_with_the_repository_before_a_rewind() {
    let (a, b) = reverted().await;
    // Each recovery ends with a checkpoint, and the first one ends at the fork.
    for _ in 0..2 {
        assert_eq!(a.run(Job::CrashRecovery).await, JobEnd::Done);
    }
    leave_wal_to_the_repository(&a, &b).await;
    let before = compared(&a, &b).await;
    assert!(before.shutdown_checkpoint_end > before.leader_history.unwrap().last_fork());
    assert_eq!(before.common_timeline, CommonTimeline::Unknown);
    let (program, away) = (a.dir().join("pgbackrest"), a.dir().join("away"));
    fs::rename(&program, &away).unwrap();
    let end = a.run(rewind_from(&b)).await;
    assert!(matches!(&end, JobEnd::Failed(why) if why.contains("repository cannot be read")), "{end:?}");
    fs::rename(away, program).unwrap();
    assert_eq!(a.run(rewind_from(&b)).await, JobEnd::Deferred("b has other WAL before the fork".to_owned()));
    assert_eq!(compared(&a, &b).await.common_timeline, CommonTimeline::Other(Timeline::FIRST));
}

/// The rewind makes it need WAL up to the leader's current segment, which the repository does not have yet.
#[tokio::test]
async fn a_former_primary_whose_wal_the_repository_confirms_is_rewound_and_catches_up_from_there() {
    let a = Node::primary_with("a", with_repository).await;
    let b = Node::standby_of(&a, "b").await;
    a.sql("CREATE TABLE t AS SELECT 1 AS i; CHECKPOINT").await;
    b.replays_all_of(&a).await;
    assert_eq!(b.run(PROMOTE).await, JobEnd::Done);
    a.sql("INSERT INTO t VALUES (2)").await;
    a.run(Job::Stop(fast_stop())).await;
    leave_wal_to_the_repository(&a, &b).await;
    assert_eq!(compared(&a, &b).await.common_timeline, CommonTimeline::Unknown);
    assert_eq!(a.run(rewind_from(&b)).await, JobEnd::Done);
    assert!(fs::read_to_string(a.dir().join("requests")).unwrap().starts_with("00000002"));
    // The probes notice that the start needs the repository.
    assert_eq!(tokio::join!(a.run(start(b.upstream())), a.replays_all_of(&b)).0, JobEnd::Done);
    assert_eq!(a.sql("SELECT count(*) FROM t WHERE to_regclass('late') IS NOT NULL").await.as_deref(), Some("1"));
}

#[tokio::test]
#[ignore = "make test-all"]
async fn a_snapshot_that_has_not_run_catches_up_from_the_repository() {
    let (a, b) = reverted().await;
    leave_wal_to_the_repository(&a, &b).await;
    assert_eq!(a.run(start(b.upstream())).await, JobEnd::Done);
    a.replays_all_of(&b).await;
    assert_eq!(a.sql("SELECT count(*) FROM t").await.as_deref(), Some("1000"));
}
