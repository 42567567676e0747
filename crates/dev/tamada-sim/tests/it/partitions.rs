//! Tries all 4096 combinations of cut links between three members and the DCS, each direction separately, with quorum
//! commit and `failsafe_mode: quorum`.

use std::time::Duration;

use tamada_model::FailsafeMode;
use tamada_sim::Host;
use tamada_sim::fault::{Fault, PlannedFault};
use tamada_sim::mutant::Mutation;
use tamada_sim::net::{Endpoint, LinkFault, Rule};
use tamada_sim::script::{Script, Synchronous, Timeouts};
use tamada_sim::trace::Trace;
use tamada_sim::world::{Outcome, World, silence_simulated_panics};

use crate::check_in_parallel;

const ENDPOINTS: [Endpoint; 4] =
    [Endpoint::Host(Host(0)), Endpoint::Host(Host(1)), Endpoint::Host(Host(2)), Endpoint::Dcs];
/// By then all members are up and both standbys are synchronous.
const BEGIN: Duration = Duration::from_secs(45);
const LEASES: f64 = 3.0;

type Link = (Endpoint, Endpoint);

fn links() -> Vec<Link> {
    let from = |from: Endpoint| ENDPOINTS.into_iter().filter(move |to| *to != from).map(move |to| (from, to));
    ENDPOINTS.into_iter().flat_map(from).collect()
}

/// `mask` has one bit for each link that is cut.
fn cut(mask: u32) -> Vec<Link> {
    links().into_iter().enumerate().filter(|(bit, _)| mask >> bit & 1 == 1).map(|(_, link)| link).collect()
}

fn run(cut: &[Link]) -> Outcome {
    let times = Timeouts::FAST;
    let duration = Duration::from_secs_f64(times.ttl * LEASES);
    let planned = |(from, to): &Link| {
        let rule = Rule { from: Some(*from), to: Some(*to), traffic: None, fault: LinkFault::Cut };
        PlannedFault::at_time(BEGIN, duration, Fault::Net(rule))
    };
    let script = Script {
        synchronous: Synchronous::Quorum { strict: false, count: 1 },
        failsafe: FailsafeMode::Quorum,
        faults: cut.iter().map(planned).collect(),
        faults_end: BEGIN + duration,
        ..Script::without_faults(4096, times)
    };
    World::new(script, Mutation::none(), Trace::Off).run()
}

/// An odd step cuts each link in half of the cases. `make mutants` checks that this test fails with
/// `mutants/votes-not-counted.patch`.
#[test]
fn every_seventh_partition_violates_no_invariant() {
    check_partitions(7);
}

#[test]
#[ignore = "make test-all"]
fn no_partition_violates_an_invariant() {
    check_partitions(1);
}

fn check_partitions(step: usize) {
    silence_simulated_panics();
    let masks: Vec<u32> = (0..1 << links().len()).step_by(step).collect();
    let failures =
        check_in_parallel(&masks, |mask| run(&cut(*mask)).violation.map(|what| format!("{:?}: {what}", cut(*mask))));
    assert!(failures.is_empty(), "{} of {}\n{}", failures.len(), masks.len(), failures.join("\n"));
}

/// The links of the third member do not matter.
#[test]
fn primary_that_reaches_one_voter_survives_a_dcs_outage() {
    let [leader, voter, _, dcs] = ENDPOINTS;
    let is_needed = |(from, to): &Link| [leader, voter].contains(from) && [leader, voter].contains(to);
    let is_dcs_link = |(from, to): &Link| [*from, *to].contains(&dcs);
    let promotions = run(&[]).promotions;
    let masks = (0..1 << links().len()).map(cut).filter(|cut| {
        !cut.iter().any(is_needed) && cut.iter().filter(|link| is_dcs_link(link)).count() == 2 * (ENDPOINTS.len() - 1)
    });
    let mut tried = 0;
    for cut in masks {
        assert_eq!(run(&cut).promotions, promotions, "{cut:?}");
        tried += 1;
    }
    assert_eq!(tried, 16);
}
