//! Less common features: member tags, `maximum_lag_on_syncnode`, switching synchronous and failsafe mode, and deleting
//! `/sync` and `/failsafe`.

use std::time::Duration;

use tamada_model::FailsafeMode;

use super::{Generator, random_sync_mode};
use crate::fault::{DeletedKey, Fault, Operation, PlannedFault, Trigger};
use crate::script::{Script, Synchronous, Tag};
use crate::{Host, Rng};

/// Applies to seeds with bit 45. A separate generator leaves the rest of the script unchanged.
pub fn add(seed: u64, script: &mut Script) {
    let mut rng = Rng::new(seed ^ 0x7261_7265);
    let hosts = (0..script.members).map(Host);
    script.tags = hosts.filter_map(|host| Some((host, tag(&mut rng, host)?))).collect();
    script.maximum_lag_on_syncnode = *rng.pick(&[-1, 1, 300, 1 << 20]);
    let mut generator = Generator { rng, members: script.members, ttl: script.settings.ttl };
    if generator.rng.ratio(2, 3) {
        let faults = (0..=generator.rng.below(5)).map(|_| mode_change(&mut generator, script)).collect::<Vec<_>>();
        script.faults.extend(faults);
    }
    // In strict mode, commits would wait for ever if all standbys were `nosync`.
    let is_strict = may_be_strict(script.synchronous, &script.faults);
    // A `nostream` member has no logical slots, and no access to the remote site's archive.
    let needs_streams = is_strict || script.has_consumer || script.has_remote_site;
    script.tags.retain(|(_, tag)| match tag {
        Tag::Nosync => !is_strict,
        Tag::Nostream => !needs_streams,
        Tag::SyncPriority(_) | Tag::ReplicateFrom(_) => true,
    });
}

fn may_be_strict(synchronous: Synchronous, faults: &[PlannedFault]) -> bool {
    let is_strict = |synchronous| match synchronous {
        Synchronous::Off => false,
        Synchronous::On { strict, .. } | Synchronous::Quorum { strict, .. } => strict,
    };
    let waits = |planned: &PlannedFault| matches!(planned.fault, Fault::Operator(Operation::SetSynchronous(other)) if is_strict(other));
    is_strict(synchronous) || faults.iter().any(waits)
}

/// `replicatefrom` always names an earlier member, so that there are no cycles.
fn tag(rng: &mut Rng, host: Host) -> Option<Tag> {
    match rng.below(8) {
        0 => Some(Tag::Nosync),
        7 => Some(Tag::Nostream),
        1 => Some(Tag::SyncPriority(*rng.pick(&[1, 2, 7]))),
        2 | 3 if host.0 > 0 => Some(Tag::ReplicateFrom(Host(rng.below(host.0 as u64) as usize))),
        _ => None,
    }
}

fn mode_change(generator: &mut Generator, script: &Script) -> PlannedFault {
    let (at, duration, host) =
        (generator.rng.between(Duration::from_secs(20), script.faults_end), generator.duration(), generator.host());
    let by_quorum = script.failsafe == FailsafeMode::Quorum;
    let fault = match generator.rng.below(6) {
        0 | 1 if script.synchronous == Synchronous::Off => {
            Fault::Operator(Operation::SetSynchronous(random_sync_mode(&mut generator.rng, script.members, by_quorum)))
        }
        0 | 1 => Fault::Operator(Operation::SetSynchronous(Synchronous::Off)),
        2 | 3 => {
            let modes = [FailsafeMode::Off, FailsafeMode::All, FailsafeMode::Quorum];
            Fault::Operator(Operation::Failsafe(*generator.rng.pick(&modes)))
        }
        4 => Fault::DeleteKey(DeletedKey::Sync),
        _ => Fault::DeleteKey(DeletedKey::Failsafe),
    };
    let when = if generator.rng.ratio(1, 2) { Trigger::AtTime } else { generator.trigger(host) };
    PlannedFault { at, trigger: when, duration, fault }
}
