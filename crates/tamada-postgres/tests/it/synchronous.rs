//! For whom commits wait.

use std::time::Duration;

use tamada_model::*;
use tamada_postgres::PgError;

use crate::node::{LIMIT, Node};

fn b_alone() -> SyncNames {
    SyncNames::new(SyncWay::Priority, 1, [MemberName::new("b")].into())
}

/// A checkpoint that takes its time rests for minutes between its writes.
#[tokio::test]
async fn they_are_known_to_wait_although_a_checkpoint_is_at_work() {
    let node = Node::primary_with("a", |config, _| {
        config.synchronous_mode = SynchronousMode::On;
        config.parameters.insert("checkpoint_timeout".into(), "1d".into());
    })
    .await;
    node.sql("CREATE TABLE t AS SELECT generate_series(1, 300000) AS x").await;
    let major = node.look().await.answers.live().unwrap().server_version.major();
    let backup = if major >= PgMajor::of(15) { "pg_backup_start" } else { "pg_start_backup" };
    let session = node.connect().await;
    let slowly = tokio::spawn(async move { session.batch_execute(&format!("SELECT {backup}('slowly', false)")).await });
    let rests = "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'checkpointer' \
                 AND wait_event IS DISTINCT FROM 'CheckpointerMain'";
    let begin = std::time::Instant::now();
    while node.sql(rests).await.as_deref() != Some("1") {
        assert!(begin.elapsed() < LIMIT, "no checkpoint has begun");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let names = b_alone();
    node.postgres.set_sync_names(names.clone()).await.unwrap();
    let waits = |facts: &PostgresFacts| {
        let synchronous = &facts.answers.live().unwrap().synchronous;
        synchronous.names == names && synchronous.checkpointer_heard
    };
    node.until("the checkpointer has heard", waits).await;
    slowly.abort();
}

fn told(facts: &PostgresFacts) -> (SyncNames, ComingNames) {
    let synchronous = &facts.answers.live().expect("the kept connection answers").synchronous;
    (synchronous.names.clone(), synchronous.coming)
}

/// The postmaster neither reloads nor takes new connections, which the change needs; the look has one.
#[tokio::test]
async fn a_look_tells_that_they_are_about_to_change() {
    let node = Node::primary_with("a", |config, _| config.synchronous_mode = SynchronousMode::On).await;
    assert_eq!(told(&node.look().await), (SyncNames::off(), ComingNames::Nothing));
    node.signal(libc::SIGSTOP);
    let postgres = node.postgres.clone();
    let change = tokio::spawn(async move { postgres.set_sync_names(b_alone()).await });
    node.until("the change has begun", |facts| told(facts) == (SyncNames::off(), ComingNames::Underway)).await;
    node.signal(libc::SIGCONT);
    change.await.unwrap().unwrap();
    assert_eq!(told(&node.look().await), (b_alone(), ComingNames::Nothing));
}

#[tokio::test]
async fn a_look_tells_that_others_stand_in_the_file() {
    let node = Node::primary_with("a", |config, _| config.synchronous_mode = SynchronousMode::On).await;
    node.sql("ALTER SYSTEM SET synchronous_standby_names = 'c'").await;
    node.sql("SELECT pg_reload_conf()").await;
    let c_alone = SyncNames::new(SyncWay::Priority, 1, [MemberName::new("c")].into());
    node.until("the server goes by ALTER SYSTEM", |facts| told(facts) == (c_alone.clone(), ComingNames::Unread)).await;
    let refused = node.postgres.set_sync_names(b_alone()).await;
    assert!(matches!(refused, Err(PgError::Misconfigured(_))), "{refused:?}");
    assert_eq!(told(&node.look().await), (c_alone.clone(), ComingNames::Unread));
    node.postgres.set_sync_names(c_alone.clone()).await.unwrap();
    assert_eq!(told(&node.look().await), (c_alone, ComingNames::Nothing));
}
