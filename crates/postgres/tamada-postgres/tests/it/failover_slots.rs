//! Failover slots, which PostgreSQL 17 and later synchronize to a standby themselves.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::Signal;
use tamada_model::*;
use tamada_process::table;

use crate::node::{Node, PROMOTE, TIMEOUT, clone_from, signal, until_suspended};

/// The `bin` directory of PostgreSQL 17, if it is installed.
fn release_17() -> Option<PathBuf> {
    let place = std::env::var_os("TAMADA_TEST_PG17_BIN").map(PathBuf::from);
    if place.is_none() {
        tamada_testing::skip("TAMADA_TEST_PG17_BIN is not set");
    }
    place
}

fn configure(config: &mut PostgresConfig, bin_dir: &Path) {
    config.bin_dir = bin_dir.to_owned();
    let parameters = [("wal_level", "logical"), ("sync_replication_slots", "on"), ("hot_standby_feedback", "on")];
    config.parameters.extend(parameters.map(|(name, value)| (name.to_owned(), value.into())));
}

fn slot(name: &str) -> LogicalSlot {
    LogicalSlot { name: name.into(), database: "postgres".into(), plugin: "pgoutput".into(), lsn: Some(Lsn::new(1)) }
}

impl Node {
    async fn slot_is(&self, what: &str) -> bool {
        let sql = format!("SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'cdc' AND {what}");
        self.sql(&sql).await.as_deref() == Some("1")
    }
}

async fn await_native_copy(leader: &Node, standby: &Node) {
    let started = std::time::Instant::now();
    while !standby.slot_is("synced AND NOT temporary").await {
        assert!(started.elapsed() < TIMEOUT, "PostgreSQL has not copied it: {}", standby.log());
        // The slot is synchronized only once its consumer needs nothing that the standby lacks.
        leader.sql("SELECT pg_log_standby_snapshot()").await;
        leader.sql("SELECT pg_replication_slot_advance('cdc', pg_current_wal_lsn())").await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Before PostgreSQL 17.10 and 18.4, only SIGTERM ends a slot sync worker that awaits a lost primary. Suspending the
/// worker until it has that signal gives every release this behaviour.
async fn promote_while_the_worker_ignores_it(standby: &Node) {
    let idle_worker = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'ReplicationSlotsyncMain'";
    let found = async {
        loop {
            if let Some(pid) = standby.sql(idle_worker).await {
                return pid.parse().unwrap();
            }
        }
    };
    let worker = tokio::time::timeout(TIMEOUT, found).await.expect("the worker runs");
    signal(worker, libc::SIGSTOP);
    until_suspended(worker).await;
    let has_sigterm = || table::has_pending(worker, &[Signal::TERM]);
    assert_ne!(has_sigterm(), Some(true));
    let resume = async {
        while has_sigterm() == Some(false) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        signal(worker, libc::SIGCONT);
    };
    // The agent restarts a server whose promotion takes 30 s.
    let resumed = tokio::time::timeout(Duration::from_secs(20), resume);
    let terminated = async { resumed.await.expect("the agent terminates the worker") };
    let (end, ()) = tokio::join!(standby.run(PROMOTE), terminated);
    assert_eq!(end, JobEnd::Done);
}

#[tokio::test]
async fn failover_slots_are_left_to_postgresql() {
    let Some(bin_dir) = release_17() else { return };
    let leader = Node::with("a", |config, _| configure(config, &bin_dir)).await;
    leader.bootstrap().await;
    leader.sql("SELECT pg_create_logical_replication_slot('cdc', 'pgoutput', false, false, true)").await;
    leader.sql("SELECT pg_create_logical_replication_slot('more', 'pgoutput')").await;
    let standby = Node::with("b", |config, _| {
        configure(config, &bin_dir);
        config.parameters.insert("max_replication_slots".into(), "4".into());
    })
    .await;
    leader.make_slot(&standby).await;
    assert_eq!(standby.run(clone_from(&leader)).await, JobEnd::Done);
    standby.until("it streams", Node::streams).await;

    await_native_copy(&leader, &standby).await;

    let place = SlotServerRole::Standby { leader: Some(leader.member()), feedback_slot: Some("b".into()) };
    let plan = SlotPlan {
        place,
        has_leader: true,
        feedback: true,
        logical: vec![slot("cdc"), slot("more")],
        ..SlotPlan::default()
    };
    for _ in 0..2 {
        standby.probe().await;
        standby.postgres.slots().sync_slots(&plan).await.unwrap();
        standby.probe().await;
        standby.postgres.slots().sync_logical_slots(&plan).await.unwrap();
    }
    assert!(standby.slot_is("synced").await, "it is neither dropped nor replaced");
    assert_eq!(standby.probe().await.copied_slots, Some(CopiedSlots::default()));

    // PostgreSQL would not start with a fifth slot, and the agent must not copy a failover slot.
    standby.sql("SELECT pg_create_physical_replication_slot('s' || n) FROM generate_series(1, 3) AS n").await;
    standby.probe().await;
    for name in ["more", "cdc"] {
        let copy = Job::CopySlots { from: leader.member(), slots: vec![slot(name)] };
        let end = standby.run(copy).await;
        assert!(matches!(end, JobEnd::Deferred(_)), "{name}: {end:?}");
    }

    promote_while_the_worker_ignores_it(&standby).await;
    standby.probe().await;
    standby.postgres.slots().sync_slots(&SlotPlan { keep_unknown: false, ..SlotPlan::default() }).await.unwrap();
    assert!(standby.slot_is("failover").await, "its consumer finds it");
}

fn holding(config: &mut PostgresConfig, bin_dir: &Path) {
    config.bin_dir = bin_dir.to_owned();
    config.parameters.insert("wal_level".into(), "logical".into());
    (config.synchronous_mode, config.manage_synchronized_standby_slots) = (SynchronousMode::Quorum, true);
}

#[tokio::test]
async fn postgresql_copies_slots_only_while_there_is_a_failover_slot() {
    let Some(bin_dir) = release_17() else { return };
    let leader = Node::with("a", |config, _| holding(config, &bin_dir)).await;
    leader.bootstrap().await;
    let standby = Node::standby_with(&leader, "b", |config, _| holding(config, &bin_dir)).await;
    let place = SlotServerRole::Standby { leader: Some(leader.member()), feedback_slot: Some("b".into()) };
    let unused = SlotPlan { place, has_leader: true, ..SlotPlan::default() };
    let is_on_after = async |plan: &SlotPlan| {
        standby.probe().await;
        standby.postgres.slots().sync_slots(plan).await.unwrap();
        standby.read("postgresql.conf").contains("sync_replication_slots")
    };
    assert!(!is_on_after(&unused).await);

    leader.sql("SELECT pg_create_logical_replication_slot('cdc', 'pgoutput', failover => true)").await;
    let used = SlotPlan { failover_slots: vec!["cdc".into()], ..unused.clone() };
    assert!(!is_on_after(&SlotPlan { is_indirect: true, ..used.clone() }).await);
    assert!(is_on_after(&used).await);
    await_native_copy(&leader, &standby).await;
    assert!(is_on_after(&unused).await, "only PostgreSQL can drop its copy");

    leader.sql("SELECT pg_drop_replication_slot('cdc')").await;
    standby
        .until("the copy is gone", |facts| facts.probe.live().is_some_and(|live| live.failover_slots.is_empty()))
        .await;
    assert!(!is_on_after(&unused).await && !standby.read("postgresql.conf").contains("hot_standby_feedback"));
}

#[tokio::test]
async fn a_restarted_agent_drops_the_failover_slot_that_was_permanent() {
    let Some(bin_dir) = release_17() else { return };
    let leader = Node::with("a", |config, _| holding(config, &bin_dir)).await;
    leader.bootstrap().await;
    leader.sql("SELECT pg_create_logical_replication_slot('users', 'pgoutput', failover => true)").await;
    let plan = SlotPlan { logical: vec![slot("cdc")], ..SlotPlan::default() };
    leader.probe().await;
    leader.postgres.slots().sync_slots(&plan).await.unwrap();
    leader.postgres.slots().sync_logical_slots(&plan).await.unwrap();
    assert!(leader.slot_is("failover").await);
    leader.sql("SELECT pg_create_logical_replication_slot('pg_1_sync_2_3', 'pgoutput', failover => true)").await;
    assert_eq!(leader.probe().await.probe.live().unwrap().failover_slots, ["users"], "only PostgreSQL copies these");
    leader.sql("SELECT pg_drop_replication_slot('pg_1_sync_2_3')").await;

    leader.restarted_agent().await.slots().sync_slots(&SlotPlan::default()).await.unwrap();
    assert_eq!(leader.sql("SELECT string_agg(slot_name, ' ') FROM pg_replication_slots").await.unwrap(), "users");
}

#[tokio::test]
async fn a_permanent_slot_gets_failover_once_every_member_would_copy_it() {
    let Some(bin_dir) = release_17() else { return };
    let leader = Node::with("a", |config, _| holding(config, &bin_dir)).await;
    leader.bootstrap().await;
    // The first round creates the slot, and the others find it. A flag that is set stays.
    for (defers_failover_flag, state) in
        [(true, "NOT failover"), (true, "NOT failover"), (false, "failover"), (true, "failover")]
    {
        let plan = SlotPlan { logical: vec![slot("cdc")], defers_failover_flag, ..SlotPlan::default() };
        leader.probe().await;
        leader.postgres.slots().sync_logical_slots(&plan).await.unwrap();
        assert!(leader.slot_is(state).await, "{state} with {plan:?}");
    }
}

#[tokio::test]
async fn a_standby_logs_that_its_copy_is_safe_also_if_the_consumer_is_held_later() {
    let Some(bin_dir) = release_17() else { return };
    let leader = Node::with("a", |config, _| holding(config, &bin_dir)).await;
    leader.bootstrap().await;
    let standby = Node::standby_with(&leader, "b", |config, _| {
        holding(config, &bin_dir);
        config.parameters.insert("wal_receiver_status_interval".into(), "1s".into());
    })
    .await;
    let _log = tamada_log::install(&LogConfig { dir: Some(standby.dir().to_owned()), ..LogConfig::default() }).unwrap();
    let (wanted, logical) = (vec![crate::slots::wanted("b", SlotConsumer::Here, None)], vec![slot("late")]);
    let mut leaders = SlotPlan { wanted, logical: logical.clone(), defers_failover_flag: true, ..SlotPlan::default() };
    let place = SlotServerRole::Standby { leader: Some(leader.member()), feedback_slot: Some("b".into()) };
    let standbys = SlotPlan { place, logical: logical.clone(), feedback: true, ..SlotPlan::default() };
    leader.keep_slots(&leaders).await;
    standby.keep_slots(&standbys).await;
    assert_eq!(standby.run(Job::CopySlots { from: leader.member(), slots: logical }).await, JobEnd::Done);

    for line in ["late has a usable copy here", "late is safe to be used"] {
        let started = std::time::Instant::now();
        while !standby.read("../patroni.log").contains(line) {
            assert!(started.elapsed() < TIMEOUT, "{line}:\n{}", standby.read("../patroni.log"));
            leader.keep_slots(&leaders).await;
            standby.keep_slots(&standbys).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        leaders.defers_failover_flag = false;
    }
}

#[tokio::test]
async fn synchronized_standby_slots_follows_the_synchronous_standbys() {
    let Some(bin_dir) = release_17() else { return };
    let leader = Node::with("a", |config, _| {
        configure(config, &bin_dir);
        (config.synchronous_mode, config.manage_synchronized_standby_slots) = (SynchronousMode::Quorum, true);
        config.parameters.insert("synchronized_standby_slots".into(), "fixed".into());
    })
    .await;
    leader.bootstrap().await;
    leader.sql("SELECT pg_create_logical_replication_slot('cdc', 'pgoutput', false, false, true)").await;
    for (count, names, slots) in [
        (1, &["münchen"][..], "mu0252nchen"),
        (0, &[], ""),
        (1, &[], "__patroni_strict_sync_replica_placeholder__"),
        (1, &["1", "DB-2"], "1,db_2"),
    ] {
        let names = SyncNames::new(SyncMethod::Quorum, count, names.iter().map(MemberName::new).collect());
        leader.postgres.standbys().set_sync_names(names).await.unwrap();
        assert_eq!(leader.sql("SHOW synchronized_standby_slots").await.unwrap(), slots);
        assert_eq!(leader.postgres.inspector().upkeep().await.unwrap().server.blocking_slots.join(","), slots);
    }

    let restarted = leader.restarted_agent().await;
    for (manage_synchronized_standby_slots, slots) in [(false, "fixed"), (true, "1,db_2")] {
        restarted
            .configurator()
            .reconfigure(PostgresConfig { manage_synchronized_standby_slots, ..leader.config.clone() }, false)
            .await;
        assert_eq!(leader.sql("SHOW synchronized_standby_slots").await.unwrap(), slots);
    }
}
