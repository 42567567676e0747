//! Killed processes: a backend, the postmaster, or the whole cluster at once.

use rustix::process::Signal;

use super::checker::Loss;
use super::harness::{ASYNC_LOSS, Harness};
use super::scenario::{EMBEDDED, Needs, STEADY, ScenarioContext, is_full_run, run_scenario};
use crate::cluster::{SHORT_TTL, signal, wait};
use crate::dcs::DcsKind;

#[test]
fn scenario_09_postgres_is_killed_and_the_leader_stays() {
    run_scenario(9, Needs::Processes, |context| {
        let mut harness = context.cluster(EMBEDDED, STEADY);
        harness.round("postmaster of the primary killed", Loss::Nothing, |harness, leader| {
            let postmaster = harness.cluster.postmaster(leader).expect("it runs");
            signal(postmaster, Signal::KILL);
            wait("a new postmaster runs", || harness.cluster.postmaster(leader).filter(|now| *now != postmaster));
        });
        harness.round("a backend of the primary killed", Loss::Nothing, |harness, leader| {
            harness.cluster.kill_a_backend(leader);
            harness.wait_for_writes();
        });
    });
}

#[test]
fn scenario_41_everything_is_killed_and_comes_back() {
    run_scenario(41, Needs::Processes, |context| {
        let mut harness = context.cluster(EMBEDDED, STEADY);
        harness.round("everything killed, all started at once", Loss::Nothing, |harness, _| harness.kill_everything());
        if is_full_run() {
            in_any_order(context);
        }
    });
}

fn in_any_order(context: &ScenarioContext) {
    let mut harness = context.cluster(DcsKind::Etcd, SHORT_TTL);
    harness.round("everything killed; restarted: the DCS first, then all at once", Loss::Nothing, |harness, _| {
        harness.kill_everything();
        harness.cluster.start_dcs();
    });
    harness.round(
        "everything killed; restarted: the primary first, then the DCS, then the others",
        Loss::Nothing,
        |harness, leader| {
            harness.kill_everything();
            harness.cluster.start(leader);
            harness.hold_for_ttls(1.0);
            harness.cluster.start_dcs();
            wait("it is the primary", || harness.cluster.leader());
        },
    );
    harness.round("everything killed; restarted: all members, then the DCS", Loss::Nothing, |harness, _| {
        harness.kill_everything();
        harness.cluster.start_all();
        harness.hold_for_ttls(2.0);
    });
    // The replicas cannot know what they have not received, so the asynchronous loss bound applies.
    harness.round("everything killed; the primary returns after a failover", ASYNC_LOSS, |harness, leader| {
        harness.kill_everything();
        harness.cluster.start_dcs();
        harness.others(leader).into_iter().for_each(|index| harness.cluster.start(index));
        wait("another member is the primary", || harness.cluster.leader());
    });
}

impl Harness {
    /// Simulates a power failure. The agents are frozen first, so that none sees another one die.
    fn kill_everything(&mut self) {
        for index in self.all() {
            self.freeze_agent(index);
        }
        for index in self.all() {
            self.cluster.kill_postgres(index);
        }
        for index in self.all() {
            self.cluster.kill_agent(index);
        }
        self.cluster.dcs.kill();
    }
}
