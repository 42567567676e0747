//! Scenarios with DCS faults.

use std::time::Duration;

use super::{LEADER, SECOND, Scenario, THIRD};
use crate::fault::{DeletedKey, Fault, PlannedFault};

pub const ALL: &[Scenario] = &[
    Scenario {
        number: 20,
        description: "the DCS is down for less than one lease and for up to eight, and a replica dies meanwhile",
        faults: |planner| {
            let mut faults = planner.each([0.1, 0.5, 1.0, 2.0, 8.0].map(|duration| (duration, Fault::DcsDown)));
            let last = faults.last().map(|planned| planned.at).unwrap_or_default();
            let mut meanwhile = planner.at(0.0, 3.0, Fault::PowerOff(SECOND));
            meanwhile.at = last + Duration::from_secs(1);
            faults.push(meanwhile);
            faults
        },
    },
    Scenario {
        number: 21,
        description: "the DCS has repeated elections, and is slow or drops replies in between",
        faults: |planner| {
            let mut faults: Vec<_> = (0..10).map(|part| planner.at(f64::from(part), 0.1, Fault::DcsElection)).collect();
            faults.push(planner.at(2.0, 1.5, Fault::DcsDropsReplies));
            faults.push(planner.at(6.0, 2.0, Fault::DcsSlow(Duration::from_secs(2))));
            faults.push(planner.at(9.5, 2.0, Fault::PowerOff(LEADER)));
            faults
        },
    },
    Scenario {
        number: 22,
        description: "the DCS applies requests, but its replies are lost",
        faults: |planner| planner.each([0.3, 0.7, 1.2, 3.0].map(|duration| (duration, Fault::DcsDropsReplies))),
    },
    Scenario {
        number: 23,
        description: "keys are deleted one by one",
        faults: |planner| {
            let keys = [
                DeletedKey::Leader,
                DeletedKey::Initialize,
                DeletedKey::Config,
                DeletedKey::Status,
                DeletedKey::History,
                DeletedKey::Member(LEADER),
                DeletedKey::Member(THIRD),
            ];
            planner.each(keys.map(|key| (0.1, Fault::DeleteKey(key))))
        },
    },
    Scenario {
        number: 24,
        description: "the leader is cut off, and then its lock is deleted, its session ends, or the DCS loses data",
        faults: |planner| {
            let losses = [Fault::DeleteKey(DeletedKey::Leader), Fault::EndLockSession, Fault::WipeDcs];
            let mut faults = planner.each([(); 4].map(|()| (3.0, Fault::IsolateLeader)));
            let soon_after = |cut: &PlannedFault| cut.at + Duration::from_secs_f64(planner.ttl / 10.0);
            let times: Vec<_> = faults.iter().map(soon_after).collect();
            faults.extend(
                losses.into_iter().zip(&times).map(|(loss, at)| PlannedFault::at_time(*at, Duration::ZERO, loss)),
            );
            let age = Duration::from_secs_f64(planner.ttl * 1.5);
            faults.push(PlannedFault::at_time(times[3] - age, age, Fault::RestoreDcs));
            faults
        },
    },
];
