//! The files of a running server return to the wanted configuration, whatever got in the way.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use serde_json::Value;
use tamada_model::*;
use tamada_testing::{poll_for_async, timed_out, wait_until_async};

use crate::node::{Node, PROMOTE, TIMEOUT, document};

pub const OPEN: [&str; 2] = ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"];
const LOCKED_OUT: [&str; 1] = ["host app app 127.0.0.1/32 trust"];

pub fn hba(lines: &[&str]) -> Option<Vec<String>> {
    Some(lines.iter().map(|line| (*line).to_owned()).collect())
}

impl Node {
    /// Changes the configuration as an edit of the cluster's configuration does. `null` removes a parameter.
    pub async fn set_parameters(&mut self, parameters: Value) {
        self.config.parameters.extend(document(parameters));
        self.postgres.configurator().reconfigure(self.config.clone(), false).await;
    }

    pub async fn set_hba(&mut self, lines: &[&str]) {
        self.config.pg_hba = hba(lines);
        self.postgres.configurator().reconfigure(self.config.clone(), false).await;
    }

    /// Runs HA cycles until a new session shows that value.
    pub async fn until_shows(&self, name: &str, value: &str) {
        let shows = async || {
            if self.sql(&format!("SHOW {name}")).await.as_deref() == Some(value) {
                return Some(());
            }
            self.probe().await;
            None
        };
        if poll_for_async(TIMEOUT, shows).await.is_none() {
            timed_out(TIMEOUT, &format!("{name} is {value}: {:#?}", self.probe().await));
        }
    }

    async fn until_locked_out(&self) {
        let target = format!("host=127.0.0.1 port={} user=postgres password='secret of postgres'", self.config.port);
        let refusal = async || tokio_postgres::connect(&target, tokio_postgres::NoTls).await.err();
        wait_until_async(TIMEOUT, "the server refuses the superuser", refusal).await;
    }

    fn append(&self, file: &str, line: &str) {
        fs::write(self.config.data_dir.join(file), format!("{}{line}\n", self.read(file))).unwrap();
    }
}

#[tokio::test]
async fn a_pg_hba_that_locks_the_agent_out_can_be_repaired() {
    let mut node = Node::primary("a").await;
    node.probe().await;
    node.set_hba(&LOCKED_OUT).await;
    node.until_locked_out().await;
    node.set_parameters(serde_json::json!({"work_mem": "7MB"})).await;
    node.until("the lockout is shown", |facts| facts.pending_configuration.contains_key("verification")).await;
    node.set_hba(&OPEN).await;
    node.until("nothing is pending", |facts| facts.pending_configuration.is_empty()).await;
    node.until_shows("work_mem", "7MB").await;
}

#[tokio::test]
async fn a_verification_that_a_shutdown_ends_is_no_lockout() {
    let node = Node::primary("a").await;
    let locker = node.connect().await;
    locker.batch_execute("BEGIN; LOCK pg_file_settings").await.unwrap();
    let round = tokio::spawn(node.postgres.configurator().reconfigure(node.config.clone(), false));
    while !round.is_finished() && locker.execute("SELECT FROM pg_locks WHERE NOT granted", &[]).await.unwrap() == 0 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    // A smart shutdown lasts as long as the locker's session.
    node.signal(libc::SIGTERM);
    node.until("the shutdown has begun", |_| node.read("postmaster.pid").contains("stopping")).await;
    locker.batch_execute("SELECT pg_terminate_backend(pid) FROM pg_locks WHERE NOT granted").await.unwrap();
    round.await.unwrap();
    // On a stalled machine, the statement can time out before the shutdown.
    let pending = node.probe().await.pending_configuration;
    assert!(pending.values().all(|reason| reason.contains("statement timeout")), "{pending:?}");
}

#[tokio::test]
async fn a_restarted_agent_repairs_pg_hba_and_keeps_the_upstream() {
    let primary = Node::primary("a").await;
    let mut standby = Node::standby_of(&primary, "b").await;
    standby.set_hba(&LOCKED_OUT).await;
    standby.until_locked_out().await;
    let conf = standby.read("postgresql.conf");
    standby.config.pg_hba = hba(&OPEN);
    standby.postgres = standby.restarted_agent().await;
    standby.until("it streams, and the agent sees that", Node::streams).await;
    assert_eq!(standby.read("postgresql.conf"), conf);
}

#[tokio::test]
async fn a_locked_out_agent_still_sees_that_the_upstream_must_change() {
    let primary = Node::primary("a").await;
    let mut standby = Node::standby_of(&primary, "b").await;
    standby.set_hba(&LOCKED_OUT).await;
    standby.until_locked_out().await;
    assert_eq!(standby.postgres.recovery_match(&primary.upstream()).await, RecoveryMatch::Same);
    assert_eq!(
        standby.postgres.recovery_match(&Upstream::None).await,
        RecoveryMatch::Reload(ConfiguredUpstream::Another)
    );
}

#[tokio::test]
async fn a_failed_write_is_shown_and_retried() {
    let mut node = Node::primary("a").await;
    let set_mode = |node: &Node, mode| fs::set_permissions(&node.config.data_dir, fs::Permissions::from_mode(mode));
    set_mode(&node, 0o500).unwrap();
    node.config.pg_hba = hba(&OPEN);
    node.set_parameters(serde_json::json!({"work_mem": "7MB"})).await;
    let pending = node.probe().await.pending_configuration;
    set_mode(&node, 0o700).unwrap();
    for file in ["postgresql.conf", "pg_hba.conf"] {
        assert!(pending[file].contains("Permission denied"), "{pending:?}");
    }
    node.until_shows("work_mem", "7MB").await;
    node.until("nothing is pending", |facts| facts.pending_configuration.is_empty()).await;
    assert!(node.read("pg_hba.conf").contains(OPEN[0]));
}

#[tokio::test]
async fn files_edited_by_hand_are_restored_except_in_pause() {
    let mut node = Node::primary_with("a", |config, _| config.pg_hba = hba(&OPEN)).await;
    let wanted = node.read("pg_hba.conf");
    node.postgres.configurator().set_paused(true);
    node.append("postgresql.conf", "work_mem = '9MB'");
    node.append("pg_hba.conf", "local all all trust");
    node.sql("SELECT pg_reload_conf()").await;
    node.config.pg_ident = Some(vec!["map root postgres".into()]);
    node.set_parameters(serde_json::json!({})).await;
    assert!(node.read("pg_ident.conf").contains("map root postgres"), "a change is applied in pause too");
    assert_ne!(node.read("pg_hba.conf"), wanted);
    node.until_shows("work_mem", "9MB").await;

    node.postgres.configurator().set_paused(false);
    node.until_shows("work_mem", "4MB").await;
    assert_eq!(node.read("pg_hba.conf"), wanted);
    let path = node.config.data_dir.join("pg_hba.conf");
    fs::remove_file(&path).unwrap();
    node.until("the removed file is back", |_| fs::read_to_string(&path).is_ok_and(|text| text == wanted)).await;
}

#[tokio::test]
async fn an_unchanged_configuration_causes_no_reload() {
    let mut node = Node::primary_with("a", |config, _| config.pg_hba = hba(&OPEN)).await;
    let loaded = node.sql("SELECT pg_conf_load_time()").await;
    node.probe().await;
    node.set_parameters(serde_json::json!({})).await;
    assert_eq!(node.sql("SELECT pg_conf_load_time()").await, loaded);
}

#[tokio::test]
async fn a_verification_that_a_promotion_postpones_still_happens() {
    let primary = Node::primary("a").await;
    let standby = Node::standby_of(&primary, "b").await;
    assert_eq!(standby.run(PROMOTE).await, JobEnd::Done);
    standby.sql("ALTER SYSTEM SET max_files_per_process = 777").await;
    standby.until("a restart is pending", |facts| facts.pending_restart.contains_key("max_files_per_process")).await;
}
