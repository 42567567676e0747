//! The record of checksum failures.

use std::os::unix::fs::FileExt as _;
use std::process::Command;

use tamada_model::*;
use tamada_testing::wait_until_async;

use crate::node::{Node, TIMEOUT, bin_dir, fast_stop};

async fn until_damaged(node: &Node, databases: usize) {
    let checksums = async || node.postgres.inspector().upkeep().await.unwrap().server.checksums.unwrap();
    let are_counted = async || (checksums().await.failures.len() == databases).then_some(());
    wait_until_async(TIMEOUT, "the damaged databases are counted", are_counted).await;
}

#[tokio::test]
async fn a_failure_outlasts_a_crash_and_ends_with_a_reset() {
    let node = Node::primary("a").await;
    let (data, start) = (&node.config.data_dir, || Job::StartPrimary { timeout: TIMEOUT, sync_names: None });
    node.sql("CREATE TABLE t AS SELECT 1").await;
    let file = data.join(node.sql("SELECT pg_relation_filepath('t')").await.unwrap());
    node.run(Job::Stop(fast_stop())).await;
    // It fails if they are on already.
    Command::new(bin_dir().join("pg_checksums")).arg("-eN").arg(data).output().unwrap();
    std::fs::File::options().write(true).open(file).unwrap().write_all_at(b"damage", 4000).unwrap();
    assert_eq!(node.run(start()).await, JobEnd::Done);
    node.connect().await.batch_execute("TABLE t").await.unwrap_err();
    until_damaged(&node, 1).await;

    if node.sql("SHOW server_version_num").await.unwrap().as_str() >= "15" {
        node.run(Job::Stop(Stop { mode: StopMode::Immediate, ..fast_stop() })).await;
        assert_eq!(node.run(start()).await, JobEnd::Done);
        assert_eq!(node.sql("SELECT sum(checksum_failures) FROM pg_stat_database").await.unwrap(), "0");
        assert_eq!(
            node.restarted_agent().await.inspector().upkeep().await.unwrap().server.checksums.unwrap().failures.len(),
            1
        );
    }
    node.sql("SELECT pg_stat_reset()").await;
    until_damaged(&node, 0).await;
}
