//! A standby cluster that follows through the archive alone, and swaps roles with its source.

use std::time::Duration;

use serde_json::json;
use tamada_model::*;

use crate::node::{Node, PROMOTE, TIMEOUT, fast_stop};

/// The node as a remote upstream, listed after a host on which nothing listens.
fn remote(node: &Node) -> RemoteMember {
    let (host, port) = node.config.connect_address.clone();
    RemoteMember { host: Some(format!("127.0.0.2,{host}")), port: Some(port), ..RemoteMember::default() }
}

async fn count(node: &Node) -> Option<String> {
    node.sql("SELECT count(*) FROM t").await
}

#[tokio::test]
async fn sites_swap_roles_through_the_archive_without_a_rewind() {
    let first = Node::primary_with("a", |config, dir| {
        let archive = dir.join("archive");
        std::fs::create_dir(&archive).unwrap();
        config.parameters.insert("archive_mode".into(), json!("on"));
        config.parameters.insert("archive_command".into(), json!(format!("cp %p {}/%f", archive.display())));
    })
    .await;
    let second = Node::with("b", |config, _| {
        config.parameters.insert("wal_retrieve_retry_interval".into(), json!("100ms"));
    })
    .await;
    let restore_command = Some(format!("cp {}/%f %p", first.dir().join("archive").display()));
    let archive = Upstream::Remote(RemoteMember { restore_command, ..RemoteMember::default() }.into());
    let copy = Job::Clone { source: CloneSource::Remote(remote(&first).into()), then_follow: archive.clone() };
    assert_eq!(second.run(copy).await, JobEnd::Done);
    assert_eq!(second.probe().await.role, Role::StandbyLeader);
    assert_eq!(second.postgres.recovery_match(&archive).await, RecoveryMatch::Same);

    first.sql("CREATE TABLE t (n int); INSERT INTO t VALUES (1)").await;
    let written = first.sql("SELECT pg_current_wal_lsn()").await.and_then(|lsn| Lsn::parse(&lsn)).unwrap();
    first.sql("SELECT pg_switch_wal()").await;
    let facts = second.until("it has replayed the archive", |facts| {
        facts.probe.live().is_some_and(|live| live.wal_position() >= written)
    });
    assert_eq!(facts.await.probe.live().unwrap().replication_state(), Some("in archive recovery"));
    assert_eq!(count(&second).await.as_deref(), Some("1"));

    // The last, partial segment is archived when the first site is demoted.
    first.sql("INSERT INTO t VALUES (2)").await;
    let stopped = first.run(Job::Stop(fast_stop())).await;
    let JobEnd::Stopped(Some(end)) = stopped else { panic!("{stopped:?}") };
    let follow = Job::StartStandby {
        upstream: Upstream::Remote(remote(&second).into()),
        role: Role::StandbyLeader,
        timeout: None,
    };
    assert_eq!(first.run(follow).await, JobEnd::Done);
    second
        .until("it has the shutdown checkpoint", |facts| {
            facts.probe.live().is_some_and(|live| live.wal_position() > end.checkpoint)
        })
        .await;
    assert_eq!(second.run(Job::Promote { wait: Duration::from_secs(60), is_handed_over: false }).await, JobEnd::Done);
    second.sql("INSERT INTO t VALUES (3)").await;
    first.replays_all_of(&second).await;
    assert_eq!(count(&first).await.as_deref(), Some("3"));
    let found =
        first.postgres.histories().divergence(&Upstream::Remote(remote(&second).into()), Duration::from_secs(60)).await;
    let Divergence::Compared(facts) = found else { panic!("{found:?}") };
    assert_eq!((facts.leader_unready, facts.leader_timeline), (None, facts.local_timeline));
}

/// The source lists the name of the standby leader b. After `change`, b must take that for a member of the source.
async fn gives_up_the_plain_name(rewind_user: &str, change: impl AsyncFnOnce(&Node, &Node)) {
    let source = Node::primary_with("a", |config, _| {
        config.parameters.insert("synchronous_standby_names".into(), json!("b"));
        config.parameters.insert("synchronous_commit".into(), json!("local"));
    })
    .await;
    let leader = Node::with("b", |config, _| config.rewind = Some(crate::node::credentials(rewind_user))).await;
    let upstream = Upstream::Remote(remote(&source).into());
    let copy = Job::Clone { source: CloneSource::Remote(remote(&source).into()), then_follow: upstream.clone() };
    assert_eq!(leader.run(copy).await, JobEnd::Done);
    assert!(leader.read("postgresql.conf").contains("application_name=b@batman "));
    let follows_as = async |name: &str| {
        while !leader.read("postgresql.conf").contains(&format!("application_name={name} ")) {
            leader.probe().await;
            if leader.postgres.recovery_match(&upstream).await != RecoveryMatch::Same {
                leader.postgres.change_upstream_by_reload(&upstream, Role::StandbyLeader).await.unwrap();
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, follows_as("b")).await.expect("the listed name is used");
    change(&source, &leader).await;
    tokio::time::timeout(TIMEOUT, follows_as("b@batman")).await.expect("a member's name is not used");
}

#[tokio::test]
async fn a_name_that_synchronous_mode_has_listed_is_not_used() {
    gives_up_the_plain_name("postgres", async |source, _| {
        let dynamic = json!({"synchronous_mode": "quorum"}).to_string();
        std::fs::write(source.config.data_dir.join("patroni.dynamic.json"), dynamic).unwrap();
    })
    .await;
}

#[tokio::test]
async fn without_sql_access_a_listed_name_that_has_a_slot_is_not_used() {
    gives_up_the_plain_name("unknown", async |source, leader| {
        source.make_slot(leader).await;
        // An older server does not show its slots to a replication connection.
        if source.probe().await.probe.live().unwrap().server_version.major() < PgMajor::of(15) {
            source.sql("ALTER SYSTEM SET synchronous_standby_names = ''").await;
            source.sql("SELECT pg_reload_conf()").await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_promotion_gives_up_its_only_source_of_wal_after_progress_timeout() {
    let limit = Duration::from_secs(2);
    let (first, second) = (Node::primary("a").await, Node::new("b").await);
    let restore_command = Some(format!("test -e {}/hangs && sleep 600; exit 1", second.dir().display()));
    let archive = Upstream::Remote(RemoteMember { restore_command, ..RemoteMember::default() }.into());
    let copy = Job::Clone { source: CloneSource::Remote(remote(&first).into()), then_follow: archive.clone() };
    assert_eq!(second.run(copy).await, JobEnd::Done);
    second
        .postgres
        .configurator()
        .reconfigure(PostgresConfig { progress_timeout: limit, ..second.config.clone() }, false)
        .await;
    std::fs::write(second.dir().join("hangs"), "").unwrap();

    let has_limit = |waiting: &Waiting| waiting.waits_for.contains("restore_command") && waiting.limit == Some(limit);
    let shown = second.until("the limit is progress_timeout", |facts| facts.waits.iter().any(has_limit));
    assert_eq!(tokio::join!(second.run(PROMOTE), shown).0, JobEnd::StillStarting);
    let start = Job::StartStandby { upstream: archive, role: Role::StandbyLeader, timeout: None };
    assert_eq!(second.run(start).await, JobEnd::Done);
    assert_eq!(second.run(PROMOTE).await, JobEnd::Done);
}
