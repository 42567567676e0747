//! Replication slots for members and for external consumers.

use serde_json::json;
use tamada_model::*;

use crate::node::{Node, PROMOTE, TIMEOUT, clone_from, document};

pub fn wanted(name: &str, user: SlotConsumer, lsn: Option<Lsn>) -> WantedSlot {
    WantedSlot { name: name.into(), consumer: user, lsn, history: ConsumerHistory::Compatible }
}

async fn names(node: &Node) -> String {
    node.sql("SELECT coalesce(string_agg(slot_name, ' ' ORDER BY slot_name), '') FROM pg_replication_slots")
        .await
        .unwrap()
}

#[tokio::test]
async fn slots_follow_the_plan() {
    let node = Node::primary("a").await;
    node.sql("SELECT pg_create_physical_replication_slot('unknown')").await;
    node.sql("SELECT pg_create_physical_replication_slot('backup')").await;
    let ignore = vec![document(json!({"name": "backup", "type": "physical"}))];
    let mut plan = SlotPlan {
        wanted: vec![wanted("b", SlotConsumer::Here, None)],
        keep_unknown: true,
        ignore,
        ..SlotPlan::default()
    };
    assert!(node.postgres.slots().sync_slots(&plan).await.unwrap(), "the slot b is new");
    assert_eq!(names(&node).await, "b backup unknown");
    plan.keep_unknown = false;
    node.postgres.slots().sync_slots(&plan).await.unwrap();
    assert_eq!(names(&node).await, "b backup");
    let live = node.probe().await;
    assert_eq!(live.probe.live().unwrap().slots.len(), 2);
}

#[tokio::test]
async fn refused_logical_slot_is_pending_until_it_leaves_the_plan() {
    let node = Node::primary("a").await;
    // From version 19 a logical slot raises the WAL level by itself.
    let needs_wal_level = node.probe().await.probe.live().unwrap().server_version.major() < PgMajor::of(19);
    let low_level = needs_wal_level.then_some(("one", "postgres", "wal_level"));
    for (name, database, cause) in low_level.into_iter().chain([("two", "nodb", "nodb")]) {
        let slot = LogicalSlot { name: name.into(), database: database.into(), plugin: "pgoutput".into(), lsn: None };
        let plan = SlotPlan { logical: vec![slot], ..SlotPlan::default() };
        node.probe().await;
        assert!(!node.postgres.slots().sync_logical_slots(&plan).await.unwrap());
        let pending = node.probe().await.pending_configuration;
        assert!(pending.len() == 1 && pending[&format!("slots.{name}")].contains(cause), "{pending:?}");
    }
    node.postgres.slots().sync_logical_slots(&SlotPlan::default()).await.unwrap();
    assert!(node.probe().await.pending_configuration.is_empty());
}

#[tokio::test]
async fn member_on_another_history_gets_no_slot() {
    let node = Node::primary("a").await;
    let other = TimelineFingerprint { timeline: Timeline::FIRST.next(), checksum: 1 };
    let named =
        |name, consumer_history| WantedSlot { history: consumer_history, ..wanted(name, SlotConsumer::Here, None) };
    let wanted = vec![
        named("ours", ConsumerHistory::Compatible),
        named("other", ConsumerHistory::Fingerprint(other)),
        named("unknown", ConsumerHistory::Unknown),
    ];
    let plan = SlotPlan { wanted, ..SlotPlan::default() };
    node.postgres.slots().sync_slots(&plan).await.unwrap();
    assert_eq!(names(&node).await, "ours");
    // An existing slot is kept.
    node.sql("SELECT pg_create_physical_replication_slot('unknown')").await;
    node.postgres.slots().sync_slots(&plan).await.unwrap();
    assert_eq!(names(&node).await, "ours unknown");
}

#[tokio::test]
async fn slots_of_members_streaming_elsewhere_advance() {
    let node = Node::primary("a").await;
    let plan = |lsn| SlotPlan { wanted: vec![wanted("b", SlotConsumer::Elsewhere, lsn)], ..SlotPlan::default() };
    node.postgres.slots().sync_slots(&plan(None)).await.unwrap();
    let at = "SELECT restart_lsn FROM pg_replication_slots";
    let before = Lsn::parse(&node.sql(at).await.unwrap()).unwrap();
    node.sql("CREATE TABLE t AS SELECT generate_series(1, 1000) AS x").await;
    let now = Lsn::parse(&node.sql("SELECT pg_current_wal_flush_lsn()").await.unwrap()).unwrap();
    assert!(now > before);
    node.postgres.slots().sync_slots(&plan(Some(now))).await.unwrap();
    assert_eq!(Lsn::parse(&node.sql(at).await.unwrap()), Some(now));
    // A target past the end of the WAL is not an error.
    node.postgres.slots().sync_slots(&plan(Some(Lsn::new(now.bytes() * 2)))).await.unwrap();
}

#[tokio::test]
async fn failed_creation_does_not_block_other_slots() {
    let few = |config: &mut PostgresConfig| drop(config.parameters.insert("max_replication_slots".into(), "5".into()));
    let node = Node::primary_with("a", |config, _| few(config)).await;
    let mut wanted: Vec<_> = ["b", "c", "d", "e", "z"].map(|name| wanted(name, SlotConsumer::Elsewhere, None)).into();
    node.postgres.slots().sync_slots(&SlotPlan { wanted: wanted.clone(), ..SlotPlan::default() }).await.unwrap();
    node.sql("CREATE TABLE t AS SELECT generate_series(1, 1000) AS x").await;
    let now = Lsn::parse(&node.sql("SELECT pg_current_wal_flush_lsn()").await.unwrap());
    wanted[4].lsn = now;
    wanted.insert(0, WantedSlot { name: "one_too_many".into(), ..wanted[0].clone() });
    let created = node.postgres.slots().sync_slots(&SlotPlan { wanted, ..SlotPlan::default() }).await.unwrap();
    assert!(!created, "a slot that was refused must not start one HA cycle after the other");
    assert_eq!(names(&node).await, "b c d e z");
    let at = node.sql("SELECT restart_lsn FROM pg_replication_slots WHERE slot_name = 'z'").await;
    assert_eq!(Lsn::parse(&at.unwrap()), now);
}

/// Enables logical decoding, and frequent feedback from the standby.
fn decoding(config: &mut PostgresConfig) {
    config.parameters.insert("wal_level".into(), "logical".into());
    config.parameters.insert("wal_receiver_status_interval".into(), "1s".into());
}

fn cdc(lsn: Option<Lsn>) -> LogicalSlot {
    LogicalSlot { name: "cdc".into(), database: "shop".into(), plugin: "test_decoding".into(), lsn }
}

impl Node {
    pub async fn keep_slots(&self, plan: &SlotPlan) {
        self.probe().await;
        self.postgres.slots().sync_slots(plan).await.unwrap();
        self.probe().await;
        let round = self.postgres.slots().sync_logical_slots(plan);
        tokio::time::timeout(TIMEOUT, round).await.expect("decoding does not block").unwrap();
    }

    /// The inserted values that the consumer receives, in order.
    async fn consume(&self) -> Vec<i32> {
        let sql = "SELECT data FROM pg_logical_slot_get_changes('cdc', NULL, NULL) WHERE data LIKE 'table%'";
        let rows = self.connect_to("shop").await.simple_query(sql).await.unwrap();
        let texts = rows.iter().filter_map(|message| match message {
            tokio_postgres::SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
            _ => None,
        });
        texts.map(|text| text.rsplit(':').next().unwrap().parse().unwrap()).collect()
    }

    async fn position_of(&self, slot: &str) -> Option<Lsn> {
        let sql = format!("SELECT confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = '{slot}'");
        self.sql(&sql).await.and_then(|lsn| Lsn::parse(&lsn))
    }

    async fn copied_slots(&self) -> Option<CopiedSlots> {
        self.probe().await.copied_slots
    }
}

#[tokio::test]
async fn logical_slot_replaces_a_physical_one_of_the_same_name() {
    let node = Node::primary_with("a", |config, _| decoding(config)).await;
    node.sql("CREATE DATABASE shop").await;
    node.sql("SELECT pg_create_physical_replication_slot('cdc')").await;
    let plan = SlotPlan { logical: vec![cdc(None)], keep_unknown: true, ..SlotPlan::default() };
    node.keep_slots(&plan).await;
    node.keep_slots(&plan).await;
    let sql = "SELECT concat_ws(' ', slot_type, database, plugin) FROM pg_replication_slots";
    assert_eq!(node.sql(sql).await.as_deref(), Some("logical shop test_decoding"));
}

#[tokio::test]
async fn a_clients_slots_stay_where_their_wal_is_limited() {
    let node = Node::primary_with("a", |config, _| decoding(config)).await;
    node.sql("CREATE DATABASE shop").await;
    let limit = async |size: &str| {
        node.sql(&format!("ALTER SYSTEM SET max_slot_wal_keep_size = '{size}'")).await;
        node.sql("SELECT pg_reload_conf()").await;
        let is_limited = |slot: &Slot| slot.has_wal_limit == (size != "-1");
        node.until("it applies", |facts| facts.probe.live().unwrap().slots.iter().any(is_limited)).await;
    };
    let create = async || {
        node.sql("SELECT pg_create_logical_replication_slot('own', 'pgoutput')").await;
        node.sql("SELECT pg_create_physical_replication_slot('physical')").await;
    };
    let wanted = vec![wanted("b", SlotConsumer::Here, None)];
    node.keep_slots(&SlotPlan { wanted, logical: vec![cdc(None)], ..SlotPlan::default() }).await;
    create().await;
    limit("1GB").await;

    // The member `b` and the slot `cdc` have left while the agent was down.
    let agent = node.restarted_agent().await;
    agent.probe(tamada_postgres::ProbeOptions { leader_timeline: None, timeout: TIMEOUT }).await;
    agent.slots().sync_slots(&SlotPlan::default()).await.unwrap();
    assert_eq!((names(&node).await.as_str(), agent.slots().take_dropped_slots().len()), ("own physical", 0));

    let place = SlotServerRole::Standby { leader: None, feedback_slot: None };
    let after_crash = SlotPlan { place, ..SlotPlan::default() };
    node.keep_slots(&after_crash).await;
    assert_eq!(names(&node).await, "own physical");

    let changes = node.postgres.slots().changes().unwrap();
    changes.watch().await.unwrap();
    node.keep_slots(&SlotPlan { has_leader: true, ..after_crash }).await;
    assert_eq!(names(&node).await, "", "nothing would advance them under another leader");
    tokio::time::timeout(TIMEOUT, changes.next()).await.expect("a drop is noticed").unwrap();

    create().await;
    limit("-1").await;
    node.keep_slots(&SlotPlan::default()).await;
    assert_eq!(names(&node).await, "");
    assert_eq!(Vec::from_iter(node.postgres.slots().take_dropped_slots()), ["own", "physical"]);
}

#[tokio::test]
async fn a_wrong_entry_costs_a_slot_none_of_its_changes() {
    let node = Node::primary_with("a", |config, _| decoding(config)).await;
    node.sql("CREATE DATABASE shop").await;
    let shop = node.connect_to("shop").await;
    shop.batch_execute("SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')").await.unwrap();
    shop.batch_execute("CREATE TABLE t (n int); INSERT INTO t VALUES (1)").await.unwrap();
    let declare = async |database: &str, plugin: &str| {
        let slot = LogicalSlot { database: database.into(), plugin: plugin.into(), ..cdc(None) };
        let plan = SlotPlan { logical: vec![slot], ..SlotPlan::default() };
        node.keep_slots(&plan).await;
        node.keep_slots(&plan).await;
        node.probe().await.pending_configuration.get("slots.cdc").cloned().unwrap_or_default()
    };
    assert!(declare("shop", "pgoutput").await.contains("a client has made the slot cdc"));
    assert_eq!(declare("shop", "test_decoding").await, "");
    assert!(declare("shpo", "test_decoding").await.contains("needs the database"));
    assert!(declare("shop", "test_decodign").await.contains("needs the plugin"));
    assert_eq!(node.consume().await, [1]);

    assert_eq!(declare("shop", "pgoutput").await, "");
    assert_eq!(node.sql("SELECT plugin FROM pg_replication_slots").await.as_deref(), Some("pgoutput"));
}

#[tokio::test]
async fn a_copied_logical_slot_misses_nothing_after_a_promotion() {
    let leader = Node::primary_with("a", |config, _| decoding(config)).await;
    leader.sql("CREATE DATABASE shop").await;
    let standby = Node::with("b", |config, _| decoding(config)).await;
    leader.make_slot(&standby).await;
    assert_eq!(standby.run(clone_from(&leader)).await, JobEnd::Done);
    let here = SlotPlan {
        wanted: vec![wanted("b", SlotConsumer::Here, None)],
        logical: vec![cdc(None)],
        ..SlotPlan::default()
    };
    leader.keep_slots(&here).await;

    // Decoding will have to begin where `one` was still running.
    let (one, two, third) =
        (leader.connect_to("shop").await, leader.connect_to("shop").await, leader.connect_to("shop").await);
    third.batch_execute("CREATE TABLE t (n int); CHECKPOINT").await.unwrap();
    assert!(leader.consume().await.is_empty());
    one.batch_execute("BEGIN; INSERT INTO t VALUES (1)").await.unwrap();
    third.batch_execute("CHECKPOINT").await.unwrap();
    two.batch_execute("BEGIN; INSERT INTO t VALUES (2)").await.unwrap();
    one.batch_execute("COMMIT").await.unwrap();
    third.batch_execute("CHECKPOINT").await.unwrap();
    assert_eq!(leader.consume().await, [1]);
    third.batch_execute("CHECKPOINT; INSERT INTO t VALUES (3)").await.unwrap();
    assert_eq!(leader.consume().await, [3]);

    let place = SlotServerRole::Standby { leader: Some(leader.member()), feedback_slot: Some("b".into()) };
    let mut plan = SlotPlan { place, feedback: true, ..SlotPlan::default() };
    let at = leader.position_of("cdc").await;
    plan.logical = vec![LogicalSlot { plugin: "pgoutput".into(), ..cdc(at) }];
    standby.keep_slots(&plan).await;
    assert!(standby.copied_slots().await.unwrap().to_copy.is_empty(), "the leader's slot has another plugin");
    plan.logical = vec![cdc(at)];
    standby.keep_slots(&plan).await;
    assert_eq!(standby.copied_slots().await.unwrap().to_copy, ["cdc"]);
    let copy = Job::CopySlots { from: leader.member(), slots: plan.logical.clone() };
    assert_eq!(standby.run(copy).await, JobEnd::Done);
    standby.until("it streams again", Node::streams).await;

    // The consumer advances, the copy follows it, and the leader receives the feedback.
    third.batch_execute("INSERT INTO t VALUES (4)").await.unwrap();
    assert_eq!(leader.consume().await, [4]);
    let consumed = leader.position_of("cdc").await;
    plan.logical = vec![cdc(consumed)];
    let started = std::time::Instant::now();
    while standby.copied_slots().await != Some(CopiedSlots::default()) || standby.position_of("cdc").await < consumed {
        assert!(started.elapsed() < TIMEOUT, "{:?}", standby.copied_slots().await);
        standby.keep_slots(&plan).await;
    }

    two.batch_execute("COMMIT").await.unwrap();
    third.batch_execute("INSERT INTO t VALUES (5)").await.unwrap();
    standby.replays_all_of(&leader).await;
    assert_eq!(standby.run(PROMOTE).await, JobEnd::Done);
    assert_eq!(standby.consume().await, [2, 5]);

    // The standby's `xmin` stays on the leader while the standby is absent, and is released once it streams from
    // elsewhere.
    let plan = |user| SlotPlan { wanted: vec![wanted("b", user, None)], ..SlotPlan::default() };
    let leftover = |facts: &PostgresFacts| facts.probe.live().unwrap().slots.iter().any(|slot| slot.xmin.is_some());
    let left = |facts: &PostgresFacts| !facts.probe.live().unwrap().slots.iter().any(|slot| slot.active);
    assert!(leftover(&leader.until("the standby has disconnected", left).await));
    leader.postgres.slots().sync_slots(&plan(SlotConsumer::Absent)).await.unwrap();
    assert!(leftover(&leader.probe().await));
    leader.postgres.slots().sync_slots(&plan(SlotConsumer::Elsewhere)).await.unwrap();
    assert!(!leftover(&leader.probe().await));
}
