//! What ends an outage needs no new session, thread or file descriptor, and no catalog that can be locked.

use std::time::Duration;

use futures_util::future::join_all;
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use tamada_model::*;
use tamada_postgres::{PgError, ProbeOptions};
use tamada_process::child::signal_all;
use tamada_testing::{poll_for_async, wait_until_async};
use tokio::task::JoinHandle;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

use crate::child_environment::run_again;
use crate::node::{Node, PROMOTE, TIMEOUT, credentials, fast_stop, until_suspended};
use crate::rewind::compared;

const HEARTBEATS: &str = "FROM pg_stat_activity WHERE application_name = 'Patroni heartbeat'";

async fn column(session: &Client, sql: &str) -> Vec<String> {
    let value = |message: &SimpleQueryMessage| match message {
        SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
        _ => None,
    };
    session.simple_query(sql).await.unwrap().iter().filter_map(value).collect()
}

async fn until_row(session: &Client, sql: &str) {
    wait_until_async(TIMEOUT, sql, async || column(session, sql).await.pop()).await;
}

fn login(node: &Node, user: &str) -> tokio_postgres::Config {
    let mut config = tokio_postgres::Config::new();
    config.host("127.0.0.1").port(node.config.port).user(user).password(format!("secret of {user}")).dbname("postgres");
    config
}

/// Opens sessions until the server has no slot for this user.
async fn fill(node: &Node, user: &str) -> Vec<Client> {
    let mut pool = Vec::new();
    loop {
        match login(node, user).connect(NoTls).await {
            Ok((client, connection)) => {
                tokio::spawn(connection);
                pool.push(client);
            }
            Err(error) if error.code().is_some_and(|code| code.code() == "53300") => return pool,
            Err(error) => panic!("{error:?}"),
        }
    }
}

/// Uses an open session of the primary, which may admit no other.
async fn until_replayed(standby: &Node, on_primary: &Client) {
    column(on_primary, "SELECT pg_switch_wal()").await;
    let end = Lsn::parse(&column(on_primary, "SELECT pg_current_wal_flush_lsn()").await[0]);
    let has_it = |live: &Live| live.standby().is_some_and(|standby| standby.replayed >= end);
    standby.until("it has replayed all WAL", |facts| facts.probe.live().is_some_and(has_it)).await;
}

/// A primary, a session there, and a commit that waits for a standby which does not exist.
async fn with_waiting_commit() -> (Node, Client, JoinHandle<()>) {
    let node = Node::primary_with("a", |config, _| config.synchronous_mode = SynchronousMode::On).await;
    let names = SyncNames::new(SyncMethod::Priority, 1, [MemberName::new("b")].into());
    node.postgres.standbys().set_sync_names(names).await.unwrap();
    let (admin, writer) = (node.connect().await, node.connect().await);
    // The commits begin to wait when the checkpointer has reloaded.
    let commit = tokio::spawn(async move {
        writer.batch_execute("CREATE TABLE IF NOT EXISTS t (n int)").await.unwrap();
        while column(&writer, "SHOW synchronous_standby_names").await != [""] {
            writer.batch_execute("INSERT INTO t VALUES (1)").await.unwrap();
        }
    });
    until_row(&admin, "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'").await;
    node.until("it is probed", Node::is_primary).await;
    (node, admin, commit)
}

async fn release(node: &Node, commit: JoinHandle<()>) {
    node.postgres.standbys().set_sync_names(SyncNames::off()).await.unwrap();
    tokio::time::timeout(TIMEOUT, commit).await.expect("the commit is released").unwrap();
}

#[tokio::test]
async fn a_standby_is_probed_and_promoted_while_the_shared_catalogs_are_locked() {
    let logical = |config: &mut PostgresConfig, _: &std::path::Path| {
        config.parameters.insert("wal_level".into(), "logical".into());
    };
    let a = Node::primary_with("a", logical).await;
    let b = Node::standby_with(&a, "b", logical).await;
    a.sql("SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')").await;
    a.until("it is probed", Node::is_primary).await;
    let locker = a.connect().await;
    locker.batch_execute("BEGIN; LOCK pg_database, pg_authid, pg_auth_members, pg_db_role_setting").await.unwrap();
    until_replayed(&b, &locker).await;

    let facts = a.probe().await;
    let live = facts.probe.live().expect("the primary answers");
    assert_eq!(live.replication[0].usename, "replicator");
    assert_eq!(live.slots.iter().find_map(|slot| slot.database.as_deref()), Some("postgres"));

    a.signal(libc::SIGQUIT);
    let facts = b.until("it streams no more", |facts| !Node::streams(facts)).await;
    assert_eq!(facts.probe.live().and_then(Live::timeline), Some(Timeline::FIRST), "{facts:#?}");
    assert_eq!(b.run(PROMOTE).await, JobEnd::Done);
}

#[tokio::test]
async fn a_login_that_waits_for_a_replayed_lock_is_ended_only_when_it_blocks_replay() {
    let a = Node::primary("a").await;
    a.sql("CREATE TABLE t AS SELECT 1 AS x").await;
    let b = Node::standby_with(&a, "b", |config, _| {
        config.parameters.insert("max_standby_streaming_delay".into(), "-1".into());
    })
    .await;
    let (writer, locker, on_b) = (a.connect().await, a.connect().await, b.connect().await);
    let waits = "SELECT pid FROM pg_lock_status() WHERE NOT granted";
    writer.batch_execute("BEGIN; DELETE FROM t").await.unwrap();
    locker.batch_execute("BEGIN; LOCK pg_db_role_setting").await.unwrap();
    until_replayed(&b, &locker).await;
    let config = login(&b, "postgres");
    let waiting = tokio::spawn(async move { config.connect(NoTls).await.is_ok() });
    until_row(&on_b, waits).await;
    let has_ended = async || {
        b.probe().await;
        waiting.is_finished().then_some(())
    };
    assert_eq!(poll_for_async(Duration::from_secs(1), has_ended).await, None);

    // The login's snapshot still sees the row.
    writer.batch_execute("COMMIT").await.unwrap();
    writer.batch_execute("VACUUM (TRUNCATE off) t").await.unwrap();
    locker.batch_execute("COMMIT").await.unwrap();
    until_replayed(&b, &locker).await;
}

#[tokio::test]
async fn the_kept_session_outlasts_a_timeout_and_is_replaced_if_another_can_be_opened() {
    let node = Node::primary("a").await;
    let admin = node.connect().await;
    let suspend = async || {
        node.until("it is probed", Node::is_primary).await;
        let one = format!("SELECT min(pid) {HEARTBEATS} HAVING count(*) = 1");
        let pid = wait_until_async(TIMEOUT, "one session is left", async || column(&admin, &one).await.pop()).await;
        let pid = pid.parse().unwrap();
        signal_all(&[pid], Signal::STOP);
        until_suspended(pid).await;
        pid
    };
    let kept = suspend().await;
    node.signal(libc::SIGSTOP);
    let facts = node.postgres.probe(ProbeOptions { leader_timeline: None, timeout: Duration::from_secs(1) }).await;
    signal_all(&[kept], Signal::CONT);
    assert!(matches!(facts.probe, Probe::Failed { .. }), "{facts:#?}");
    assert!(Node::is_primary(&node.probe().await), "the frozen postmaster admits no other session");
    node.signal(libc::SIGCONT);

    let kept = suspend().await;
    let facts = node.probe().await;
    signal_all(&[kept], Signal::CONT);
    assert!(Node::is_primary(&facts), "{facts:#?}");
}

#[tokio::test]
async fn the_agent_gets_a_session_although_a_superuser_has_all_slots() {
    let (node, admin, commit) = with_waiting_commit().await;
    let mut pool = Vec::new();
    // Another of the agent's sessions may free a slot after the pool was refused.
    let as_walsender = async || {
        column(&admin, &format!("SELECT pg_terminate_backend(pid) {HEARTBEATS}")).await;
        until_row(&admin, &format!("SELECT 1 {HEARTBEATS} HAVING count(*) = 0")).await;
        pool.extend(fill(&node, "postgres").await);
        let facts = node.probe().await;
        assert_eq!(facts.probe.live().expect("it answers").replication, [], "the agent is no standby");
        column(&admin, &format!("SELECT 1 {HEARTBEATS} AND backend_type = 'walsender'")).await.pop()
    };
    wait_until_async(TIMEOUT, "the agent has a walsender's slot", as_walsender).await;
    release(&node, commit).await;
}

#[tokio::test]
async fn commits_are_released_without_a_new_thread_or_descriptor() {
    // The limits would apply to all tests of this process.
    if std::env::var_os("TAMADA_TEST_IS_ALONE").is_none() {
        let test = "exhaustion::commits_are_released_without_a_new_thread_or_descriptor";
        return run_again(test, &[("TAMADA_TEST_IS_ALONE", "1")]);
    }
    let (node, _admin, commit) = with_waiting_commit().await;
    for (resource, soft) in [(Resource::Nproc, 1), (Resource::Nofile, 256)] {
        setrlimit(resource, Rlimit { current: Some(soft), ..getrlimit(resource) }).unwrap();
    }
    assert!(std::thread::Builder::new().spawn(|| ()).is_err());
    let files: Vec<_> = std::iter::from_fn(|| std::fs::File::open("/dev/null").ok()).collect();
    release(&node, commit).await;
    assert!(Node::is_primary(&node.probe().await));
    drop(files);
}

#[tokio::test]
async fn a_former_primary_is_rewound_from_a_primary_that_has_only_reserved_slots() {
    let configure = |config: &mut PostgresConfig, _: &std::path::Path| config.rewind = Some(credentials("rewinder"));
    let a = Node::primary_with("a", configure).await;
    assert_eq!(a.run(Job::PostBootstrap).await, JobEnd::Done, "it creates the rewind user");
    let b = Node::standby_with(&a, "b", configure).await;
    assert_eq!(b.run(PROMOTE).await, JobEnd::Done);
    a.sql("CREATE TABLE only_on_a AS SELECT 1").await;
    a.run(Job::Stop(fast_stop())).await;
    assert!(b.postgres.histories().checkpoint_after_promote().await.unwrap());
    let (_pool, superusers) = (fill(&b, "rewinder").await, fill(&b, "postgres").await);

    assert_eq!(compared(&a, &b).await.leader_unready, None, "the comparison takes a walsender's slot");
    let (from, timeline) = (b.upstream(), Timeline::new(2));
    let rewind = Job::Rewind { from, timeline, source_has_checkpointed: true, kept: KeptCommits::None };
    let end = a.run(rewind.clone()).await;
    assert!(matches!(&end, JobEnd::Deferred(why) if why.contains("too many clients")), "{end:?}");
    drop(superusers);
    wait_until_async(TIMEOUT, "a reserved slot is free", async || fill(&b, "postgres").await.pop()).await;
    assert_eq!(a.run(rewind).await, JobEnd::Done);
}

#[tokio::test]
async fn the_agents_checks_take_no_slots_while_logins_wait_for_a_lock() {
    let node = Node::primary("a").await;
    node.until("it runs", Node::is_primary).await;
    let admin = node.connect().await;
    admin.batch_execute("BEGIN; LOCK pg_database").await.unwrap();
    let obstacle = async || node.postgres.stalls().login_obstacle(true).await;
    wait_until_async(TIMEOUT, "logins wait", async || obstacle().await.filter(|it| it.0 == LoginObstacle::Lock)).await;

    let error = node.postgres.inspector().hba_rules().await.map(drop).unwrap_err();
    assert!(matches!(error, PgError::Stalled(_)), "{error}");
}

/// Starts ten checks at once, and counts those that get no session because of a lock.
async fn refused_checks(node: &Node) -> usize {
    let inspector = node.postgres.inspector();
    let results = join_all((0..10).map(|_| inspector.hba_rules())).await;
    results.iter().filter(|result| matches!(result, Err(PgError::Stalled(_)))).count()
}

#[tokio::test]
async fn checks_without_a_turn_join_no_login_that_waits_for_a_lock() {
    for catalog in ["pg_database", "pg_authid", "pg_class"] {
        let node = Node::primary("a").await;
        let (admin, inspector) = (node.connect().await, node.postgres.inspector());
        admin.batch_execute(&format!("BEGIN; LOCK {catalog}")).await.unwrap();
        let two_wait = "SELECT 1 FROM pg_locks WHERE NOT granted HAVING count(*) >= 2";
        let later = async {
            until_row(&admin, two_wait).await;
            refused_checks(&node).await
        };
        let (_, _, refused) = tokio::join!(inspector.hba_rules(), inspector.hba_rules(), later);
        // On a busy machine, the first two may have timed out and passed on their turns.
        assert!(refused >= 8, "{catalog}: {refused}");
    }
}

#[tokio::test]
async fn a_login_that_waits_for_another_database_keeps_no_check_from_its_session() {
    let node = Node::primary("a").await;
    node.sql("CREATE DATABASE app").await;
    let (admin, app) = (node.connect().await, node.connect_to("app").await);
    app.batch_execute("BEGIN; LOCK pg_class").await.unwrap();
    let waiting = login(&node, "postgres").dbname("app").clone();
    tokio::spawn(async move { waiting.connect(NoTls).await.map(drop) });
    until_row(&admin, "SELECT 1 FROM pg_locks WHERE NOT granted").await;
    // The first two checks keep their turns until their statements time out.
    admin.batch_execute("BEGIN; LOCK pg_hba_file_rules").await.unwrap();
    assert_eq!(refused_checks(&node).await, 0);
}

/// The member that tries the logins cannot know of the lock, which need not have reached its own server.
#[tokio::test]
async fn repeated_trials_leave_one_waiting_login_for_each_purpose() {
    let node = Node::primary("a").await;
    let (admin, inspector, port) = (node.connect().await, node.postgres.inspector(), node.config.port);
    let try_both = async || {
        tokio::join!(inspector.try_replication_login("127.0.0.1", port), inspector.try_rewind_login("127.0.0.1", port))
    };
    // Only a login for SQL reads `pg_database`, and the server never ends that wait.
    for (catalog, waiting) in [("pg_authid", "2"), ("pg_database", "1")] {
        admin.batch_execute(&format!("BEGIN; LOCK {catalog}")).await.unwrap();
        for _ in 0..3 {
            let (_, rewind) = try_both().await;
            assert!(matches!(rewind, Err(PgError::TimedOut(_))), "{catalog}: {rewind:?}");
        }
        assert_eq!(column(&admin, "SELECT count(*) FROM pg_locks WHERE NOT granted").await, [waiting], "{catalog}");
        admin.batch_execute("COMMIT").await.unwrap();
        let both_pass = async || matches!(try_both().await, (Ok(()), Ok(()))).then_some(());
        wait_until_async(TIMEOUT, "both pass", both_pass).await;
    }
}
