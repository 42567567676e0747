//! Network partitions between the members, the DCS and the clients, in each direction.

use super::checker::Loss;
use super::harness::{ASYNC_LOSS, Harness};
use super::scenario::{EMBEDDED, Needs, is_full_run, run_scenario};
use crate::cluster::SHORT_TTL;
use crate::dcs::DcsKind;

/// In ttls: long enough for a lease to expire and for another member to take the lock.
const LONG: f64 = 3.0;
/// In ttls: short enough that the leader does not demote itself.
const SHORT: f64 = 0.3;

/// The two sides of a partition, as host indexes.
struct Ends {
    these: Vec<usize>,
    those: Vec<usize>,
}

#[derive(Clone, Copy)]
enum Direction {
    Both,
    Outgoing,
    Incoming,
}

impl Direction {
    const EACH: [Self; 3] = [Self::Both, Self::Outgoing, Self::Incoming];

    fn between(self, a: &str, b: &str) -> String {
        match self {
            Self::Both => format!("{a} and {b} are partitioned"),
            Self::Outgoing => format!("packets from {a} to {b} are dropped"),
            Self::Incoming => format!("packets from {b} to {a} are dropped"),
        }
    }
}

impl Harness {
    fn cut_between(&self, Ends { these, those }: &Ends, direction: Direction) {
        match direction {
            Direction::Both => self.partition(these, those),
            Direction::Outgoing => self.cut(these, those),
            Direction::Incoming => self.cut(those, these),
        }
    }

    fn all_hosts_except(&self, index: usize) -> Vec<usize> {
        (0..=self.cluster.client_host()).filter(|host| *host != index).collect()
    }
}

#[test]
fn scenario_14_the_primary_is_cut_off() {
    run_scenario(14, Needs::Machines, |context| {
        let mut harness = context.cluster(EMBEDDED, SHORT_TTL);
        from_all_hosts(&mut harness);
        if is_full_run() {
            from_the_other_members(&mut harness);
            let mut harness = context.cluster(DcsKind::Etcd, SHORT_TTL);
            from_the_dcs(&mut harness);
            from_the_replicas(&mut harness);
            from_the_clients(&mut harness);
        }
    });
}

fn from_all_hosts(harness: &mut Harness) {
    harness.round("the primary is isolated from all hosts", ASYNC_LOSS, |harness, leader| {
        harness.partition(&[leader], &harness.all_hosts_except(leader));
        harness.wait_for_other_writer(leader);
    });
    harness.round(
        "the primary and the other members are partitioned, clients reach both",
        ASYNC_LOSS,
        |harness, leader| {
            harness.partition(&[leader], &harness.others(leader));
            harness.wait_for_other_writer(leader);
            harness.hold_for_ttls(1.0);
        },
    );
}

/// Each member's voter is cut off with it.
fn from_the_other_members(harness: &mut Harness) {
    for direction in [Direction::Outgoing, Direction::Incoming] {
        harness.round(&direction.between("the primary", "the other members"), ASYNC_LOSS, |harness, leader| {
            harness.cut_between(&Ends { these: vec![leader], those: harness.others(leader) }, direction);
            harness.hold_for_ttls(LONG);
        });
    }
    harness.round("all members are isolated from each other", ASYNC_LOSS, |harness, _| {
        harness.all().for_each(|index| harness.partition(&[index], &harness.others(index)));
        harness.hold_for_ttls(LONG);
    });
}

fn from_the_dcs(harness: &mut Harness) {
    for direction in Direction::EACH {
        harness.round(&direction.between("the primary", "the DCS"), ASYNC_LOSS, |harness, leader| {
            harness.cut_between(&Ends { these: vec![leader], those: vec![harness.cluster.dcs_host()] }, direction);
            harness.hold_for_ttls(LONG);
        });
    }
}

/// The primary keeps its lock, so no write is lost.
fn from_the_replicas(harness: &mut Harness) {
    for direction in Direction::EACH {
        harness.round(&direction.between("the primary", "the replicas"), Loss::Nothing, |harness, leader| {
            harness.cut_between(&Ends { these: vec![leader], those: harness.others(leader) }, direction);
            harness.hold_for_ttls(LONG);
        });
    }
}

fn from_the_clients(harness: &mut Harness) {
    for direction in Direction::EACH {
        harness.round(&direction.between("the primary", "the clients"), Loss::Nothing, |harness, leader| {
            harness.cut_between(&Ends { these: vec![leader], those: vec![harness.cluster.client_host()] }, direction);
            harness.hold_for_ttls(LONG);
        });
    }
}

#[test]
#[ignore = "make test-all"]
fn scenario_17_a_peer_vanishes_and_no_connection_is_closed() {
    run_scenario(17, Needs::Machines, |context| {
        let mut harness = context.cluster(EMBEDDED, SHORT_TTL);
        harness.round("the primary's host vanishes without closing its connections", ASYNC_LOSS, |harness, leader| {
            harness.partition(&[leader], &harness.all_hosts_except(leader));
            harness.cluster.kill_host(leader);
            harness.wait_for_other_writer(leader);
        });
        if is_full_run() {
            more_silent_failures(&mut harness);
        }
    });
}

fn more_silent_failures(harness: &mut Harness) {
    harness.round("a replica's host vanishes without closing its connections", Loss::Nothing, |harness, leader| {
        let replica = harness.others(leader)[0];
        harness.partition(&[replica], &harness.all_hosts_except(replica));
        harness.cluster.kill_host(replica);
        harness.hold_for_ttls(LONG);
    });
    harness.round(
        &format!("the primary is unreachable for {SHORT} ttl, and its connections survive"),
        Loss::Nothing,
        |harness, leader| {
            harness.partition(&[leader], &harness.all_hosts_except(leader));
            harness.hold_for_ttls(SHORT);
        },
    );
}

#[test]
#[ignore = "make test-all"]
fn scenario_20_the_dcs_is_unreachable() {
    run_scenario(20, Needs::Machines, |context| {
        let mut harness = context.cluster(DcsKind::Etcd, SHORT_TTL);
        dcs_unreachable_for(&mut harness, LONG);
        if is_full_run() {
            dcs_unreachable_for(&mut harness, SHORT);
            dcs_unreachable_for(&mut harness, 1.0);
            dcs_outage_with_other_faults(&mut harness);
        }
    });
}

/// `time` is in ttls. No member can take the lock meanwhile.
fn dcs_unreachable_for(harness: &mut Harness, time: f64) {
    harness.round(&format!("the DCS is unreachable for {time} ttl"), Loss::Nothing, |harness, _| {
        let store = harness.cluster.dcs_host();
        harness.partition(&[store], &harness.all_hosts_except(store));
        harness.hold_for_ttls(time);
    });
}

fn dcs_outage_with_other_faults(harness: &mut Harness) {
    harness.round(&format!("the DCS is killed, and restarted after {LONG} ttl"), Loss::Nothing, |harness, _| {
        harness.cluster.dcs.kill();
        harness.hold_for_ttls(LONG);
    });
    // After the outage, the restarted replica may reach the DCS first, before it can reach the other members.
    harness.round(
        &format!("the DCS is unreachable for {LONG} ttl, and a replica's host dies meanwhile"),
        ASYNC_LOSS,
        |harness, leader| {
            let (store, replica) = (harness.cluster.dcs_host(), harness.others(leader)[0]);
            harness.partition(&[store], &harness.all_hosts_except(store));
            harness.cluster.kill_host(replica);
            harness.hold_for_ttls(LONG);
        },
    );
}
