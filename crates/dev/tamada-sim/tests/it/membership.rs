//! Cloned hosts and removed members. The first leader is a, and a clone is d.

use std::time::Duration;

use tamada_sim::fault::{DeletedKey, Fault, Operation, PlannedFault};
use tamada_sim::mutant::Mutation;
use tamada_sim::net::{Endpoint, LinkFault, Rule};
use tamada_sim::script::{Script, Synchronous, Timeouts};
use tamada_sim::trace::Trace;
use tamada_sim::world::{Outcome, World};
use tamada_sim::{Host, campaign, swarm};

use crate::check_in_parallel;

const A: Host = Host(0);
const B: Host = Host(1);
const C: Host = Host(2);

/// Each fault has its start and its duration, in seconds.
fn run(synchronous: Synchronous, faults: &[(u64, u64, Fault)]) -> Outcome {
    run_at(Timeouts::FAST, synchronous, faults)
}

fn run_at(timeouts: Timeouts, synchronous: Synchronous, faults: &[(u64, u64, Fault)]) -> Outcome {
    let seconds = Duration::from_secs;
    let faults =
        faults.iter().map(|(at, lasts, fault)| PlannedFault::at_time(seconds(*at), seconds(*lasts), fault.clone()));
    let script = Script {
        synchronous,
        has_agent_ids: true,
        faults: faults.collect(),
        faults_end: seconds(110),
        ..Script::without_faults(1, timeouts)
    };
    let outcome = World::new(script, Mutation::none(), Trace::on()).without_late_reloads().run();
    assert_eq!(outcome.violation, None);
    outcome
}

/// The hosts whose lines in the trace have the text, in order and without repetitions.
fn hosts_with<'o>(outcome: &'o Outcome, text: &str) -> Vec<&'o str> {
    let lines = outcome.trace.lines().iter().filter(|line| line.contains(text));
    let mut hosts: Vec<_> = lines.filter_map(|line| line.split_whitespace().nth(1)).collect();
    hosts.dedup();
    hosts
}

#[test]
fn a_clone_is_refused_while_its_original_runs() {
    let outcome = run(Synchronous::Off, &[(60, 40, Fault::CloneHost(A))]);
    assert_eq!(hosts_with(&outcome, "its name belongs to"), ["d"]);
    assert!(!hosts_with(&outcome, "has its name").contains(&"d"));
    assert_eq!(outcome.promotions, 0);
}

#[test]
fn a_leader_that_wakes_after_its_lease_leaves_the_name_to_its_clone() {
    let faults = [(60, 45, Fault::CloneHost(A)), (70, 25, Fault::FreezeAgent(A))];
    let outcome = run(Synchronous::On { strict: true, count: 1 }, &faults);
    assert_eq!(hosts_with(&outcome, "has taken the name a"), ["a"]);
    assert_eq!(outcome.lost, 0);
}

/// b confirms commits after it was cloned, and is then lost together with the leader.
#[test]
fn a_refused_clone_does_not_take_over_as_a_synchronous_standby() {
    let faults = [
        (30, 80, Fault::PowerOff(C)),
        (60, 45, Fault::CloneHost(B)),
        (70, 30, Fault::PowerOff(A)),
        (70, 30, Fault::PowerOff(B)),
    ];
    let outcome = run(Synchronous::On { strict: true, count: 1 }, &faults);
    assert_eq!(hosts_with(&outcome, "has not caught up since it was cloned or restored").first(), Some(&"d"));
    assert_eq!(outcome.lost, 0);
}

/// The clone finds a lock without a member key, which outlasts twice the `ttl` that it reads.
#[test]
fn a_refused_clone_does_not_take_the_lock_of_a_leader_that_is_cut_off() {
    let cut = Rule { from: Some(Endpoint::Host(A)), to: None, traffic: None, fault: LinkFault::Cut };
    let faults = [
        (40, 65, Fault::CloneHost(A)),
        (60, 45, Fault::Net(cut)),
        (61, 0, Fault::DeleteKey(DeletedKey::Member(A))),
        (62, 40, Fault::Operator(Operation::SetTtl { ttl: 5, loop_wait: 1, retry_timeout: 2 })),
    ];
    let outcome = run_at(Timeouts::DEFAULT, Synchronous::On { strict: true, count: 1 }, &faults);
    assert_eq!((outcome.promotions, outcome.lost), (1, 0));
}

#[test]
fn each_member_can_be_removed_without_a_loss() {
    for synchronous in [Synchronous::On { strict: true, count: 1 }, Synchronous::Quorum { strict: true, count: 1 }] {
        for host in [A, B, C] {
            let outcome = run(synchronous, &[(60, 0, Fault::Operator(Operation::Remove(host)))]);
            assert_eq!(hosts_with(&outcome, "exits, because the member was removed"), [host.name()], "{synchronous:?}");
            assert_eq!((outcome.promotions, outcome.lost), (u64::from(host == A), 0), "{synchronous:?}, {host:?}");
        }
    }
}

#[test]
fn seeds_with_changes_of_membership_violate_no_invariant() {
    let seeds: Vec<u64> = (1..=200).map(|number| swarm::seed_for(number) | swarm::MEMBERSHIP).collect();
    let failures = check_in_parallel(&seeds, |seed| {
        campaign::run(*seed, Mutation::none()).violation.map(|what| format!("seed {seed}: {what}"))
    });
    assert!(failures.is_empty(), "`tamada-sim replay SEED` prints the trace of\n{}", failures.join("\n"));
}
