//! Agents that are killed or frozen while their primary keeps running. The guard must stop it before another member is
//! promoted.

use super::harness::{ASYNC_LOSS, Harness};
use super::scenario::{EMBEDDED, Needs, is_full_run, run_scenario};
use crate::cluster::SHORT_TTL;
use crate::dcs::DcsKind;

#[test]
#[ignore = "make test-all"]
fn scenario_08_the_agent_of_the_primary_is_killed() {
    run_scenario(8, Needs::Processes, |context| {
        let mut harness = context.cluster(EMBEDDED, SHORT_TTL);
        harness.round("agent of the primary killed", ASYNC_LOSS, |harness, leader| {
            harness.cluster.kill_agent(leader);
            harness.wait_for_other_writer(leader);
            harness.hold_for_ttls(1.0);
        });
        harness.round("agent of the primary killed, and started again at once", ASYNC_LOSS, |harness, leader| {
            harness.cluster.kill_agent(leader);
            harness.cluster.start(leader);
            harness.hold_for_ttls(1.0);
        });
    });
}

#[test]
#[ignore = "make test-all"]
fn scenario_01_the_agent_of_the_primary_is_frozen() {
    run_scenario(1, Needs::Processes, |context| {
        frozen_for(&mut context.cluster(EMBEDDED, SHORT_TTL), &[2.0]);
        if is_full_run() {
            frozen_for(&mut context.cluster(DcsKind::Etcd, SHORT_TTL), &[0.5, 1.0, 2.0, 10.0]);
        }
    });
}

/// `times` are multiples of the ttl.
fn frozen_for(harness: &mut Harness, times: &[f64]) {
    for time in times {
        harness.round(&format!("agent of the primary frozen for {time} ttl"), ASYNC_LOSS, |harness, leader| {
            harness.freeze_agent(leader);
            harness.hold_for_ttls(*time);
        });
    }
}
