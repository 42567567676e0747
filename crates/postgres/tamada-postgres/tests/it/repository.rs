//! A standby reads the backup repository only for WAL that its upstream has removed.

use std::fs;
use std::path::Path;
use std::time::Duration;

use serde_json::json;
use tamada_model::*;

use crate::node::{Node, PROMOTE, TIMEOUT};

/// In place of pgBackRest, a script logs each request, hangs if the file `hangs` exists, and copies from `archive`.
pub fn with_repository(config: &mut PostgresConfig, dir: &Path) {
    let program = dir.join("pgbackrest");
    let script = format!(
        "#!/bin/sh\nshift $(($# - 2)); echo $1 >> {0}/requests\ntest -e {0}/hangs && sleep 600\ncp {0}/archive/$1 $2\n",
        dir.display()
    );
    tamada_testing::write_script(&program, &script);
    fs::create_dir(dir.join("archive")).unwrap();
    config.pgbackrest =
        Some(PgBackRestConfig { stanza: "main".into(), program, config: None, repo: None, managed: None, group: None });
    config.parameters.insert("wal_retrieve_retry_interval".into(), json!("500ms"));
    config.use_slots = false;
}

fn requests(node: &Node) -> String {
    fs::read_to_string(node.dir().join("requests")).unwrap_or_default()
}

#[tokio::test]
async fn a_failover_does_not_read_the_repository() {
    let a = Node::primary("a").await;
    let b = Node::standby_with(&a, "b", with_repository).await;
    let c = Node::standby_with(&a, "c", with_repository).await;
    c.stop_streaming().await;
    b.receives_all_of(&a).await;
    a.signal(libc::SIGQUIT);
    assert_eq!(b.run(PROMOTE).await, JobEnd::Done);
    c.postgres.change_upstream_by_reload(&b.upstream(), Role::Replica).await.unwrap();
    c.replays_all_of(&b).await;
    assert_eq!([requests(&b), requests(&c)], ["", ""]);
}

/// b catches up from the repository. c's repository hangs, and c is promoted meanwhile.
#[tokio::test]
async fn removed_wal_is_read_from_the_repository_until_the_standby_streams_or_is_promoted() {
    let a = Node::primary("a").await;
    let b = Node::standby_with(&a, "b", with_repository).await;
    let c = Node::standby_with(&a, "c", with_repository).await;
    for standby in [&b, &c] {
        standby.replays_all_of(&a).await;
        standby.stop_streaming().await;
    }
    let segment = a.sql("CREATE TABLE t (); SELECT pg_walfile_name(pg_switch_wal())").await.unwrap();
    a.sql("CHECKPOINT").await;
    fs::rename(a.config.data_dir.join("pg_wal").join(&segment), b.dir().join("archive").join(&segment)).unwrap();
    fs::write(c.dir().join("hangs"), "").unwrap();
    for standby in [&b, &c] {
        standby.postgres.change_upstream_by_reload(&a.upstream(), Role::Replica).await.unwrap();
    }
    let both_ask = async {
        while !(requests(&b).contains(&segment) && requests(&c).contains(&segment)) {
            tokio::join!(b.probe(), c.probe(), tokio::time::sleep(Duration::from_millis(200)));
        }
    };
    tokio::time::timeout(TIMEOUT, both_ask).await.expect("both ask the repository");

    let postmaster = c.pid();
    assert_eq!(c.run(PROMOTE).await, JobEnd::Done);
    assert_eq!(c.pid(), postmaster);

    b.replays_all_of(&a).await;
    b.until("it has left the repository", |_| !b.config.data_dir.join("pg_wal/tamada.wal-missing").exists()).await;
    assert!(!requests(&b).contains(".history"), "{}", requests(&b));
}

/// The former primary a has archived the segment of the fork, with rows that b never had. The request for b's segment
/// fails at first, and PostgreSQL then asks for a's.
#[tokio::test]
async fn a_former_primarys_last_segment_is_not_taken_for_its_successors() {
    let a = Node::primary("a").await;
    let b = Node::standby_with(&a, "b", |config, _| config.use_slots = false).await;
    let c = Node::standby_with(&a, "c", with_repository).await;
    // c stops before the fork.
    for standby in [&c, &b] {
        a.sql("DROP TABLE IF EXISTS t; CREATE TABLE t (i int)").await;
        standby.replays_all_of(&a).await;
        standby.stop_streaming().await;
    }
    assert_eq!(b.run(PROMOTE).await, JobEnd::Done);
    let end_segment = async |node: &Node, row: u8| {
        node.sql(&format!("INSERT INTO t VALUES ({row})")).await;
        let segment = node.sql("SELECT pg_walfile_name(pg_switch_wal())").await.unwrap();
        fs::rename(node.config.data_dir.join("pg_wal").join(&segment), c.dir().join(&segment)).unwrap();
        segment
    };
    let archive = |segment: &str| fs::rename(c.dir().join(segment), c.dir().join("archive").join(segment)).unwrap();
    let (diverged, wanted) = (end_segment(&a, 1).await, end_segment(&b, 2).await);
    assert_eq!(diverged[8..], wanted[8..]);
    archive(&diverged);

    c.postgres.change_upstream_by_reload(&b.upstream(), Role::Replica).await.unwrap();
    let asks_twice = async {
        while requests(&c).matches(&wanted).count() < 2 && !requests(&c).contains(&diverged) {
            tokio::join!(c.probe(), tokio::time::sleep(Duration::from_millis(200)));
        }
    };
    tokio::time::timeout(TIMEOUT, asks_twice).await.expect("c asks the repository");
    assert!(!requests(&c).contains(&diverged), "{}", requests(&c));
    archive(&wanted);
    c.replays_all_of(&b).await;
    assert_eq!(c.sql("SELECT sum(i) FROM t").await.as_deref(), Some("2"));
}
