//! Decides what to do with one address, from what is desired and what its interface has. There is no I/O here.

use ipnet::IpNet;
use tamada_model::Mono;

use crate::address::VirtualIp;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Desired {
    /// This host has the address. The keeper removes it at `until`. It also gives the address a lifetime, rounded up to
    /// whole seconds, so that the kernel removes it if this process is killed or frozen.
    Own { until: Option<Mono> },
    /// This host does not have the address.
    Release,
    /// The address is neither added nor removed, and keeps its lifetime.
    Unknown,
}

impl Desired {
    /// What is desired at `now`: ownership that has run out is a release.
    pub fn at(self, now: Mono) -> Self {
        match self {
            Self::Own { until: Some(until) } if until <= now => Self::Release,
            Self::Own { .. } | Self::Release | Self::Unknown => self,
        }
    }
}

/// An interface as the kernel describes it.
#[derive(Clone, Debug, Default)]
pub struct Interface {
    pub index: u32,
    pub carrier: bool,
    /// `None` if the interface has no neighbours to notify, such as a tunnel.
    pub mac: Option<[u8; 6]>,
    pub addresses: Vec<Assigned>,
}

/// An address on an interface.
#[derive(Clone, Copy, Debug)]
pub struct Assigned {
    pub net: IpNet,
    pub expires: bool,
    /// Whether the kernel maintains a route to the subnet for this address.
    pub has_route: bool,
}

impl Interface {
    pub fn has(&self, vip: &VirtualIp) -> bool {
        self.addresses.iter().any(|assigned| assigned.net.addr() == vip.ip())
    }

    /// The addresses in the subnet of `net`. The kernel lists the primary IPv4 address of a subnet first.
    pub fn in_subnet(&self, net: IpNet) -> impl Iterator<Item = &Assigned> {
        self.addresses.iter().filter(move |assigned| assigned.net.trunc() == net.trunc())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Add { until: Option<Mono> },
    SetLifetime { until: Option<Mono> },
    Remove(IpNet),
}

/// The steps that make `interface` match `desired`. `applied` is the state for which the lifetime was last set.
pub fn steps(vip: &VirtualIp, desired: Desired, applied: Desired, interface: &Interface) -> Vec<Step> {
    let copies = interface.addresses.iter().filter(|assigned| assigned.net.addr() == vip.ip());
    match desired {
        Desired::Unknown => Vec::new(),
        Desired::Own { until } if interface.carrier => {
            let (right, wrong): (Vec<&Assigned>, _) = copies.partition(|assigned| assigned.net == vip.net());
            let last = match right.first() {
                None => Some(Step::Add { until }),
                Some(found) if found.expires != until.is_some() || applied != desired => {
                    Some(Step::SetLifetime { until })
                }
                Some(_) => None,
            };
            wrong.iter().map(|assigned| Step::Remove(assigned.net)).chain(last).collect()
        }
        // Without a carrier the address is of no use, and would be a duplicate if the link returned after a failover.
        Desired::Own { .. } | Desired::Release => copies.map(|assigned| Step::Remove(assigned.net)).collect(),
    }
}

/// The kernel's lifetime in seconds. It is rounded up, so that the kernel never takes the address from a live owner.
pub fn lifetime(until: Option<Mono>, now: Mono) -> u32 {
    const FOREVER: u32 = u32::MAX;
    until.map_or(FOREVER, |until| {
        let seconds = now.until(until).as_millis().div_ceil(1000);
        u32::try_from(seconds).unwrap_or(FOREVER).clamp(1, FOREVER - 1)
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const OWN: Desired = Desired::Own { until: None };

    fn at(millis: u64) -> Mono {
        Mono::new(Duration::from_millis(millis))
    }

    fn plan(desired: Desired, carrier: bool, addresses: &[&str]) -> Vec<Step> {
        let assigned = |net: &&str| Assigned { net: net.parse().unwrap(), expires: false, has_route: true };
        let interface =
            Interface { carrier, addresses: addresses.iter().map(assigned).collect(), ..Default::default() };
        steps(&VirtualIp::parse("1.2.3.4/24", "eth0").unwrap(), desired, OWN, &interface)
    }

    fn remove(net: &str) -> Step {
        Step::Remove(net.parse().unwrap())
    }

    #[test]
    fn only_the_difference_is_applied() {
        assert_eq!(plan(OWN, true, &["11.2.3.4/24"]), [Step::Add { until: None }]);
        assert_eq!(plan(OWN, true, &["1.2.3.4/24"]), []);
        assert_eq!(plan(OWN, true, &["1.2.3.4/16"]), [remove("1.2.3.4/16"), Step::Add { until: None }]);
        assert_eq!(plan(OWN, false, &["1.2.3.4/24"]), [remove("1.2.3.4/24")]);
        assert_eq!(plan(Desired::Release, true, &["1.2.3.1/24", "1.2.3.4/32"]), [remove("1.2.3.4/32")]);
        assert_eq!(plan(Desired::Unknown, false, &["1.2.3.4/16"]), []);
        let until = Some(at(5000));
        assert_eq!(plan(Desired::Own { until }, true, &["1.2.3.4/24"]), [Step::SetLifetime { until }]);
    }

    #[test]
    fn ownership_ends_at_the_deadline_and_the_lifetime_no_earlier() {
        let own = Desired::Own { until: Some(at(5000)) };
        assert_eq!((own.at(at(4999)), own.at(at(5000))), (own, Desired::Release));
        assert_eq!([3000, 3999, 4000, 6000].map(|now| lifetime(Some(at(5000)), at(now))), [2, 2, 1, 1]);
    }
}
