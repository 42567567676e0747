//! The detachment of a standby for a fast failover.

use tamada_model::{Job, JobEnd};

use crate::node::{Node, TIMEOUT};

async fn until_true(node: &Node, query: &str) {
    let is_true = async { while node.sql(query).await.as_deref() != Some("t") {} };
    tokio::time::timeout(TIMEOUT, is_true).await.expect(query);
}

#[tokio::test]
#[ignore = "make test-all"]
async fn a_standby_whose_replay_waits_is_detached_and_keeps_what_it_received() {
    for event in ["RecoveryPause", "RecoveryApplyDelay"] {
        let a = Node::primary("a").await;
        let b = Node::standby_with(&a, "b", |config, _| {
            config.recovery_conf.insert("recovery_min_apply_delay".into(), "1h".into());
        });
        let b = b.await;
        if event == "RecoveryPause" {
            b.sql("SELECT pg_wal_replay_pause()").await;
        }
        a.sql("CREATE TABLE t AS SELECT 1").await;
        b.receives_all_of(&a).await;
        until_true(&b, &format!("SELECT true FROM pg_stat_activity WHERE wait_event = '{event}'")).await;
        for _ in 0..2 {
            assert_eq!(b.run(Job::Detach).await, JobEnd::Done);
            a.sql("INSERT INTO t VALUES (2)").await;
        }
        assert_eq!(b.run(Job::Promote { wait: TIMEOUT }).await, JobEnd::Done);
        assert_eq!(b.sql("SELECT count(*) FROM t").await.as_deref(), Some("1"));
    }
}

/// Without its slot, the standby starts a new receiver every millisecond.
#[tokio::test]
#[ignore = "make test-all"]
async fn no_receiver_starts_after_a_detachment_that_races_with_reconnections() {
    let a = Node::primary("a").await;
    let b = Node::standby_with(&a, "b", |config, _| config.use_slots = true).await;
    b.sql("ALTER SYSTEM SET wal_retrieve_retry_interval = 1").await;
    b.sql("ALTER SYSTEM SET log_min_messages = fatal").await;
    assert_eq!(b.run(Job::Detach).await, JobEnd::Done);
    until_true(&a, "SELECT NOT active FROM pg_replication_slots").await;
    a.sql("SELECT pg_drop_replication_slot('b')").await;
    let ended_receivers = || b.log().matches("FATAL").count();
    for delay in 20..70 {
        let pause = || tokio::time::sleep(std::time::Duration::from_millis(delay));
        b.postgres.change_upstream_by_reload(&a.upstream(), tamada_model::Role::Replica).await.unwrap();
        pause().await;
        assert_eq!(b.run(Job::Detach).await, JobEnd::Done);
        // The log collector may be behind.
        b.sql(&format!("SET log_min_messages = log; DO $$ BEGIN RAISE LOG 'detached {delay}'; END $$")).await;
        while !b.log().contains(&format!("detached {delay}")) {
            pause().await;
        }
        let before = ended_receivers();
        pause().await;
        assert_eq!(ended_receivers(), before, "{}", b.log());
    }
    assert!(ended_receivers() > 10);
}

#[tokio::test]
#[ignore = "make test-all"]
async fn a_detachment_fails_if_the_server_ignores_the_reload() {
    let a = Node::primary("a").await;
    let b = Node::standby_of(&a, "b").await;
    std::fs::write(b.config.data_dir.join("postgresql.base.conf"), "not a setting").unwrap();
    assert!(matches!(b.run(Job::Detach).await, JobEnd::Failed(_)));
}
