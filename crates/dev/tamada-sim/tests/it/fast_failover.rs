//! With `fast_failover`, a silent leader is replaced long before its lease ends, and a false alarm loses no commit.

use std::time::Duration;

use tamada_core::ISOLATED_LEASE;
use tamada_sim::fault::{Cue, DeletedKey, Fault, LeaderFault, Operation, PlannedFault, Switch, Trigger};
use tamada_sim::mutant::{ModelMutant, Mutation};
use tamada_sim::net::{Endpoint, LinkFault, Rule, Traffic};
use tamada_sim::script::{Script, Synchronous, Tag, Timeouts};
use tamada_sim::trace::Trace;
use tamada_sim::world::{Outcome, World};
use tamada_sim::{Host, campaign, swarm};

use crate::check_in_parallel;

/// By then all members are up and the standbys are synchronous.
const BEGIN: Duration = Duration::from_secs(60);
const FAULT: Duration = Duration::from_secs(40);
const ALARM: Duration = Duration::from_secs(1);

/// Runs the faults at `ttl` 30 in several kinds of clusters, at different points of the HA cycle.
fn expect(faults: &[Fault], is_right: impl Fn(&Outcome) -> bool + Sync) {
    expect_with_alarm(ALARM, faults, is_right);
}

fn expect_with_alarm(alarm: Duration, faults: &[Fault], is_right: impl Fn(&Outcome) -> bool + Sync) {
    let both = |(members, strict, count)| {
        [(members, Synchronous::On { strict, count }), (members, Synchronous::Quorum { strict, count })]
    };
    let clusters = [(2, false, 1), (3, false, 1), (3, true, 1), (5, false, 2)].into_iter().flat_map(both);
    let runs: Vec<_> = (0..24).zip(clusters.cycle()).collect();
    let failures = check_in_parallel(&runs, |&(seed, (members, synchronous))| {
        let at = BEGIN + Duration::from_millis(430 * seed);
        let duration = |fault: &Fault| if matches!(fault, Fault::FalseAlarm(_)) { alarm } else { FAULT };
        let script = Script {
            members,
            synchronous,
            fast_failover: true,
            writes_every: Duration::from_millis(50),
            faults: faults.iter().map(|fault| PlannedFault::at_time(at, duration(fault), fault.clone())).collect(),
            faults_end: at + FAULT,
            ..Script::without_faults(seed, Timeouts::DEFAULT)
        };
        let outcome = World::new(script, Mutation::none(), Trace::Off).without_late_reloads().run();
        let passes = outcome.violation.is_none() && outcome.lost == 0 && is_right(&outcome);
        (!passes).then(|| format!("seed {seed}, {members} members, {synchronous:?}: {outcome:?}"))
    });
    assert!(failures.is_empty(), "{faults:?}\n{}", failures.join("\n"));
}

/// The modelled detection and promotion take up to 0.95 s of the gap.
#[test]
fn a_silent_leader_is_replaced_at_once() {
    for fault in [Fault::OnLeader(LeaderFault::PowerOff), Fault::OnLeader(LeaderFault::Suspend), Fault::IsolateLeader] {
        expect(&[fault], |outcome| outcome.takeovers == 1 && outcome.longest_gap < Duration::from_millis(1500));
    }
}

/// The leader restarts PostgreSQL, and so does not delete `/sync` while the mode is off.
#[test]
fn standbys_are_listed_anew_after_synchronous_mode_was_off() {
    let (a, second) = (Host(0), Duration::from_secs(1));
    let faults = vec![
        PlannedFault::at_time(BEGIN, 5 * second, Fault::SlowShutdown(a)),
        PlannedFault::at_time(BEGIN + second, Duration::ZERO, Fault::Operator(Operation::Restart(a))),
        PlannedFault::at_time(BEGIN + 2 * second, second, Fault::Operator(Operation::SetSynchronous(Synchronous::Off))),
    ];
    let script = Script {
        members: 2,
        synchronous: Synchronous::On { strict: true, count: 1 },
        fast_failover: true,
        faults,
        faults_end: BEGIN + FAULT,
        ..Script::without_faults(1, Timeouts::FAST)
    };
    let outcome = World::new(script, Mutation::none(), Trace::on()).without_late_reloads().run();
    assert_eq!(outcome.violation, None);
    let mut lines = outcome.trace.lines().iter();
    assert!(lines.any(|line| line.contains("Removing [b] from /sync: synchronous mode was off")));
    assert!(lines.any(|line| line.contains("Synchronous standby status assigned to [b]")));
}

/// The former leader has stopped, but the lease that the DCS gave it still runs when it finds the DCS empty.
#[test]
fn a_replaced_leader_does_not_reclaim_the_lock_of_a_wiped_dcs() {
    let during = |at, seconds, fault| {
        PlannedFault::at_time(BEGIN + Duration::from_secs(at), Duration::from_secs(seconds), fault)
    };
    let seeds: Vec<u64> = (0..24).collect();
    let failures = check_in_parallel(&seeds, |&seed| {
        let script = Script {
            members: 2,
            synchronous: Synchronous::On { strict: false, count: 1 },
            fast_failover: true,
            faults: vec![
                during(0, 9, Fault::OnLeader(LeaderFault::CutFromDcs)),
                during(0, 1, Fault::FalseAlarm(None)),
                during(2, 9, Fault::IsolateLeader),
                during(8, 0, Fault::WipeDcs),
            ],
            faults_end: BEGIN + FAULT,
            ..Script::without_faults(seed, Timeouts::DEFAULT)
        };
        let outcome = World::new(script, Mutation::none(), Trace::Off).run();
        (outcome.violation.is_some() || outcome.takeovers != 1).then(|| format!("seed {seed}: {outcome:?}"))
    });
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn an_isolated_primary_stops_within_its_short_lease() {
    // The leader notices the silence a second later than its standbys.
    let limit = ISOLATED_LEASE + Duration::from_secs(1);
    expect(&[Fault::IsolateLeader], |outcome| !outcome.longest_overlap.is_zero() && outcome.longest_overlap < limit);
}

/// The leader usually cancels the attempt, but it can lose that race.
#[test]
fn commits_resume_when_a_false_alarm_ends() {
    for fault in [Fault::FalseAlarm(None), Fault::FalseAlarm(Some(Host(1)))] {
        expect(&[fault], |outcome| outcome.longest_gap < ALARM + Duration::from_millis(500));
    }
}

#[test]
fn commits_continue_during_a_long_false_alarm() {
    expect_with_alarm(10 * ALARM, &[Fault::FalseAlarm(None)], |outcome| outcome.longest_gap < Duration::from_secs(2));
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

/// For each mutant, the number of members and faults under which commits depend on the step that it breaks.
fn mutants() -> Vec<(ModelMutant, usize, Vec<PlannedFault>)> {
    let [a, b, c] = [0, 1, 2].map(Host);
    let during = |from: f64, seconds: f64, fault| {
        PlannedFault::at_time(BEGIN + Duration::from_secs_f64(from), Duration::from_secs_f64(seconds), fault)
    };
    let from = |second, fault| during(second, 20.0, fault);
    let at_takeover = |seconds, fault| PlannedFault {
        trigger: Trigger::After(Cue::TakesOver, Duration::ZERO),
        ..during(0.0, seconds, fault)
    };
    let link = |host, traffic, fault| {
        Fault::Net(Rule { from: Some(Endpoint::Host(host)), to: None, traffic: Some(traffic), fault })
    };
    let slow_dcs = |host| from(0.0, link(host, Traffic::Dcs, LinkFault::Slow(Duration::from_secs(1))));
    let no_dcs = |second, host| from(second, link(host, Traffic::Dcs, LinkFault::Cut));
    let mode_off = || Fault::Operator(Operation::SetSynchronous(Synchronous::Off));
    let unnoticed_alarm = |at, more: &[PlannedFault]| {
        [&[from(0.0, Fault::FreezeAgent(a)), from(1.0, Fault::FalseAlarm(at))][..], more].concat()
    };
    // The end of any freeze lets the agent run again.
    let leader_resumes = || at_takeover(0.0, Fault::FreezeAgent(a));
    let winner_freezes = || at_takeover(10.0, Fault::FreezeAgent(b));
    let b_lags = || {
        from(
            0.0,
            Fault::Net(Rule {
                from: None,
                to: Some(Endpoint::Host(b)),
                traffic: Some(Traffic::Postgres),
                fault: LinkFault::Cut,
            }),
        )
    };
    vec![
        (
            ModelMutant::EnabledForAnyConfig,
            2,
            vec![slow_dcs(a), during(0.0, 2.0, mode_off()), no_dcs(0.2, a), from(3.0, Fault::FalseAlarm(Some(b)))],
        ),
        (ModelMutant::DetachKeepsUpstream, 2, unnoticed_alarm(None, &[winner_freezes()])),
        (ModelMutant::StreamingStandbyVotes, 3, unnoticed_alarm(Some(b), &[no_dcs(0.0, c)])),
        (ModelMutant::VoteWithoutPosition, 3, unnoticed_alarm(None, &[b_lags()])),
        (ModelMutant::TakeoverIgnoresSync, 2, unnoticed_alarm(None, &[slow_dcs(b), leader_resumes()])),
        (
            ModelMutant::TakeoverIgnoresConfig,
            2,
            unnoticed_alarm(None, &[slow_dcs(a), slow_dcs(b), at_takeover(5.0, mode_off()), leader_resumes()]),
        ),
        (
            ModelMutant::RevokedLeaderForgotten,
            3,
            unnoticed_alarm(None, &[winner_freezes(), at_takeover(0.0, Fault::DeleteKey(DeletedKey::Member(b)))]),
        ),
    ]
}

#[test]
fn each_mutant_of_the_protocol_loses_a_commit() {
    let failures = check_in_parallel(&mutants(), |(mutant, members, faults)| {
        let violation = |seed, mutation| {
            let script = Script {
                members: *members,
                synchronous: Synchronous::Quorum { strict: false, count: 1 },
                fast_failover: true,
                tags: vec![(Host(members - 1), Tag::ReplicateFrom(Host(0)))],
                writes_every: Duration::from_millis(100),
                faults: faults.clone(),
                faults_end: BEGIN + FAULT,
                ..Script::without_faults(seed, Timeouts::DEFAULT)
            };
            World::new(script, mutation, Trace::Off).run().violation
        };
        let loses =
            |seed: &u64| violation(*seed, Mutation::of(*mutant)).is_some_and(|it| it.invariant == "safe takeover");
        let Some(seed) = (0..100).find(loses) else { return Some(format!("{mutant:?} is not detected")) };
        violation(seed, Mutation::none()).map(|what| format!("seed {seed} fails without {mutant:?}: {what}"))
    });
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
