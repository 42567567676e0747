//! A primary whose disk is full.

use super::harness::ASYNC_LOSS;
use super::scenario::{EMBEDDED, Needs, ScenarioContext, is_full_run, run_scenario};
use crate::cluster::{SHORT_TTL, wait};
use crate::dcs::DcsKind;

/// Enough for a small cluster and the WAL of a test.
const DISK_BYTES: u64 = 512 << 20;
/// The member with the small disk.
const SMALL: usize = 0;

#[test]
fn scenario_33_the_disk_of_the_primary_is_full() {
    run_scenario(33, Needs::Machines, |context| {
        primary_is_full(context, EMBEDDED);
        if is_full_run() {
            primary_is_full(context, DcsKind::Etcd);
        }
    });
}

fn primary_is_full(context: &ScenarioContext, store: DcsKind) {
    let mut harness = context.harness(store, SHORT_TTL);
    harness.cluster.small_disk(SMALL, DISK_BYTES);
    harness.start();
    harness.switch_over_to(SMALL);
    harness.round("disk of the primary full, with its WAL", ASYNC_LOSS, |harness, leader| {
        assert_eq!(leader, SMALL);
        let disk = harness.cluster.data_dir(SMALL);
        let logged = harness.cluster.log(SMALL).len();
        harness.cluster.testbed.machine(SMALL).fill(&disk);
        wait("PostgreSQL fails on the full disk", || harness.cluster.sql(SMALL, "select pg_switch_wal()").err());
        for _ in 0..20 {
            harness.hold_for_ttls(0.1);
            assert!(harness.cluster.get(SMALL, "/patroni").is_some(), "the agent answers");
        }
        assert!(!harness.cluster.log(SMALL)[logged..].contains("pg_rewind exit code"), "no rewind runs on a full disk");
        harness.cluster.testbed.machine(SMALL).make_room(&disk);
    });
}
