//! Locks that vanish before their lease ends, often while their holder is cut off.

use std::time::Duration;

use super::Generator;
use crate::Rng;
use crate::fault::{DeletedKey, Fault, Operation, PlannedFault, Trigger};
use crate::script::Script;

/// Applies to a fifth of the seeds. A separate generator leaves the rest of the script unchanged.
pub fn faults(seed: u64, script: &Script) -> Vec<PlannedFault> {
    let mut generator =
        Generator { rng: Rng::new(seed ^ 0x7661_6e69_7368), members: script.members, ttl: script.settings.ttl };
    let count = if generator.rng.ratio(1, 5) { 1 + generator.rng.below(3) } else { 0 };
    (0..count).flat_map(|_| one_loss(&mut generator, script)).collect()
}

fn one_loss(generator: &mut Generator, script: &Script) -> Vec<PlannedFault> {
    let (at, host) = (generator.rng.between(Duration::from_secs(20), script.faults_end), generator.host());
    let fault = match may_lose_data(script) && generator.rng.ratio(1, 2) {
        true => generator.one_of([Fault::WipeDcs, Fault::RestoreDcs]),
        false => generator.one_of([Fault::EndLockSession, Fault::DeleteKey(DeletedKey::Leader)]),
    };
    // A restore happens at the end of its fault.
    let duration = if fault == Fault::RestoreDcs { generator.duration() } else { Duration::ZERO };
    if fault != Fault::RestoreDcs && generator.rng.ratio(1, 4) {
        return vec![PlannedFault { at, trigger: generator.trigger(host), duration, fault }];
    }
    let before = generator.rng.between(Duration::ZERO, Duration::from_secs_f64(generator.ttl / 2.0));
    let cut_off =
        PlannedFault::at_time((at + duration).saturating_sub(before), generator.duration(), Fault::IsolateLeader);
    let loss = PlannedFault { at, trigger: Trigger::AtTime, duration, fault };
    [loss].into_iter().chain(generator.rng.ratio(2, 3).then_some(cut_off)).collect()
}

/// A loss of data undoes changes of the configuration, which the simulated operator would not repeat.
fn may_lose_data(script: &Script) -> bool {
    let configures = |planned: &PlannedFault| {
        matches!(
            planned.fault,
            Fault::Operator(
                Operation::Pause
                    | Operation::SetTtl { .. }
                    | Operation::SetSynchronous(_)
                    | Operation::Failsafe(_)
                    | Operation::FastFailover(_)
            )
        )
    };
    !script.has_remote_site && !script.faults.iter().any(configures)
}
