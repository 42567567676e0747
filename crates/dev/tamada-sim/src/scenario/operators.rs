//! Scenarios with operator actions, repeated crashes and blackouts.

use super::{LEADER, SECOND, Scenario, THIRD};
use crate::fault::{Fault, Operation, Switch};

pub const ALL: &[Scenario] = &[
    Scenario {
        number: 35,
        description: "switchovers during which the candidate fails, the DCS is down or the leader's agent is frozen",
        faults: |planner| {
            let request = Fault::Operator(Operation::Switchover { to: Some(SECOND) });
            let anybody = Fault::Operator(Operation::Switchover { to: None });
            let mut faults = Vec::new();
            let rounds = [
                Fault::KillPostgres(SECOND),
                Fault::PowerOff(SECOND),
                Fault::FreezePostgres(SECOND),
                Fault::DcsDown,
                Fault::FreezeAgent(LEADER),
                Fault::KillAgent(SECOND),
            ];
            for (round, fault) in rounds.into_iter().enumerate() {
                let begin = round as f64 * 12.0;
                faults.push(planner.at(begin, 0.1, request.clone()));
                faults.push(planner.at(begin + 0.01, 1.5, fault));
                faults.push(planner.at(begin + 7.0, 0.1, anybody.clone()));
            }
            faults
        },
    },
    Scenario {
        number: 36,
        description: "crashes, a manual promotion and agent restarts in pause, each followed by a resume",
        faults: |planner| {
            let pause = || Fault::Operator(Operation::Pause);
            vec![
                planner.at(0.0, 3.0, pause()),
                planner.at(0.5, 0.1, Fault::KillPostgres(LEADER)),
                planner.at(1.0, 0.5, Fault::KillAgent(LEADER)),
                planner.at(12.0, 3.0, pause()),
                planner.at(12.5, 0.5, Fault::KillAgent(SECOND)),
                planner.at(13.0, 0.1, Fault::Operator(Operation::PgCtlPromote(THIRD))),
                planner.at(24.0, 4.0, pause()),
                planner.at(24.5, 2.0, Fault::PowerOff(LEADER)),
            ]
        },
    },
    Scenario {
        number: 37,
        description: "ttl and tags change while the lock is held",
        faults: |planner| {
            vec![
                planner.at(0.0, 3.0, Fault::Operator(Operation::SetTtl { ttl: 60, loop_wait: 10, retry_timeout: 10 })),
                planner.at(1.0, 1.0, Fault::FreezeAgent(LEADER)),
                planner.at(8.0, 3.0, Fault::Operator(Operation::SetTtl { ttl: 5, loop_wait: 1, retry_timeout: 1 })),
                planner.at(8.5, 2.0, Fault::PowerOff(LEADER)),
                planner.at(16.0, 2.0, Fault::Operator(Operation::Tag { host: SECOND, nofailover: Switch::On })),
                planner.at(16.1, 2.0, Fault::PowerOff(THIRD)),
            ]
        },
    },
    Scenario {
        number: 40,
        description: "PostgreSQL crashes repeatedly on each member in turn",
        faults: |planner| {
            let hosts = [LEADER, SECOND, THIRD];
            (0..24)
                .map(|part| planner.at(f64::from(part) * 0.7, 0.1, Fault::KillPostgres(hosts[part as usize % 3])))
                .collect()
        },
    },
    Scenario {
        number: 41,
        description: "all hosts lose power and return in any order, before or after the DCS",
        faults: |planner| {
            let mut faults = planner.each([0.2, 2.0, 6.0].map(|duration| (duration, Fault::Blackout)));
            let again = faults[1].at;
            let mut late = planner.at(0.0, 6.0, Fault::DcsDown);
            late.at = again;
            faults.push(late);
            faults
        },
    },
];
