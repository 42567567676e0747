//! Scenarios with a standby cluster.

use super::{LEADER, Scenario, THIRD};
use crate::fault::{Fault, Operation, RemoteSiteFault};

const PROMOTE: Fault = Fault::Operator(Operation::PromoteCluster);
const DEMOTE: Fault = Fault::Operator(Operation::DemoteCluster);

pub const ALL: &[Scenario] = &[
    Scenario {
        number: 29,
        description: "the leader of a standby cluster is lost, and its source changes its timeline",
        faults: |planner| {
            vec![
                planner.at(0.0, 3.0, Fault::PowerOff(LEADER)),
                planner.at(8.0, 0.1, Fault::RemoteSiteFault(RemoteSiteFault::Failover { lacks: 0 })),
                planner.at(16.0, 0.1, Fault::RemoteSiteFault(RemoteSiteFault::Failover { lacks: 2 })),
                planner.at(16.1, 2.0, Fault::FreezeAgent(THIRD)),
                planner.at(24.0, 2.0, Fault::RemoteSiteFault(RemoteSiteFault::PowerOff)),
            ]
        },
    },
    Scenario {
        number: 29,
        description: "a standby cluster is promoted while its source is down, and demoted when the source returns",
        faults: |planner| {
            vec![
                planner.at(0.0, 8.0, Fault::RemoteSiteFault(RemoteSiteFault::PowerOff)),
                planner.at(1.0, 0.1, PROMOTE),
                planner.at(9.0, 0.1, DEMOTE),
                planner.at(18.0, 0.1, Fault::RemoteSiteFault(RemoteSiteFault::Failover { lacks: 0 })),
            ]
        },
    },
    Scenario {
        number: 29,
        description: "a switchover between two sites, and back",
        faults: |planner| {
            vec![
                planner.at(0.0, 0.1, Fault::RemoteSiteFault(RemoteSiteFault::Demote)),
                planner.at(2.0, 0.1, PROMOTE),
                planner.at(12.0, 0.1, DEMOTE),
                planner.at(14.0, 0.1, Fault::RemoteSiteFault(RemoteSiteFault::Promote)),
            ]
        },
    },
];
