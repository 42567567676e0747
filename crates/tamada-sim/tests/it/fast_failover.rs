//! With `fast_failover`, a silent leader is replaced long before its lease ends, and a false alarm loses no commit.

use std::time::Duration;

use tamada_core::ISOLATED_LEASE;
use tamada_sim::fault::{Fault, LeaderFault, Operation, PlannedFault, Switch};
use tamada_sim::mutant::Mutation;
use tamada_sim::script::{Script, Synchronous, Timeouts};
use tamada_sim::trace::Trace;
use tamada_sim::world::{Outcome, World};
use tamada_sim::{Host, campaign, swarm};

use crate::check_in_parallel;

/// By then all members are up and the standbys are synchronous.
const BEGIN: Duration = Duration::from_secs(60);
const FAULT: Duration = Duration::from_secs(40);

/// Runs the faults at `ttl` 30 in several kinds of clusters, at different points of the HA cycle.
fn expect(faults: &[Fault], is_right: impl Fn(&Outcome) -> bool + Sync) {
    let both = |(members, strict, count)| {
        [(members, Synchronous::On { strict, count }), (members, Synchronous::Quorum { strict, count })]
    };
    let clusters = [(2, false, 1), (3, false, 1), (3, true, 1), (5, false, 2)].into_iter().flat_map(both);
    let runs: Vec<_> = (0..24).zip(clusters.cycle()).collect();
    let failures = check_in_parallel(&runs, |&(seed, (members, synchronous))| {
        let at = BEGIN + Duration::from_millis(430 * seed);
        let script = Script {
            members,
            synchronous,
            fast_failover: true,
            writes_every: Duration::from_millis(50),
            faults: faults.iter().map(|fault| PlannedFault::at_time(at, FAULT, fault.clone())).collect(),
            faults_end: at + FAULT,
            ..Script::without_faults(seed, Timeouts::DEFAULT)
        };
        let outcome = World::new(script, Mutation::none(), Trace::Off).without_late_reloads().run();
        let passes = outcome.violation.is_none() && outcome.lost == 0 && is_right(&outcome);
        (!passes).then(|| format!("seed {seed}, {members} members, {synchronous:?}: {outcome:?}"))
    });
    assert!(failures.is_empty(), "{faults:?}\n{}", failures.join("\n"));
}

#[test]
fn a_silent_leader_is_replaced_at_once() {
    for fault in [Fault::OnLeader(LeaderFault::PowerOff), Fault::OnLeader(LeaderFault::Suspend), Fault::IsolateLeader] {
        expect(&[fault], |outcome| outcome.takeovers == 1 && outcome.longest_gap < Duration::from_millis(1200));
    }
}

#[test]
fn an_isolated_primary_stops_within_its_short_lease() {
    // The leader notices the silence a second later than its standbys.
    let limit = ISOLATED_LEASE + Duration::from_secs(1);
    expect(&[Fault::IsolateLeader], |outcome| !outcome.longest_overlap.is_zero() && outcome.longest_overlap < limit);
}

#[test]
fn a_leader_that_reads_the_mark_keeps_the_lock() {
    for fault in [Fault::FalseAlarm(None), Fault::FalseAlarm(Some(Host(1)))] {
        expect(&[fault], |outcome| outcome.takeovers == 0 && outcome.longest_gap < Duration::from_secs(2));
    }
}

#[test]
fn a_healthy_primary_acknowledges_nothing_after_a_takeover() {
    let faults = [Fault::OnLeader(LeaderFault::FreezeAgent), Fault::FalseAlarm(None)];
    expect(&faults, |outcome| outcome.takeovers > 0 && outcome.longest_overlap > ISOLATED_LEASE);
}

#[test]
fn the_lease_decides_in_a_pause_or_with_the_setting_off() {
    for operation in [Operation::Pause, Operation::FastFailover(Switch::Off)] {
        expect(&[Fault::Operator(operation), Fault::IsolateLeader], |outcome| outcome.takeovers == 0);
    }
}

#[test]
fn the_fixed_seeds_violate_no_invariant() {
    let seeds: Vec<u64> =
        (1..).map(swarm::seed_for).filter(|seed| seed & swarm::FAST_FAILOVER != 0).take(300).collect();
    let failures = check_in_parallel(&seeds, |seed| {
        campaign::run(*seed, Mutation::none()).violation.map(|what| format!("seed {seed}: {what}"))
    });
    assert!(failures.is_empty(), "`tamada-sim replay SEED` prints the trace of\n{}", failures.join("\n"));
}
