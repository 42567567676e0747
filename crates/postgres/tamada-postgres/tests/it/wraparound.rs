//! The agent's own statements on a server that warns of wraparound, and what it reports about the IDs.

use std::fs;
use std::process::Command;

use tamada_model::*;
use tamada_wire::integrity::HolderKind;

use crate::node::{Node, TIMEOUT, bin_dir, fast_stop};

/// The warnings begin 11 million IDs before the wraparound, and from version 14 on 40 million.
const NEXT_ID: u32 = (1 << 31) - 10_000_000;

/// A table without its file keeps autovacuum from curing the age.
async fn aged_primary() -> Node {
    let node = Node::primary_with("a", |config, _| config.synchronous_mode = SynchronousMode::On).await;
    let other = node.connect_to("template1").await;
    other.batch_execute("CREATE TABLE old AS SELECT 1").await.unwrap();
    let table = other.query_one("SELECT pg_relation_filepath('old')", &[]).await.unwrap();
    assert!(matches!(node.run(Job::Stop(fast_stop())).await, JobEnd::Stopped(_)));
    let data = &node.config.data_dir;
    fs::remove_file(data.join(table.get::<_, &str>(0))).unwrap();
    let reset = Command::new(bin_dir().join("pg_resetwal")).arg(format!("-x{NEXT_ID}")).arg(data).output().unwrap();
    assert!(reset.status.success(), "{reset:?}");
    fs::write(data.join(format!("pg_xact/{:04X}", NEXT_ID >> 20)), vec![0; 1 << 18]).unwrap();
    assert_eq!(node.run(Job::StartPrimary { timeout: TIMEOUT, sync_names: None }).await, JobEnd::Done);
    node
}

#[tokio::test]
async fn the_agent_neither_blocks_logins_nor_logs_a_password() {
    let node = aged_primary().await;
    let names = SyncNames::new(SyncMethod::Priority, 1, [MemberName::new("b")].into());
    node.postgres.standbys().set_sync_names(names).await.unwrap();
    assert_eq!(node.sql("SELECT 1").await.as_deref(), Some("1"));

    assert_eq!(node.run(Job::PostBootstrap).await, JobEnd::Done);
    node.sql("SELECT 'the end'").await;
    node.until("the log is written", |_| node.log().contains("the end")).await;
    let log = node.log();
    assert!(log.contains("must be vacuumed within") && !log.contains("PASSWORD"), "{log}");
}

#[tokio::test]
async fn holders_are_listed_by_age_and_the_members_space_is_measured() {
    let node = Node::primary_with("a", |config, _| {
        let parameters =
            [("autovacuum_freeze_max_age", "100000"), ("max_prepared_transactions", "1"), ("wal_level", "logical")];
        config.parameters.extend(parameters.map(|(name, value)| (name.into(), value.into())));
    })
    .await;
    node.sql("SELECT pg_create_logical_replication_slot('feed', 'pgoutput')").await;
    node.sql("SELECT txid_current()").await;
    node.sql("BEGIN; SELECT txid_current(); PREPARE TRANSACTION 'order'").await;
    let (writer, reader, load) = (node.connect().await, node.connect().await, node.connect().await);
    writer.batch_execute("BEGIN; SELECT txid_current()").await.unwrap();
    // Its snapshot is old only because of the prepared transaction.
    reader.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1").await.unwrap();
    load.batch_execute("DO 'BEGIN FOR i IN 1..100000 LOOP PERFORM txid_current(); COMMIT; END LOOP; END'")
        .await
        .unwrap();

    let found = node.postgres.inspector().upkeep().await.unwrap().server.wraparound.unwrap();
    let pid: String = writer.query_one("SELECT pg_backend_pid()::text", &[]).await.unwrap().get(0);
    let holders: Vec<_> = found.holders.iter().take(3).map(|it| (it.kind, it.name.as_str())).collect();
    assert_eq!(holders, [(HolderKind::Slot, "feed"), (HolderKind::Prepared, "order"), (HolderKind::Session, &pid)]);
    assert!(found.multixact_members.is_none_or(|members| members.used == 52_352));
}
