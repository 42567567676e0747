//! Changing `synchronous_standby_names`.

use tamada_model::*;
use tamada_postgres::PgError;
use tamada_testing::wait_until_async;

use crate::node::{Node, TIMEOUT};

fn only_b() -> SyncNames {
    SyncNames::new(SyncMethod::Priority, 1, [MemberName::new("b")].into())
}

/// A spread checkpoint sleeps between its writes for minutes in total.
#[tokio::test]
async fn checkpointer_applies_sync_names_during_a_slow_checkpoint() {
    let node = Node::primary_with("a", |config, _| {
        config.synchronous_mode = SynchronousMode::On;
        config.parameters.insert("checkpoint_timeout".into(), "1d".into());
    })
    .await;
    node.sql("CREATE TABLE t AS SELECT generate_series(1, 300000) AS x").await;
    let major = node.probe().await.probe.live().unwrap().server_version.major();
    let backup = if major >= PgMajor::of(15) { "pg_backup_start" } else { "pg_start_backup" };
    let session = node.connect().await;
    let slowly = tokio::spawn(async move { session.batch_execute(&format!("SELECT {backup}('slowly', false)")).await });
    let is_checkpointing = "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'checkpointer' \
                 AND wait_event IS DISTINCT FROM 'CheckpointerMain'";
    let has_begun = async || node.sql(is_checkpointing).await.filter(|count| count == "1");
    wait_until_async(TIMEOUT, "a checkpoint has begun", has_begun).await;
    let names = only_b();
    node.postgres.standbys().set_sync_names(names.clone()).await.unwrap();
    let waits = |facts: &PostgresFacts| {
        let synchronous = &facts.probe.live().unwrap().synchronous;
        synchronous.names == names && synchronous.checkpointer_idle
    };
    node.until("the checkpointer has reloaded", waits).await;
    slowly.abort();
}

fn sync_state(facts: &PostgresFacts) -> (SyncNames, PendingNames) {
    let synchronous = &facts.probe.live().expect("the kept connection answers").synchronous;
    (synchronous.names.clone(), synchronous.pending)
}

/// The frozen postmaster blocks the change, which needs a reload and a new connection. The probe uses its kept
/// connection.
#[tokio::test]
async fn probe_reports_a_change_of_sync_names_in_progress() {
    let node = Node::primary_with("a", |config, _| config.synchronous_mode = SynchronousMode::On).await;
    assert_eq!(sync_state(&node.probe().await), (SyncNames::off(), PendingNames::Nothing));
    node.signal(libc::SIGSTOP);
    let postgres = node.postgres.clone();
    let change = tokio::spawn(async move { postgres.standbys().set_sync_names(only_b()).await });
    node.until("the change has begun", |facts| sync_state(facts) == (SyncNames::off(), PendingNames::BeingWritten))
        .await;
    node.signal(libc::SIGCONT);
    change.await.unwrap().unwrap();
    assert_eq!(sync_state(&node.probe().await), (only_b(), PendingNames::Nothing));
}

/// The standby would be promoted with the shown value, and lose it at its next restart.
#[tokio::test]
async fn a_standby_reports_sync_names_that_differ_from_the_file() {
    let primary = Node::primary("a").await;
    let node = Node::standby_with(&primary, "c", |config, _| config.synchronous_mode = SynchronousMode::On).await;
    assert_eq!(sync_state(&node.probe().await), (SyncNames::off(), PendingNames::Nothing));
    node.sql("ALTER SYSTEM SET synchronous_standby_names = 'b'").await;
    node.sql("SELECT pg_reload_conf()").await;
    node.until("the standby shows the value", |facts| sync_state(facts) == (only_b(), PendingNames::NotReloaded)).await;
    node.postgres.standbys().set_sync_names(only_b()).await.unwrap();
    assert_eq!(sync_state(&node.probe().await), (only_b(), PendingNames::Nothing));
}

#[tokio::test]
async fn probe_reports_sync_names_that_differ_from_the_file() {
    let node = Node::primary_with("a", |config, _| config.synchronous_mode = SynchronousMode::On).await;
    node.sql("ALTER SYSTEM SET synchronous_standby_names = 'c'").await;
    node.sql("SELECT pg_reload_conf()").await;
    let only_c = SyncNames::new(SyncMethod::Priority, 1, [MemberName::new("c")].into());
    node.until("the server uses the ALTER SYSTEM value", |facts| {
        sync_state(facts) == (only_c.clone(), PendingNames::NotReloaded)
    })
    .await;
    let refused = node.postgres.standbys().set_sync_names(only_b()).await;
    assert!(matches!(refused, Err(PgError::Misconfigured(_))), "{refused:?}");
    assert_eq!(sync_state(&node.probe().await), (only_c.clone(), PendingNames::NotReloaded));
    node.postgres.standbys().set_sync_names(only_c.clone()).await.unwrap();
    assert_eq!(sync_state(&node.probe().await), (only_c, PendingNames::Nothing));
}

#[tokio::test]
async fn no_standby_is_named_until_diverged_standbys_are_shut_out() {
    let a = Node::primary("a").await;
    a.sql("ALTER FUNCTION pg_switch_wal RENAME TO hidden").await;
    let c = Node::standby_with(&a, "c", |config, _| config.synchronous_mode = SynchronousMode::On).await;
    c.sql("SELECT pg_promote()").await;
    let error = c.postgres.standbys().set_sync_names(only_b()).await.unwrap_err();
    assert!(error.with_causes().contains("pg_switch_wal"), "{error:?}");
    assert!(!c.read("postgresql.conf").contains("synchronous_standby_names = 'b'"));

    c.sql("ALTER FUNCTION hidden RENAME TO pg_switch_wal").await;
    c.postgres.standbys().set_sync_names(only_b()).await.unwrap();
    assert!(c.read("postgresql.conf").contains("synchronous_standby_names = 'b'"));
}
