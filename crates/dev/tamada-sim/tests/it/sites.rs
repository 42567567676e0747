//! Four members in two sites. The first leader is `Host(0)`, which shares its site with `Host(2)`.

use std::time::Duration;

use tamada_model::CrossSite;
use tamada_sim::fault::{Fault, Operation, PlannedFault};
use tamada_sim::mutant::Mutation;
use tamada_sim::script::{Script, Sites, Synchronous, Timeouts};
use tamada_sim::swarm::two_sites::SiteFault;
use tamada_sim::trace::Trace;
use tamada_sim::world::{Outcome, World};
use tamada_sim::{Host, campaign, swarm};

use crate::check_in_parallel;

const FAULT: Duration = Duration::from_secs(40);
const QUORUM: Synchronous = Synchronous::Quorum { strict: false, count: 1 };

fn script(synchronous: Synchronous, cross_site: CrossSite, faults: Vec<Fault>) -> Script {
    let at = Duration::from_secs(60);
    Script {
        members: 4,
        synchronous,
        sites: Some(Sites { cross_site, ..Sites::default() }),
        faults: faults.into_iter().map(|fault| PlannedFault::at_time(at, FAULT, fault)).collect(),
        faults_end: at + FAULT,
        ..Script::without_faults(1, Timeouts::FAST)
    }
}

fn run(script: &Script) -> Outcome {
    let outcome = World::new(script.clone(), Mutation::none(), Trace::on()).without_late_reloads().run();
    assert!(outcome.violation.is_none() && outcome.lost == 0, "{script:?}: {:?}", outcome.violation);
    outcome
}

/// The members that have logged the text, in order.
fn logged_by<'o>(outcome: &'o Outcome, text: &str) -> Vec<&'o str> {
    let lines = outcome.trace.lines().iter().filter(|line| line.contains(text));
    lines.filter_map(|line| line.split_whitespace().nth(1)).collect()
}

#[test]
fn with_remote_standbys_writes_resume_after_each_fault_of_a_site() {
    for synchronous in [QUORUM, Synchronous::On { strict: false, count: 1 }] {
        for cross_site in [CrossSite::RemoteOnly, CrossSite::PreferRemote] {
            for faults in SiteFault::ALL.into_iter().flat_map(|fault| [0, 1].map(|host| fault.around(Host(host), 4))) {
                for fast_failover in [false, true] {
                    let script = Script { fast_failover, ..script(synchronous, cross_site, faults.clone()) };
                    let gap = run(&script).longest_gap;
                    assert!(gap < FAULT / 2, "{gap:?}: {script:?}");
                }
            }
        }
    }
}

#[test]
fn the_other_site_takes_no_writes_if_it_lacks_a_vote_or_strict_mode_needs_both() {
    let strict = Synchronous::Quorum { strict: true, count: 1 };
    for (synchronous, cross_site) in [(QUORUM, CrossSite::Any), (strict, CrossSite::RemoteOnly)] {
        let gap = run(&script(synchronous, cross_site, SiteFault::PowerOff.around(Host(0), 4))).longest_gap;
        assert!(gap >= FAULT, "{gap:?} with {cross_site:?}");
    }
}

#[test]
fn a_failover_stays_in_the_leaders_site() {
    for (seed, cross_site) in (0..12).zip(CrossSite::ALL.into_iter().cycle()) {
        let outcome = run(&Script { seed, ..script(QUORUM, cross_site, vec![Fault::PowerOff(Host(0))]) });
        assert_eq!(logged_by(&outcome, "promoted self to leader"), [Host(2).name()], "{seed}, {cross_site:?}");
    }
}

#[test]
fn a_switchover_reaches_a_candidate_in_either_site() {
    for cross_site in CrossSite::ALL.into_iter().filter(|mode| *mode != CrossSite::Any) {
        for strict in [false, true] {
            for synchronous in [Synchronous::Quorum { strict, count: 1 }, Synchronous::On { strict, count: 1 }] {
                for to in (1..4).map(Host) {
                    let request = Fault::Operator(Operation::Switchover { to: Some(to) });
                    let outcome = run(&script(synchronous, cross_site, vec![request]));
                    let leaders = logged_by(&outcome, "promoted self to leader");
                    assert_eq!(leaders, [to.name()], "{cross_site:?}, {synchronous:?}");
                }
            }
        }
    }
}

#[test]
fn a_preferred_leader_that_keeps_failing_gets_the_lock_back_once() {
    let failure = |round: u32| PlannedFault::at_time(FAULT * 3 * round, FAULT, Fault::PowerOff(Host(0)));
    for cross_site in CrossSite::ALL {
        for synchronous in
            [QUORUM, Synchronous::Quorum { strict: true, count: 1 }, Synchronous::On { strict: false, count: 1 }]
        {
            let outcome = run(&Script {
                sites: Some(Sites { cross_site, preferred_leader: Some(Host(0)), switchback_after: 10 }),
                faults: (1..=3).map(failure).collect(),
                faults_end: FAULT * 12,
                ..script(synchronous, cross_site, Vec::new())
            });
            let leaders = logged_by(&outcome, "promoted self to leader");
            assert!(leaders.len() == 3 && leaders[1] == Host(0).name(), "{cross_site:?}, {synchronous:?}: {leaders:?}");
        }
    }
}

#[test]
fn a_fifth_of_the_fresh_seeds_have_sites() {
    let with_sites = |first: u64| (first..first + 5000).filter(|n| swarm::seed_for(*n) & swarm::TWO_SITES != 0).count();
    assert_eq!([1, 1 << 39].map(with_sites), [0, 1000]);
}

#[test]
fn the_fixed_seeds_violate_no_invariant() {
    let seeds: Vec<u64> = (1900..2200).map(|number| swarm::seed_for(number) | swarm::TWO_SITES).collect();
    let failures = check_in_parallel(&seeds, |seed| {
        campaign::run(*seed, Mutation::none()).violation.map(|what| format!("seed {seed}: {what}"))
    });
    assert!(failures.is_empty(), "`tamada-sim replay SEED` prints the trace of\n{}", failures.join("\n"));
}
