//! `fast_failover`: silent leaders and false alarms, with further faults at each step of the protocol.

use std::time::Duration;

use super::{Generator, random_sync_mode};
use crate::Rng;
use crate::fault::{Cue, Fault, LeaderFault, Operation, PlannedFault, Switch, Trigger};
use crate::net::{Endpoint, LinkFault, Rule, Traffic};
use crate::script::{Script, Synchronous};

/// Applies to seeds with bit 48. A separate generator leaves the rest of the script unchanged.
pub fn add(seed: u64, script: &mut Script) {
    let mut generator =
        Generator { rng: Rng::new(seed ^ 0x6661_7374), members: script.members, ttl: script.settings.ttl };
    script.fast_failover = generator.rng.ratio(7, 8);
    for _ in 0..2 + generator.rng.below(5) {
        let at = generator.rng.between(Duration::from_secs(20), script.faults_end);
        if !script.fast_failover {
            let before = generator.rng.between(Duration::ZERO, Duration::from_secs(15));
            let enable = Fault::Operator(Operation::FastFailover(Switch::On));
            script.faults.push(PlannedFault::at_time(at - before, before + generator.duration(), enable));
        }
        script.faults.extend(suspicion(&mut generator, at));
        for _ in 0..generator.rng.below(4) {
            script.faults.push(complication(&mut generator, at));
        }
    }
}

/// A leader that reads the mark cancels the attempt, so most false alarms come with a fault that keeps it from reading.
fn suspicion(generator: &mut Generator, at: Duration) -> Vec<PlannedFault> {
    let host = generator.host();
    let faults = match generator.rng.below(8) {
        0 => vec![Fault::OnLeader(LeaderFault::PowerOff)],
        1 => vec![Fault::OnLeader(LeaderFault::Suspend)],
        2 => vec![Fault::IsolateLeader],
        3 => vec![generator.one_of([Fault::FalseAlarm(None), Fault::FalseAlarm(Some(host))])],
        _ => {
            let unaware =
                [LeaderFault::FreezeAgent, LeaderFault::KillAgent, LeaderFault::CutFromDcs, LeaderFault::SlowDcs];
            let alarm = Fault::FalseAlarm(generator.rng.ratio(1, 3).then_some(host));
            vec![Fault::OnLeader(*generator.rng.pick(&unaware)), alarm]
        }
    };
    faults.into_iter().map(|fault| PlannedFault::at_time(at, generator.duration(), fault)).collect()
}

fn complication(generator: &mut Generator, at: Duration) -> PlannedFault {
    let (host, duration) = (generator.host(), generator.duration());
    let link = |from, to, traffic, fault| Fault::Net(Rule { from, to, traffic: Some(traffic), fault });
    let endpoint = Some(Endpoint::Host(host));
    let fault = match generator.rng.below(8) {
        0 => {
            let before = generator.rng.between(Duration::ZERO, Duration::from_secs(3));
            let lag = link(None, endpoint, Traffic::Postgres, LinkFault::Cut);
            return PlannedFault::at_time(at - before, before + duration, lag);
        }
        1 | 2 => link(endpoint, None, Traffic::Dcs, LinkFault::Slow(Duration::from_secs(3))),
        3 | 4 => {
            let operations = [
                Operation::FastFailover(Switch::Off),
                Operation::SetSynchronous(Synchronous::Off),
                Operation::SetSynchronous(random_sync_mode(&mut generator.rng, generator.members, false)),
                Operation::Pause,
                Operation::Restart(host),
                Operation::Switchover { to: None },
            ];
            generator.one_of(operations.map(Fault::Operator))
        }
        _ => generator.triggered_fault(host),
    };
    let cue = *generator.rng.pick(&[Cue::Marks, Cue::Detaches, Cue::Detaches, Cue::TakesOver]);
    PlannedFault { at, trigger: Trigger::After(cue, generator.short_delay()), duration, fault }
}
