//! A rewind from a primary that writes nothing afterwards.

use tamada_model::*;

use crate::node::{Node, credentials, fast_stop};
use crate::rewind::{diverged, rewind_from};

#[tokio::test]
async fn the_source_writes_a_record_without_superuser_or_synchronous_standby() {
    let (a, b) = diverged().await;
    a.run(Job::Stop(fast_stop())).await;
    b.sql(
        "CREATE ROLE rewinder LOGIN PASSWORD 'secret of rewinder'; \
         GRANT EXECUTE ON FUNCTION pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean), \
         pg_read_binary_file(text), pg_read_binary_file(text, bigint, bigint, boolean) TO rewinder",
    )
    .await;
    b.sql("ALTER SYSTEM SET synchronous_standby_names = 'absent'").await;
    b.sql("SELECT pg_reload_conf()").await;
    let mut config = a.config.clone();
    config.rewind = Some(credentials("rewinder"));
    a.postgres.configurator().reconfigure(config, false).await;
    let next_xid = "SELECT txid_snapshot_xmax(txid_current_snapshot())";
    let before = b.sql(next_xid).await;
    b.sql("SELECT pg_switch_wal()").await;

    assert_eq!(a.run(rewind_from(&b)).await, JobEnd::Done);
    // The background writer would also write a record after 15 s, but it commits no transaction.
    assert_ne!(b.sql(next_xid).await, before, "the source has committed nothing");
    let start = Job::StartStandby { upstream: b.upstream(), role: Role::Replica, timeout: None };
    assert_eq!(a.run(start).await, JobEnd::Done);
    a.until("it streams", Node::streams).await;
}
