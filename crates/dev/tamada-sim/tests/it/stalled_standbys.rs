//! Commits wait at most `ttl` + 1 s for a synchronous standby that is connected but confirms nothing.

use std::time::Duration;

use tamada_sim::Host;
use tamada_sim::fault::{Fault, PlannedFault};
use tamada_sim::mutant::Mutation;
use tamada_sim::net::{Endpoint, LinkFault, Rule, Traffic};
use tamada_sim::script::{Script, Synchronous, Timeouts};
use tamada_sim::trace::Trace;
use tamada_sim::world::World;

use crate::{INIT, check_in_parallel};

/// By then all members are up and the standbys are synchronous.
const BEGIN: Duration = Duration::from_secs(45);

fn stalls(standby: Host) -> [Fault; 4] {
    let cut = |from, to| {
        let (from, to) = (Some(Endpoint::Host(from)), Some(Endpoint::Host(to)));
        Fault::Net(Rule { from, to, traffic: Some(Traffic::Postgres), fault: LinkFault::Cut })
    };
    [cut(Host(0), standby), cut(standby, Host(0)), Fault::FreezePostgres(standby), Fault::Suspend(standby)]
}

/// Each mode in which commits can go on without one of the standbys, with the number of members.
fn modes() -> Vec<(usize, Synchronous)> {
    let both = |(members, strict, count)| {
        [(members, Synchronous::On { strict, count }), (members, Synchronous::Quorum { strict, count })]
    };
    [(2, false, 1), (3, false, 1), (3, true, 1), (3, false, 2), (3, true, 2)].into_iter().flat_map(both).collect()
}

fn scripts() -> Vec<Script> {
    let mut scripts = Vec::new();
    for times in [INIT, Timeouts::DEFAULT] {
        let duration = Duration::from_secs_f64(times.ttl * 3.0);
        for (members, synchronous) in modes() {
            for fault in (1..members).map(Host).flat_map(stalls) {
                let seed = scripts.len() as u64;
                // The stalls begin at different points of the HA cycle.
                let at = BEGIN + Duration::from_secs_f64(times.loop_wait * (seed % 7) as f64 / 7.0);
                scripts.push(Script {
                    members,
                    synchronous,
                    writes_every: Duration::from_millis(100),
                    faults: vec![PlannedFault::at_time(at, duration, fault)],
                    faults_end: at + duration,
                    ..Script::without_faults(seed, times)
                });
            }
        }
    }
    scripts
}

#[test]
fn commits_go_on_without_a_stalled_standby() {
    let failures = check_in_parallel(&scripts(), |script| {
        let outcome = World::new(script.clone(), Mutation::none(), Trace::Off).without_late_reloads().run();
        let limit = Duration::from_secs_f64(script.settings.ttl + 1.0);
        let is_right = outcome.violation.is_none() && outcome.longest_gap <= limit && outcome.lost == 0;
        (!is_right).then(|| format!("{:?}, gap {:?}: {script:?}", outcome.violation, outcome.longest_gap))
    });
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
