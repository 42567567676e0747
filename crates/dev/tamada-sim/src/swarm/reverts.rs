//! Hosts that are put back to a snapshot, with a switchover or a failover in between.

use std::time::Duration;

use super::Generator;
use crate::Rng;
use crate::fault::{DeletedKey, Fault, LeaderFault, Operation, PlannedFault, Snapshot};
use crate::script::Script;

/// Applies to seeds with [`super::REVERTS`]. A separate generator leaves the rest of the script unchanged.
pub fn add(seed: u64, script: &mut Script) {
    let mut generator =
        Generator { rng: Rng::new(seed ^ 0x7265_7665_7274), members: script.members, ttl: script.settings.ttl };
    // An older `/sync` could list the reverted member, and it may have had the only other copy of the data.
    script
        .faults
        .retain(|planned| !planned.fault.deletes(DeletedKey::Sync) && !matches!(planned.fault, Fault::LoseData(_)));
    let leases = |count: f64| Duration::from_secs_f64(script.settings.ttl * count);
    let mut faults = Vec::new();
    // Nothing shows yet which member will lead.
    for host in (0..script.members).map(crate::Host) {
        let rng = &mut generator.rng;
        let taken = rng.between(Duration::from_secs(20), script.faults_end / 2);
        let changed = taken + rng.between(Duration::ZERO, leases(1.0));
        let off = changed + rng.between(Duration::ZERO, leases(1.0));
        let reverted = off + rng.between(leases(1.0), leases(3.0));
        let kind = *rng.pick(&[Snapshot::OfDisk, Snapshot::WithMemory]);
        if rng.ratio(1, 3) {
            continue;
        }
        let change = generator
            .one_of([Fault::Operator(Operation::Switchover { to: None }), Fault::OnLeader(LeaderFault::PowerOff)]);
        faults.extend([
            PlannedFault::at_time(taken, reverted - taken, Fault::Revert(host, kind)),
            PlannedFault::at_time(changed, generator.duration(), change),
            PlannedFault::at_time(off, reverted - off + generator.short_delay(), Fault::PowerOff(host)),
        ]);
    }
    script.faults.extend(faults);
}
