//! Promotions that the member's present agent process did not request.

use std::time::Duration;

use tamada_sim::Host;
use tamada_sim::fault::{Fault, Operation, PlannedFault, Switch};
use tamada_sim::mutant::Mutation;
use tamada_sim::script::{Script, Synchronous, Timeouts};
use tamada_sim::trace::Trace;
use tamada_sim::world::{Outcome, World};

const A: Host = Host(0);
const B: Host = Host(1);
const C: Host = Host(2);

/// Each fault has its start and its duration, in seconds. a is the leader at first.
fn run(script: Script, faults: &[(f64, f64, Fault)]) -> Outcome {
    let seconds = Duration::from_secs_f64;
    let planned =
        |(at, lasts, fault): &(f64, f64, Fault)| PlannedFault::at_time(seconds(*at), seconds(*lasts), fault.clone());
    let script = Script { faults: faults.iter().map(planned).collect(), faults_end: seconds(130.0), ..script };
    let outcome = World::new(script.clone(), Mutation::none(), Trace::Off).run();
    assert!(outcome.violation.is_none(), "{:?} in {script:?}", outcome.violation);
    outcome
}

#[test]
fn a_promotion_keeps_its_lock_when_the_agent_restarts_in_a_pause() {
    for seed in 0..8 {
        let mut faults = vec![(60.0, 60.0, Fault::PowerOff(A)), (68.0, 3.0, Fault::Operator(Operation::Pause))];
        for host in [B, C] {
            faults.extend([(45.0, 70.0, Fault::ReplayLag(host)), (69.0, 0.02, Fault::KillAgent(host))]);
            // The new agent cannot tell at first whether its PostgreSQL is being promoted.
            faults.extend((seed % 2 == 1).then_some((68.9, 1.5, Fault::FreezePostgres(host))));
        }
        run(Script::without_faults(seed, Timeouts::FAST), &faults);
    }
}

fn with_quorum_commit(seed: u64, strict: bool) -> Script {
    Script { synchronous: Synchronous::Quorum { strict, count: 1 }, ..Script::without_faults(seed, Timeouts::FAST) }
}

#[test]
fn two_manually_promoted_standbys_elect_a_leader_without_the_former_one() {
    for seed in 0..8 {
        let faults = [
            (45.0, 80.0, Fault::Operator(Operation::Tag { host: A, nofailover: Switch::On })),
            (50.0, 75.0, Fault::PowerOff(A)),
            (50.1, 0.1, Fault::Operator(Operation::PgCtlPromote(B))),
            (50.2, 0.1, Fault::Operator(Operation::PgCtlPromote(C))),
        ];
        let outcome = run(with_quorum_commit(seed, true), &faults);
        assert!(outcome.acknowledged > 150, "writes resume while a is down: {}", outcome.acknowledged);
    }
}

/// b is promoted to timeline 2 and loses power before c has any of it, so c takes the same ID.
#[test]
fn a_member_with_a_timeline_id_collision_needs_no_operator_with_auto_reinitialize() {
    let faults = [(49.0, 17.0, Fault::PowerOff(C)), (50.0, 50.0, Fault::PowerOff(A)), (64.0, 36.0, Fault::PowerOff(B))];
    for seed in 0..4 {
        let actions = |auto_reinitialize| {
            let script = Script { auto_reinitialize, ..Script::without_faults(seed, Timeouts::FAST) };
            run(script, &faults).operator_actions
        };
        assert_eq!([false, true].map(actions), [1, 0], "seed {seed}");
    }
}
