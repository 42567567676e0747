//! Scenarios with network faults.

use std::time::Duration;

use super::{LEADER, Planner, SECOND, Scenario, THIRD};
use crate::Host;
use crate::fault::{Fault, PlannedFault};
use crate::net::{Endpoint, LinkFault, Rule, Traffic};

fn cut(from: Endpoint, to: Endpoint, traffic: Option<Traffic>) -> Fault {
    Fault::Net(Rule { from: Some(from), to: Some(to), traffic, fault: LinkFault::Cut })
}

fn host(host: Host) -> Endpoint {
    Endpoint::Host(host)
}

fn everywhere(fault: LinkFault, traffic: Option<Traffic>) -> Fault {
    Fault::Net(Rule { from: None, to: None, traffic, fault })
}

/// Cuts each direction of each link in turn.
fn each_way(planner: Planner, pairs: &[(Endpoint, Endpoint)]) -> Vec<PlannedFault> {
    planner.each(pairs.iter().flat_map(|(a, b)| [(3.0, cut(*a, *b, None)), (3.0, cut(*b, *a, None))]))
}

pub const ALL: &[Scenario] = &[
    Scenario {
        number: 14,
        description: "the leader is cut off from the DCS, from the other members, from the clients, in each direction",
        faults: |planner| {
            let pairs = [
                (host(LEADER), Endpoint::Dcs),
                (host(LEADER), host(SECOND)),
                (host(LEADER), host(THIRD)),
                (host(LEADER), Endpoint::Clients),
            ];
            each_way(planner, &pairs)
        },
    },
    Scenario {
        number: 15,
        description: "partial partitions: each member reaches only some peers, or only a minority reaches the DCS",
        faults: |planner| {
            vec![
                planner.at(0.0, 4.0, cut(host(LEADER), host(SECOND), None)),
                planner.at(0.0, 4.0, cut(host(SECOND), host(THIRD), None)),
                planner.at(0.0, 4.0, cut(host(THIRD), host(LEADER), None)),
                planner.at(9.0, 4.0, cut(host(SECOND), Endpoint::Dcs, None)),
                planner.at(9.0, 4.0, cut(host(THIRD), Endpoint::Dcs, None)),
                planner.at(18.0, 4.0, cut(host(LEADER), Endpoint::Dcs, None)),
                planner.at(18.0, 4.0, cut(host(SECOND), Endpoint::Dcs, None)),
            ]
        },
    },
    Scenario {
        number: 16,
        description: "latency up to ten seconds, a fifth of all messages lost, reordered, for one kind of traffic or for all",
        faults: |planner| {
            planner.each([
                (4.0, everywhere(LinkFault::Slow(Duration::from_millis(100)), None)),
                (4.0, everywhere(LinkFault::Slow(Duration::from_secs(10)), Some(Traffic::Dcs))),
                (4.0, everywhere(LinkFault::Slow(Duration::from_secs(10)), Some(Traffic::Postgres))),
                (4.0, everywhere(LinkFault::Lossy(20), None)),
            ])
        },
    },
    Scenario {
        number: 17,
        description: "the leader is isolated completely, and returns later",
        faults: |planner| {
            let gone = |from, to| Fault::Net(Rule { from, to, traffic: None, fault: LinkFault::Cut });
            let mut faults = Vec::new();
            for round in [0.0, 10.0] {
                faults.push(planner.at(round, 4.0, gone(Some(host(LEADER)), None)));
                faults.push(planner.at(round, 4.0, gone(None, Some(host(LEADER)))));
            }
            faults
        },
    },
    Scenario {
        number: 18,
        description: "the REST API is reachable and PostgreSQL is not, and the other way round",
        faults: |planner| {
            let mut faults = Vec::new();
            for (begin, traffic) in [(0.0, Traffic::Postgres), (9.0, Traffic::Rest)] {
                faults.push(planner.at(begin, 5.0, cut(host(LEADER), host(SECOND), Some(traffic))));
                faults.push(planner.at(begin, 5.0, cut(host(SECOND), host(LEADER), Some(traffic))));
                faults.push(planner.at(begin + 2.0, 5.0, Fault::PowerOff(LEADER)));
            }
            faults
        },
    },
    Scenario {
        number: 19,
        description: "the leader and the standbys cannot reach each other, but all reach the DCS",
        faults: |planner| {
            let mut faults = Vec::new();
            for other in [SECOND, THIRD] {
                faults.push(planner.at(0.0, 6.0, cut(host(LEADER), host(other), None)));
                faults.push(planner.at(0.0, 6.0, cut(host(other), host(LEADER), None)));
            }
            faults
        },
    },
];
