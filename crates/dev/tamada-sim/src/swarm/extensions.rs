//! The embedded store, whose voters extend the leader's lease while their disks stall.

use std::time::Duration;

use super::Generator;
use crate::Rng;
use crate::fault::{Fault, PlannedFault};
use crate::script::{Script, TtlLimit};

pub fn add(seed: u64, script: &mut Script) {
    let mut generator =
        Generator { rng: Rng::new(seed ^ 0x6578_7465_6e64), members: script.members, ttl: script.settings.ttl };
    (script.has_extensions, script.ttl_limit) = (true, TtlLimit::None);
    for _ in 0..generator.rng.below(4) {
        let at = generator.rng.between(Duration::from_secs(20), script.faults_end);
        script.faults.push(PlannedFault::at_time(at, generator.duration(), Fault::DcsDisksStall));
    }
}
