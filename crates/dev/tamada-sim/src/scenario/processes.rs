//! Scenarios in which processes crash, hang and restart.

use super::{LEADER, SECOND, Scenario, THIRD};
use crate::fault::{Fault, Operation};

pub const ALL: &[Scenario] = &[
    Scenario {
        number: 8,
        description: "the leader's agent is killed and PostgreSQL lives on",
        faults: |planner| planner.each([0.2, 0.9, 1.1, 4.0].map(|duration| (duration, Fault::KillAgent(LEADER)))),
    },
    Scenario {
        number: 9,
        description: "PostgreSQL is killed, loses a backend, is frozen, hangs",
        faults: |planner| {
            planner.each([
                (0.1, Fault::KillPostgres(LEADER)),
                (0.1, Fault::CrashBackend(LEADER)),
                (2.0, Fault::FreezePostgres(LEADER)),
                (2.0, Fault::FreezePostgres(SECOND)),
                (2.0, Fault::HangPostgres(LEADER)),
                (2.0, Fault::HangPostgres(SECOND)),
                (2.0, Fault::StopCheckpointer(LEADER)),
                (2.0, Fault::StopCheckpointer(SECOND)),
            ])
        },
    },
    Scenario {
        number: 10,
        description: "PostgreSQL crashes again and again, and recovers slowly while the lock is lost",
        faults: |planner| {
            let mut faults = vec![
                planner.at(0.0, 8.0, Fault::SlowHost(LEADER, 50)),
                planner.at(0.0, 8.0, Fault::StartsFail(LEADER)),
            ];
            faults.extend((0..6).map(|part| planner.at(f64::from(part), 0.1, Fault::KillPostgres(LEADER))));
            faults.push(planner.at(3.0, 1.5, Fault::KillAgent(LEADER)));
            faults
        },
    },
    Scenario {
        number: 11,
        description: "an operator promotes a standby and stops servers with pg_ctl",
        faults: |planner| {
            planner.each([
                (0.1, Fault::Operator(Operation::PgCtlPromote(SECOND))),
                (0.1, Fault::Operator(Operation::PgCtlStop(LEADER))),
                (0.1, Fault::Operator(Operation::PgCtlStop(THIRD))),
            ])
        },
    },
    Scenario {
        number: 12,
        description: "agents are killed and stopped at many steps of a switchover and a failover",
        faults: |planner| {
            let mut faults = Vec::new();
            for round in 0..10 {
                let begin = f64::from(round) * 9.0;
                faults.push(planner.at(begin, 0.1, Fault::Operator(Operation::Switchover { to: None })));
                let host = [LEADER, SECOND, THIRD][round as usize % 3];
                faults.push(planner.at(begin + 0.02 * f64::from(round), 0.5, Fault::KillAgent(host)));
                faults.push(planner.at(begin + 5.0, 0.3, Fault::StopAgent(host)));
            }
            faults
        },
    },
    Scenario {
        number: 13,
        description: "restart, reinitialize and switchover are requested at the same time",
        faults: |planner| {
            let requests = [
                Operation::Restart(LEADER),
                Operation::Reinitialize(SECOND),
                Operation::Switchover { to: Some(THIRD) },
                Operation::Restart(THIRD),
            ];
            let at_once = |round: u32| {
                requests.clone().map(|request| planner.at(f64::from(round) * 8.0, 0.1, Fault::Operator(request)))
            };
            (0..4).flat_map(at_once).collect()
        },
    },
];
