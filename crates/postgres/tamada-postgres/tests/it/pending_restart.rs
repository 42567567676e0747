//! `pending_restart` lists exactly what a restart would change.

use serde_json::json;
use tamada_model::*;

use crate::node::{Node, document};

fn changes(facts: &PostgresFacts) -> Vec<String> {
    facts.pending_restart.iter().map(|(name, change)| format!("{name}: {}->{}", change.old, change.new)).collect()
}

async fn until_pending(node: &Node, expected: &[&str]) {
    node.until(&format!("pending: {expected:?}"), |facts| changes(facts) == expected).await;
}

#[tokio::test]
async fn tracks_changes_removals_and_reverts() {
    let mut node = Node::primary_with("a", |config, _| {
        config.parameters.insert("max_files_per_process".into(), json!(500));
        config.parameters.insert("huge_pages".into(), json!("try"));
    })
    .await;
    node.set_parameters(json!({"max_connections": 51, "max_files_per_process": null, "unix_socket_permissions": 448}))
        .await;
    let expected =
        ["max_connections: 50->51", "max_files_per_process: 500->1000", "unix_socket_permissions: 0777->0700"];
    assert_eq!(changes(&node.probe().await), expected);
    node.postgres = node.restarted_agent().await;
    assert_eq!(changes(&node.probe().await), expected, "after a restart of the agent");
    // Other spellings of the running values, and a removal that changes nothing.
    node.set_parameters(json!({
        "max_connections": "0x32", "max_files_per_process": "5e2", "unix_socket_permissions": null, "huge_pages": null,
        "shared_buffers": "16384 kB", "wal_buffers": -1, "logging_collector": "tr",
    }))
    .await;
    assert_eq!(changes(&node.probe().await), [""; 0]);
}

#[tokio::test]
async fn alter_system_counts_unless_the_command_line_overrides_it() {
    let mut node = Node::primary("a").await;
    node.sql("ALTER SYSTEM SET max_connections = 70").await;
    node.sql("ALTER SYSTEM SET shared_buffers = '32MB'").await;
    until_pending(&node, &["shared_buffers: 16MB->32MB"]).await;
    node.sql("SELECT pg_reload_conf()").await;
    node.sql("ALTER SYSTEM SET shared_buffers = '16MB'").await;
    until_pending(&node, &[]).await;

    node.set_parameters(json!({"shared_buffers": "24MB"})).await;
    let facts = node.probe().await;
    assert_eq!(changes(&facts), [""; 0]);
    assert!(facts.pending_configuration["shared_buffers"].contains("postgresql.auto.conf"), "{facts:#?}");
    node.sql("ALTER SYSTEM RESET shared_buffers").await;
    until_pending(&node, &["shared_buffers: 16MB->24MB"]).await;
}

#[tokio::test]
async fn a_value_raised_for_a_standby_is_pending_until_it_is_the_wanted_one() {
    let primary =
        Node::primary_with("a", |config, _| drop(config.parameters.insert("max_connections".into(), 80.into()))).await;
    let mut standby = Node::standby_of(&primary, "b").await;
    standby.postgres = standby.restarted_agent().await;
    assert_eq!(changes(&standby.probe().await), ["max_connections: 80->50"]);
    standby.set_parameters(json!({"max_connections": 80})).await;
    until_pending(&standby, &[]).await;
}

#[tokio::test]
async fn an_invalid_value_of_an_extension_needs_no_restart() {
    let preload = document(json!({"shared_preload_libraries": "pg_stat_statements"}));
    let mut node = Node::primary_with("a", |config, _| config.parameters.extend(preload)).await;
    node.set_parameters(json!({"pg_stat_statements.max": 200})).await;
    until_pending(&node, &["pg_stat_statements.max: 5000->200"]).await;
    node.set_parameters(json!({"pg_stat_statements.max": 1})).await;
    let facts =
        node.until("it is shown", |facts| facts.pending_configuration.contains_key("pg_stat_statements.max")).await;
    assert_eq!(changes(&facts), [""; 0]);
}
