//! Synchronous replication: the failure of any one member loses no write that was acknowledged or read.

use serde_json::json;

use super::checker::Loss;
use super::harness::{Harness, MEMBERS};
use super::requests::Reaction;
use super::scenario::{EMBEDDED, Needs, is_full_run, run_scenario};
use crate::cluster::{SHORT_TTL, wait};
use crate::dcs::DcsKind;

#[test]
fn scenario_26_synchronous_replication_loses_nothing() {
    run_scenario(26, Needs::Machines, |context| {
        let mut harness = context.cluster(EMBEDDED, SHORT_TTL);
        harness.set_synchronous_mode("quorum");
        primary_is_lost(&mut harness, "any standby");
        if is_full_run() {
            (0..3).for_each(|_| primary_is_cut_off(&mut harness, "any standby"));
            let mut harness = context.cluster(DcsKind::Etcd, SHORT_TTL);
            harness.set_synchronous_mode("on");
            primary_is_lost(&mut harness, "one standby");
            primary_is_cut_off(&mut harness, "one standby");
            standby_is_lost(&mut harness);
        }
    });
}

impl Harness {
    fn set_synchronous_mode(&mut self, mode: &str) {
        self.reactions = Reaction::ALL.into();
        let leader = self.cluster.wait_for_cluster(MEMBERS - 1);
        self.cluster.configure(leader, &json!({"synchronous_mode": mode}));
    }

    /// Returns a synchronous standby.
    fn wait_for_synchronous(&self) -> usize {
        let listed = |path| self.cluster.listed(path).next();
        wait("a standby is synchronous", || listed("/sync").or_else(|| listed("/quorum")))
    }
}

fn primary_is_lost(harness: &mut Harness, standbys: &str) {
    harness.wait_for_synchronous();
    harness.round(
        &format!("synchronous replication to {standbys}; the primary's host is lost"),
        Loss::Nothing,
        |harness, leader| {
            harness.requests.expect_kill();
            harness.cluster.kill_host(leader);
            harness.wait_for_other_writer(leader);
        },
    );
}

/// The primary cannot remove its standbys from `/sync`, so it acknowledges no more commits. Its shutdown ends their
/// waits, and it takes many clients to hit the moment between two of the postmaster's signals.
fn primary_is_cut_off(harness: &mut Harness, standbys: &str) {
    // Each has two of the 50 connections.
    harness.reactions = [&[Reaction::Repeat; 14][..], &Reaction::ALL].concat();
    let before = Reaction::ALL.map(|reaction| harness.requests.count(reaction));
    harness.wait_for_synchronous();
    harness.round(
        &format!(
            "synchronous replication to {standbys}; the primary and the others are partitioned, clients reach both"
        ),
        Loss::Nothing,
        |harness, leader| {
            let mut others = harness.others(leader);
            others.push(harness.cluster.dcs_host());
            harness.partition(&[leader], &others);
            harness.wait_for_other_writer(leader);
            harness.hold_for_ttls(1.0);
        },
    );
    for (reaction, before) in Reaction::ALL.into_iter().zip(before) {
        assert!(harness.requests.count(reaction) > before, "no commit was slow enough for {reaction:?}");
    }
}

fn standby_is_lost(harness: &mut Harness) {
    let standby = harness.wait_for_synchronous();
    harness.round("synchronous replication to one standby, whose host is lost", Loss::Nothing, |harness, _| {
        harness.cluster.kill_host(standby);
        harness.wait_for_writes();
    });
}
