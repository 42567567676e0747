//! Faults between two sites, and operators' promotions and demotions of the cluster.

use std::time::Duration;

use crate::fault::{Fault, Operation, PlannedFault, RemoteSiteFault};
use crate::net::{Endpoint, LinkFault, Rule};
use crate::script::Script;
use crate::{Host, Rng};

/// Applies to seeds with bit 44, in addition to the faults inside the cluster.
pub fn faults(seed: u64, script: &Script) -> Vec<PlannedFault> {
    let mut rng = Rng::new(seed ^ 0x0073_6974_6573);
    let mut at = Duration::from_secs(20);
    let mut faults = Vec::new();
    while at < script.faults_end {
        at += rng.between(Duration::from_secs(5), Duration::from_secs(90));
        faults.extend(episode(&mut rng, at, script));
    }
    faults
}

fn episode(rng: &mut Rng, at: Duration, script: &Script) -> Vec<PlannedFault> {
    let duration = rng.between(Duration::from_secs(1), Duration::from_secs(60));
    let delay = rng.between(Duration::ZERO, duration + Duration::from_secs(5));
    let gap = Duration::from_millis(*rng.pick(&[0, 300, 5_000, 20_000]));
    let then = |at, fault| PlannedFault::at_time(at, duration, fault);
    let remote_fault = |at, what| then(at, Fault::RemoteSiteFault(what));
    let promote = |at| then(at, Fault::Operator(Operation::PromoteCluster));
    let demote = |at| then(at, Fault::Operator(Operation::DemoteCluster));
    match rng.below(8) {
        0 | 1 => vec![remote_fault(at, RemoteSiteFault::Failover { lacks: rng.below(4) as usize })],
        2 => vec![remote_fault(at, RemoteSiteFault::Crash)],
        3 => cut(rng, script).into_iter().map(|fault| then(at, fault)).collect(),
        // The remote site is lost and the cluster is promoted. One of the two is demoted later.
        4 | 5 => {
            let lost = match rng.ratio(1, 2) {
                true => vec![Fault::RemoteSiteFault(RemoteSiteFault::PowerOff)],
                false => cut(rng, script),
            };
            let back = match rng.ratio(1, 2) {
                true => demote(at + delay + gap),
                false => remote_fault(at + delay + gap, RemoteSiteFault::Demote),
            };
            let lost = lost.into_iter().map(|fault| then(at, fault));
            lost.chain([promote(at + delay / 2), back]).collect()
        }
        // A planned switchover between the sites, in the order that the manual gives.
        6 => vec![remote_fault(at, RemoteSiteFault::Demote), promote(at + gap)],
        _ => vec![demote(at), remote_fault(at + gap, RemoteSiteFault::Promote)],
    }
}

/// Cuts the remote site off from one member or all, in one direction or both.
fn cut(rng: &mut Rng, script: &Script) -> Vec<Fault> {
    let there = Some(Endpoint::Host(Host(script.members)));
    let here = Some(Endpoint::Host(Host(rng.below(script.members as u64) as usize))).filter(|_| rng.ratio(1, 3));
    let rule = |from, to| Fault::Net(Rule { from, to, traffic: None, fault: LinkFault::Cut });
    match rng.below(4) {
        0 => vec![rule(there, here)],
        1 => vec![rule(here, there)],
        _ => vec![rule(there, here), rule(here, there)],
    }
}
