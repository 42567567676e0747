//! Scenarios with replication, data and disk faults.

use super::{LEADER, SECOND, Scenario, THIRD};
use crate::fault::{Fault, Operation};

pub const ALL: &[Scenario] = &[
    Scenario {
        number: 25,
        description: "the host of the leader is lost while one standby has replay lag and another is behind",
        faults: |planner| {
            vec![
                planner.at(0.0, 6.0, Fault::ReplayLag(SECOND)),
                planner.at(1.0, 0.5, Fault::Suspend(THIRD)),
                planner.at(1.4, 4.0, Fault::PowerOff(LEADER)),
            ]
        },
    },
    Scenario {
        number: 28,
        description: "a leads, b takes over, b is lost, a returns alone",
        faults: |planner| {
            vec![
                planner.at(0.0, 8.0, Fault::PowerOff(LEADER)),
                planner.at(0.0, 16.0, Fault::PowerOff(THIRD)),
                planner.at(6.0, 10.0, Fault::PowerOff(SECOND)),
            ]
        },
    },
    Scenario {
        number: 30,
        description: "a former primary returns, and its rewinds fail or are interrupted",
        faults: |planner| {
            vec![
                planner.at(0.0, 3.0, Fault::PowerOff(LEADER)),
                planner.at(2.0, 3.0, Fault::RewindsFail(LEADER)),
                planner.at(3.2, 1.0, Fault::KillAgent(LEADER)),
                planner.at(10.0, 3.0, Fault::PowerOff(SECOND)),
                planner.at(13.1, 1.0, Fault::KillPostgres(THIRD)),
                planner.at(13.2, 1.0, Fault::KillAgent(SECOND)),
            ]
        },
    },
    Scenario {
        number: 32,
        description: "the leader's shutdown is slow in a switchover",
        faults: |planner| {
            vec![
                planner.at(0.0, 4.0, Fault::SlowShutdown(LEADER)),
                planner.at(0.1, 0.1, Fault::Operator(Operation::Switchover { to: None })),
            ]
        },
    },
    Scenario {
        number: 47,
        description: "the leader is lost, and the first promotion of each candidate hangs",
        faults: |planner| {
            // Each hung promotion takes 30 s, whatever the `ttl`.
            let duration = 3.0 + 90.0 / planner.ttl;
            vec![
                planner.at(0.0, duration, Fault::PromotionHangs(SECOND)),
                planner.at(0.0, duration, Fault::PromotionHangs(THIRD)),
                planner.at(0.1, duration, Fault::PowerOff(LEADER)),
            ]
        },
    },
    Scenario {
        number: 33,
        description: "disks are full, hang, and are lost",
        faults: |planner| {
            planner.each([
                (3.0, Fault::FullDisk(LEADER)),
                (3.0, Fault::FullDisk(SECOND)),
                (3.0, Fault::HangPostgres(LEADER)),
                (0.1, Fault::LoseData(SECOND)),
                (0.1, Fault::LoseData(LEADER)),
            ])
        },
    },
];
