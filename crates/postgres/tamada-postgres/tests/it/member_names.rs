//! Every member name survives PostgreSQL's parameters and views, and a renamed primary knows its former name.

use std::time::Duration;

use serde_json::json;
use tamada_model::*;

use crate::node::{Node, fast_stop};

/// Restarts the agent of this node under another name.
async fn rename(node: &mut Node, name: &str) {
    node.config.name = name.into();
    node.postgres = node.restarted_agent().await;
}

async fn names_stream_and_become_synchronous(names: impl Iterator<Item = String>) {
    let mut primary = Node::primary_with("primary", |config, _| config.synchronous_mode = SynchronousMode::On).await;
    let mut standby = Node::standby_with(&primary, "standby", |config, _| {
        config.parameters.insert("wal_retrieve_retry_interval".into(), json!("20ms"));
    })
    .await;
    for text in names {
        let name = MemberName::new(&text);
        rename(&mut standby, &text).await;
        primary.make_slot(&standby).await;
        standby.postgres.change_upstream_by_reload(&primary.upstream(), Role::Replica).await.unwrap();

        let names = SyncNames::new(SyncMethod::Quorum, 1, [name.clone()].into());
        primary.postgres.standbys().set_sync_names(names.clone()).await.unwrap();
        // The next agent learns the value from the file and the server.
        primary.postgres = primary.restarted_agent().await;
        let cluster = Cluster { members: [(name.clone(), Default::default())].into(), ..Cluster::default() };
        primary.postgres.standbys().record_members(&cluster, Duration::from_secs(30));
        let is_its = |sender: &WalSender| {
            let is_named = sender.application_name == name.application_name() && sender.name_conflict.is_none();
            is_named && sender.slot == Some(name.slot_name()) && sender.sync_state == "quorum"
        };
        let is_synchronous = |live: &Live| {
            live.replication.iter().any(is_its) && live.synchronous.names == names && !live.synchronous.may_change()
        };
        primary
            .until(&format!("{text:?} is synchronous"), |facts| facts.probe.live().is_some_and(is_synchronous))
            .await;

        standby.until("it streams", Node::streams).await;
        assert_eq!(standby.postgres.recovery_match(&primary.upstream()).await, RecoveryMatch::Same, "{text:?}");
        let inactive = "FROM pg_replication_slots WHERE NOT active";
        primary.sql(&format!("SELECT pg_drop_replication_slot(slot_name) {inactive}")).await;
    }
}

#[tokio::test]
#[ignore = "make test-all"]
async fn a_standby_of_any_name_keeps_its_connection_and_becomes_synchronous() {
    let known = ["db rack=3".to_owned(), format!("nöde,{}", "x".repeat(70))];
    names_stream_and_become_synchronous(known.into_iter().chain(tamada_testing::odd_names(7).take(30))).await;
}

#[tokio::test]
#[ignore = "make test-all"]
async fn standbys_of_many_names_keep_their_connections_and_become_synchronous() {
    names_stream_and_become_synchronous(tamada_testing::odd_names(1).take(250)).await;
}

#[tokio::test]
async fn a_former_name_lasts_only_as_long_as_the_postmaster() {
    let mut node = Node::primary("a").await;
    let leader = Some(Versioned { version: KeyVersion::new("1"), value: "a".into() });
    node.postgres.standbys().record_members(&Cluster { leader, ..Cluster::default() }, Duration::from_secs(30));
    let record = node.dir().join("data.leader-name");
    assert_eq!(node.until("the name is recorded", |_| record.exists()).await.former_name, None);
    rename(&mut node, "renamed").await;
    assert_eq!(node.probe().await.former_name, Some("a".into()));

    // A copy of the host has the same files.
    node.run(Job::Stop(fast_stop())).await;
    node.run(Job::StartPrimary { timeout: crate::node::TIMEOUT, sync_names: None }).await;
    rename(&mut node, "renamed").await;
    assert_eq!(node.probe().await.former_name, None);
}
