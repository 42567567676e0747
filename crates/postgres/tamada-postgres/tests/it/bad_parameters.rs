//! Parameter values are interpreted as PostgreSQL interprets them, and an invalid one affects no other.

use serde_json::json;
use tamada_model::*;

use crate::convergence::{OPEN, hba};
use crate::node::{Node, TIMEOUT, document, fast_stop};

async fn restart(node: &Node) {
    assert_eq!(node.run(Job::Restart { timeout: None }).await, JobEnd::Done);
}

async fn pending(node: &Node) -> Vec<String> {
    node.probe().await.pending_configuration.into_keys().collect()
}

#[tokio::test]
async fn values_are_read_as_postgresql_reads_them() {
    let cases = [
        ("unix_socket_permissions", json!("0700"), "0700"),
        ("log_file_mode", json!(0o640), "0640"),
        ("work_mem", json!("0X400"), "1MB"),
        ("temp_buffers", json!("1.5 MB"), "1536kB"),
        ("commit_siblings", json!("1e1"), "10"),
        ("commit_delay", json!(2.5), "2"),
        ("enable_sort", json!("of"), "off"),
        ("track_commit_timestamp", json!("t"), "on"),
        ("Log_Min_Error_Statement", json!("NOTICE"), "notice"),
        ("archive_mode", json!(true), "on"),
        ("archive_command", json!(true), "true"),
    ];
    let given = cases.iter().map(|(name, value, _)| ((*name).to_owned(), value.clone()));
    let node = Node::primary_with("a", |config, _| config.parameters.extend(given)).await;
    for (name, _, shown) in &cases {
        assert_eq!(node.sql(&format!("SHOW {name}")).await.as_deref(), Some(*shown), "{name}");
    }
}

#[tokio::test]
async fn invalid_value_keeps_the_previous_one_and_others_apply() {
    let good =
        json!({"log_timezone": "Europe/Berlin", "log_file_mode": "0640", "shared_preload_libraries": "auto_explain"});
    let mut node = Node::primary_with("a", |config, _| config.parameters.extend(document(good.clone()))).await;
    let bad = json!({
        "include": "/nowhere", "log_file_mode": 640, "log_timezone": "Europe/Berln", "my-ext.level": 1,
        "my.a = 1\nenable_sort": "off", "my.b.c": 1, "session_preload_libraries": "auto_explian",
        "shared_preload_libraries": "auto_explain, missing",
    });
    node.config.parameters.extend(document(json!({"work_mem": "7MB", "my.text": "x'\nenable_sort = 'off"})));
    node.set_parameters(bad.clone()).await;
    let facts = node.probe().await;
    assert!(facts.pending_configuration.keys().eq(document(bad).keys()), "{facts:#?}");
    assert!(facts.pending_configuration["log_timezone"].contains("invalid value for parameter"), "{facts:#?}");
    assert!(facts.pending_restart.is_empty(), "{facts:#?}");

    node.postgres = node.restarted_agent().await;
    restart(&node).await;
    for (name, value) in document(good).iter().chain(&document(json!({"work_mem": "7MB", "enable_sort": "on"}))) {
        assert_eq!(node.sql(&format!("SHOW {name}")).await.as_deref(), value.as_str(), "{name}");
    }
}

#[tokio::test]
async fn value_that_fails_only_at_start_is_reverted() {
    let mut node = Node::primary("a").await;
    node.set_parameters(json!({"ssl": "on", "max_connections": 60, "work_mem": "7MB"})).await;
    node.run(Job::Stop(fast_stop())).await;
    node.postgres = node.restarted_agent().await;
    assert_eq!(node.run(Job::StartPrimary { timeout: TIMEOUT, sync_names: None }).await, JobEnd::Done);
    assert_eq!(pending(&node).await, ["ssl"]);
    assert_eq!(node.sql("SHOW max_connections").await.as_deref(), Some("60"));

    node.set_parameters(json!({"unix_socket_directories": "/proc/nowhere"})).await;
    restart(&node).await;
    assert_eq!(pending(&node).await, ["ssl", "unix_socket_directories"]);
    assert_eq!(node.sql("SHOW work_mem").await.as_deref(), Some("7MB"));
    node.set_parameters(json!({"ssl": null, "unix_socket_directories": node.dir()})).await;
    assert_eq!(pending(&node).await, [""; 0]);
}

#[tokio::test]
async fn a_bad_pg_hba_leaves_the_previous_rules_in_place() {
    let mut node = Node::primary_with("a", |config, _| config.pg_hba = hba(&OPEN)).await;
    node.set_hba(&[OPEN[0], "hostssl all all ::1/128 reject\n"]).await;
    assert_eq!(pending(&node).await, [""; 0]);
    let good = node.read("pg_hba.conf");
    let cases: [(&[&str], &str); 3] = [
        (&[OPEN[0], "host a a ::1/128 reject\0"], "entry 2 contains a NUL"),
        (&[], "no rules"),
        (&[OPEN[0], "host all all ::1/128 trsut"], "entry 2 is invalid: invalid authentication method"),
    ];
    for (lines, reason) in cases {
        node.set_hba(lines).await;
        let is_shown = |facts: &PostgresFacts| {
            facts.pending_configuration.get("pg_hba.conf").is_some_and(|why| why.contains(reason))
        };
        node.until(reason, |facts| is_shown(facts) && node.read("pg_hba.conf") == good).await;
    }
    restart(&node).await;
    assert_eq!(node.read("pg_hba.conf"), good);
}

#[tokio::test]
async fn a_pg_hba_entry_may_hold_several_lines() {
    let entry = format!("# comment\nhost app app ::1/128 reject\n{}\n", OPEN[0]);
    let node = Node::primary_with("a", |config, _| config.pg_hba = hba(&[entry.as_str()])).await;
    let methods = node.sql("SELECT string_agg(auth_method, ',' ORDER BY line_number) FROM pg_hba_file_rules").await;
    assert_eq!(methods.as_deref(), Some("reject,trust"));
    assert_eq!(pending(&node).await, [""; 0]);
}

#[tokio::test]
async fn invalid_first_pg_hba_keeps_the_existing_file() {
    let mut node = Node::primary("a").await;
    let operators = node.read("pg_hba.conf");
    node.run(Job::Stop(fast_stop())).await;
    node.set_hba(&["hots all all ::1/128 trust"]).await;
    assert_eq!(node.run(Job::StartPrimary { timeout: TIMEOUT, sync_names: None }).await, JobEnd::Done);
    assert_eq!(node.read("pg_hba.conf"), operators);
    assert_eq!(pending(&node).await, ["pg_hba.conf"]);
}

#[tokio::test]
async fn an_invalid_apply_delay_keeps_the_previous_one() {
    let primary = Node::primary("a").await;
    let delay = |text: &str| document(json!({"recovery_min_apply_delay": text}));
    let mut standby = Node::standby_with(&primary, "b", |config, _| config.recovery_conf = delay("1s")).await;
    standby.config.recovery_conf = delay("1 hour");
    standby.set_parameters(json!({})).await;
    let follow = Job::ChangeUpstream { upstream: primary.upstream(), role: Role::Replica };
    assert_eq!(standby.run(follow).await, JobEnd::Done);
    assert_eq!(standby.sql("SHOW recovery_min_apply_delay").await.as_deref(), Some("1s"));
    assert_eq!(pending(&standby).await, ["recovery_min_apply_delay"]);
}
