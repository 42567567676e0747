//! Scenarios with leases, clocks and frozen processes.

use std::time::Duration;

use super::{LEADER, SECOND, Scenario};
use crate::fault::Fault;
use crate::net::{Endpoint, LinkFault, Rule, Traffic};

const TO_DCS: Rule = Rule {
    from: Some(Endpoint::Host(LEADER)),
    to: Some(Endpoint::Dcs),
    traffic: Some(Traffic::Dcs),
    fault: LinkFault::Cut,
};
const FROM_DCS: Rule = Rule {
    from: Some(Endpoint::Dcs),
    to: Some(Endpoint::Host(LEADER)),
    traffic: Some(Traffic::Dcs),
    fault: LinkFault::Cut,
};

pub const ALL: &[Scenario] = &[
    Scenario {
        number: 1,
        description: "the leader's agent is frozen for half a lease, one, two and ten, while clients write to its PostgreSQL",
        faults: |planner| planner.each([0.5, 1.0, 2.0, 10.0].map(|duration| (duration, Fault::FreezeAgent(LEADER)))),
    },
    Scenario {
        number: 2,
        description: "the leader's host is suspended and resumes after its lease has ended",
        faults: |planner| planner.each([0.9, 1.1, 3.0].map(|duration| (duration, Fault::Suspend(LEADER)))),
    },
    Scenario {
        number: 3,
        description: "the candidate is frozen between winning the lock and promoting",
        faults: |planner| {
            let mut faults = vec![planner.at(0.0, 6.0, Fault::PowerOff(LEADER))];
            faults
                .extend((0..20).map(|part| planner.at(0.9 + 0.02 * f64::from(part), 1.5, Fault::FreezeAgent(SECOND))));
            faults
        },
    },
    Scenario {
        number: 4,
        description: "the leader's wall clock is stepped by a second, 30 seconds and a day",
        faults: |planner| {
            let steps = [1_000_000, -30_000_000, 86_400_000_000, -86_400_000_000];
            planner.each(steps.map(|step| (0.1, Fault::StepWallClock(LEADER, step))))
        },
    },
    Scenario {
        number: 5,
        description: "renewals take longer than the lease, but still succeed",
        faults: |planner| {
            let slow = LinkFault::Slow(Duration::from_secs(60));
            planner.each([
                (3.0, Fault::Net(Rule { fault: slow, ..TO_DCS })),
                (3.0, Fault::Net(Rule { fault: slow, ..FROM_DCS })),
            ])
        },
    },
    Scenario {
        number: 6,
        description: "old renewals and compare-and-swaps arrive again after the leader has changed",
        faults: |planner| {
            let twice = Rule { from: None, to: Some(Endpoint::Dcs), traffic: None, fault: LinkFault::Duplicated(90) };
            vec![
                planner.at(0.0, 12.0, Fault::Net(twice)),
                planner.at(1.0, 3.0, Fault::PowerOff(LEADER)),
                planner.at(6.0, 3.0, Fault::PowerOff(SECOND)),
            ]
        },
    },
    Scenario {
        number: 7,
        description: "the leader's host is starved: everything on it takes fifty times as long, and its agent stutters",
        faults: |planner| {
            let mut faults = vec![planner.at(0.0, 6.0, Fault::SlowHost(LEADER, 50))];
            faults.extend((0..12).map(|part| planner.at(0.5 * f64::from(part), 0.3, Fault::FreezeAgent(LEADER))));
            faults
        },
    },
];
