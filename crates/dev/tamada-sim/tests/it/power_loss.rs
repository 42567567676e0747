//! After a power loss, a standby accepts connections before it has replayed its own WAL, and reports too little.

use std::time::Duration;

use tamada_sim::Host;
use tamada_sim::fault::{Fault, PlannedFault};
use tamada_sim::mutant::Mutation;
use tamada_sim::net::{Endpoint, LinkFault, Rule, Traffic};
use tamada_sim::script::{Script, Synchronous};
use tamada_sim::trace::Trace;
use tamada_sim::world::World;

use crate::{INIT, check_in_parallel};

/// By then all members are up and in the quorum.
const BEGIN: Duration = Duration::from_secs(45);
const OUTAGE: Duration = Duration::from_secs(60);

/// The standby that stays up lacks the last commits, and waits for the other's vote.
#[test]
fn the_only_standby_with_the_last_commits_does_not_vote_while_it_replays() {
    let (leader, behind, ahead) = (Host(0), Host(1), Host(2));
    let (from, to) = (Some(Endpoint::Host(leader)), Some(Endpoint::Host(behind)));
    let cut = Fault::Net(Rule { from, to, traffic: Some(Traffic::Postgres), fault: LinkFault::Cut });
    let power_loss = BEGIN + Duration::from_millis(500);
    let seeds: Vec<u64> = (0..24).collect();
    let failures = check_in_parallel(&seeds, |&seed| {
        let script = Script {
            synchronous: Synchronous::Quorum { strict: false, count: 1 },
            writes_every: Duration::from_millis(100),
            faults: vec![
                PlannedFault::at_time(BEGIN, OUTAGE, cut.clone()),
                PlannedFault::at_time(power_loss, OUTAGE, Fault::PowerOff(leader)),
                PlannedFault::at_time(power_loss, OUTAGE / 6, Fault::PowerOff(ahead)),
            ],
            faults_end: power_loss + OUTAGE,
            ..Script::without_faults(seed, INIT)
        };
        let outcome = World::new(script, Mutation::none(), Trace::Off).run();
        (outcome.violation.is_some() || outcome.lost > 0).then(|| format!("seed {seed}: {outcome:?}"))
    });
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
