//! One cluster in two sites: their settings, and faults that hit all members of a site at once.

use std::time::Duration;

use tamada_model::CrossSite;

use super::Generator;
use crate::fault::{Fault, PlannedFault};
use crate::net::{Endpoint, LinkFault, Rule};
use crate::script::{Script, Sites};
use crate::{Host, Rng};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SiteFault {
    PowerOff,
    CutFromOtherSite,
    CutFromDcs,
}

impl SiteFault {
    pub const ALL: [Self; 3] = [Self::PowerOff, Self::CutFromOtherSite, Self::CutFromDcs];

    /// The faults of all members in the site of `host`.
    pub fn around(self, host: Host, members: usize) -> Vec<Fault> {
        let (inside, outside): (Vec<_>, Vec<_>) =
            (0..members).map(Host).partition(|other| Sites::of(*other) == Sites::of(host));
        let unreachable = match self {
            Self::PowerOff => return inside.into_iter().map(Fault::PowerOff).collect(),
            Self::CutFromOtherSite => outside.into_iter().map(Endpoint::Host).collect(),
            Self::CutFromDcs => vec![Endpoint::Dcs],
        };
        let cut = |from, to| Fault::Net(Rule { from: Some(from), to: Some(to), traffic: None, fault: LinkFault::Cut });
        let both_ways = |near| unreachable.iter().flat_map(move |far| [cut(near, *far), cut(*far, near)]);
        inside.into_iter().map(Endpoint::Host).flat_map(both_ways).collect()
    }
}

/// A separate generator leaves the rest of the script unchanged.
pub(super) fn add(seed: u64, script: &mut Script) {
    let mut generator =
        Generator { rng: Rng::new(seed ^ 0x7477_6f73), members: script.members, ttl: script.settings.ttl };
    // Every leader needs an allowed standby, or strict mode would block commits for good.
    let cross_site = match *generator.rng.pick(&CrossSite::ALL) {
        CrossSite::LocalOnly | CrossSite::RemoteOnly if !script.tags.is_empty() => CrossSite::PreferRemote,
        CrossSite::LocalOnly if script.members < 4 => CrossSite::RemoteOnly,
        other => other,
    };
    let preferred_leader = generator.rng.ratio(1, 2).then(|| generator.host());
    script.sites = Some(Sites { cross_site, preferred_leader, switchback_after: *generator.rng.pick(&[0, 5, 40]) });
    for _ in 0..=generator.rng.below(3) {
        let (at, duration) = (generator.rng.between(Duration::from_secs(20), script.faults_end), generator.duration());
        let fault = *generator.rng.pick(&SiteFault::ALL);
        let faults = fault.around(generator.host(), script.members);
        script.faults.extend(faults.into_iter().map(|fault| PlannedFault::at_time(at, duration, fault)));
    }
}
