//! Switchovers under load and under faults. No acknowledged write may be lost.

use super::checker::Loss;
use super::harness::Harness;
use super::scenario::{EMBEDDED, Needs, STEADY, is_full_run, run_scenario};
use crate::cluster::wait;
use crate::dcs::DcsKind;

#[test]
#[ignore = "make test-all"]
fn scenario_35_a_switchover_loses_nothing() {
    run_scenario(35, Needs::Processes, |context| {
        let mut harness = context.cluster(EMBEDDED, STEADY);
        switchover_under_load(&mut harness);
        if is_full_run() {
            candidate_dies(&mut harness);
            let mut harness = context.cluster(DcsKind::Etcd, STEADY);
            switchover_under_load(&mut harness);
            candidate_dies(&mut harness);
        }
    });
}

fn switchover_under_load(harness: &mut Harness) {
    harness.round("switchover under load", Loss::Nothing, |harness, leader| {
        let to = harness.others(leader)[0];
        let answer = harness.cluster.start_switchover(leader, to);
        assert_eq!(harness.wait_for_other_writer(leader), to);
        let answer = wait("the request is answered", || answer.try_recv().ok());
        assert_eq!(answer.map(|(code, _)| code), Some(200));
    });
}

fn candidate_dies(harness: &mut Harness) {
    harness.round("switchover, its candidate's host killed at once", Loss::Nothing, |harness, leader| {
        let to = harness.others(leader)[0];
        let _answer = harness.cluster.start_switchover(leader, to);
        harness.cluster.kill_host(to);
        harness.wait_for_writes();
    });
    harness.round(
        "switchover, its candidate's host killed after the primary stopped",
        Loss::Nothing,
        |harness, leader| {
            let (to, before) = (harness.others(leader)[0], harness.cluster.postmaster(leader));
            let _answer = harness.cluster.start_switchover(leader, to);
            wait("the old primary stops", || (harness.cluster.postmaster(leader) != before).then_some(()));
            harness.cluster.kill_host(to);
            harness.wait_for_writes();
        },
    );
}
