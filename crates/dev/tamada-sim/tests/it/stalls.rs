//! A leader whose disk or server makes no progress.

use std::time::Duration;

use tamada_sim::Host;
use tamada_sim::fault::{Fault, PlannedFault};
use tamada_sim::mutant::Mutation;
use tamada_sim::script::{Script, Synchronous, Timeouts};
use tamada_sim::trace::Trace;
use tamada_sim::world::{Outcome, World};

const LEADER: Host = Host(0);
const STALLS: [fn(Host) -> Fault; 3] = [Fault::HangPostgres, Fault::FreezePostgres, Fault::StopCheckpointer];

/// Each fault begins after 50 s. `primary_stall_timeout` is 5 s.
fn run(seed: u64, seconds: u64, faults: impl IntoIterator<Item = Fault>) -> Outcome {
    let planned = |fault| PlannedFault::at_time(Duration::from_secs(50), Duration::from_secs(seconds), fault);
    let script = Script {
        synchronous: Synchronous::Quorum { strict: true, count: 1 },
        faults: faults.into_iter().map(planned).collect(),
        faults_end: Duration::from_secs(130),
        ..Script::without_faults(seed, Timeouts::FAST)
    };
    let outcome = World::new(script.clone(), Mutation::none(), Trace::Off).run();
    assert!(outcome.violation.is_none(), "{:?} in {script:?}", outcome.violation);
    outcome
}

#[test]
fn a_stalled_leader_hands_over_and_rejoins_without_loss() {
    for seed in 0..3 {
        let undisturbed = run(seed, 0, []);
        for stall in STALLS {
            let outcome = run(seed, 75, [stall(LEADER)]);
            let promotions = outcome.promotions - undisturbed.promotions;
            assert_eq!((promotions, outcome.lost, outcome.operator_actions), (1, 0, 0), "{:?}", stall(LEADER));
            assert!(outcome.acknowledged > undisturbed.acknowledged * 3 / 4, "writes resume during the stall");
        }
    }
}

#[test]
fn a_short_stall_or_one_without_a_successor_causes_no_failover() {
    let undisturbed = run(0, 0, []).promotions;
    for stall in STALLS {
        assert_eq!(run(0, 4, [stall(LEADER)]).promotions, undisturbed, "{:?}", stall(LEADER));
    }
    let with_stalled_replicas = (0..3).map(|host| Fault::StopCheckpointer(Host(host)));
    assert_eq!(run(0, 30, with_stalled_replicas).promotions, undisturbed);
}
