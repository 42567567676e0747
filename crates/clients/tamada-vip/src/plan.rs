//! Decides what to do with one address, from what is desired and what its interface has. There is no I/O here.

use std::time::Duration;

use ipnet::IpNet;
use tamada_model::{Mono, VirtualIp};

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
    /// An IPv6 address that was added the way a virtual IP is, by this process or another.
    pub is_virtual: bool,
}

impl Interface {
    pub fn has(&self, vip: &VirtualIp) -> bool {
        self.addresses.iter().any(|assigned| assigned.net.addr() == vip.ip())
    }

    /// The addresses in the subnet of `net`. The kernel lists the primary IPv4 address of a subnet first.
    pub fn in_subnet(&self, net: IpNet) -> impl Iterator<Item = &Assigned> {
        self.addresses.iter().filter(move |assigned| assigned.net.trunc() == net.trunc())
    }

    /// Whether the address `net` needs a route of its own to its subnet. It gets none if the host has one without it,
    /// which need not be the kernel's: network managers add theirs by hand.
    ///
    /// With IPv4, a more specific route would make `net` the source of the host's connections. In the same subnet only
    /// the primary address has a route. With IPv6, the kernel gives the address's lifetime to the host's route, or
    /// deletes that route when the address stops being permanent.
    pub fn needs_route(&self, net: IpNet) -> bool {
        !self.overlapping(net).filter(|other| other.net != net).any(|other| match net {
            IpNet::V4(_) => other.net.prefix_len() < net.prefix_len(),
            IpNet::V6(_) if other.is_virtual => other.has_route && other.net.contains(&net),
            // DHCPv6 assigns a /128, and the route comes from a router advertisement.
            IpNet::V6(_) => other.net.contains(&net) || other.net.prefix_len() == 128,
        })
    }

    fn overlapping(&self, net: IpNet) -> impl Iterator<Item = &Assigned> {
        self.addresses.iter().filter(move |other| other.net.contains(&net) || net.contains(&other.net))
    }
}

/// Keeps an IPv4 address from being the source of the host's own connections.
///
/// The kernel takes the first address of a subnet, which is the virtual IP if it returned before the host's own after a
/// restart of the network. Removing it and adding it again puts it last. The other addresses may all be virtual too, so
/// it gives way to the same ones only once; otherwise two of them would take turns forever.
#[derive(Default)]
pub struct Precedence {
    gave_way_to: Vec<IpNet>,
    at: Mono,
}

impl Precedence {
    /// An address that has stayed behind for this long is not taking turns with another.
    const SETTLED: Duration = Duration::from_secs(10);

    /// Whether the address is to be removed and added again.
    pub fn must_give_way(&mut self, net: IpNet, interface: &Interface, now: Mono) -> bool {
        let own = interface.addresses.iter().find(|own| own.net == net);
        let Some(own) = own.filter(|_| net.addr().is_ipv4() && net.prefix_len() < 32) else {
            self.gave_way_to.clear();
            return false;
        };
        let mut others: Vec<_> = interface.overlapping(net).map(|other| other.net).collect();
        let is_ahead = others.len() > 1 && others[0] == net;
        others.sort();
        let is_misplaced = is_ahead || own.has_route != interface.needs_route(net);
        if others != self.gave_way_to || !is_misplaced && now.since(self.at) >= Self::SETTLED {
            self.gave_way_to.clear();
        }
        let gives_way = is_misplaced && self.gave_way_to.is_empty();
        if gives_way {
            (self.gave_way_to, self.at) = (others, now);
        }
        gives_way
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
    use super::*;

    const OWN: Desired = Desired::Own { until: None };

    fn at(millis: u64) -> Mono {
        Mono::new(Duration::from_millis(millis))
    }

    fn interface(addresses: &[&str]) -> Interface {
        let assigned =
            |net: &&str| Assigned { net: net.parse().unwrap(), expires: false, has_route: true, is_virtual: false };
        Interface { addresses: addresses.iter().map(assigned).collect(), ..Default::default() }
    }

    fn plan(desired: Desired, carrier: bool, addresses: &[&str]) -> Vec<Step> {
        let interface = Interface { carrier, ..interface(addresses) };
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
    fn an_address_gives_way_to_the_same_others_once() {
        let (vip, other, own) = ("1.2.3.4/24", "1.2.3.5/24", "1.2.3.1/24");
        let mut precedence = Precedence::default();
        for (seconds, addresses, expected) in [
            (0, &[vip, "9.9.9.9/24"][..], false),
            (0, &[vip, other], true),
            (0, &[other, vip], false),
            (0, &[vip, other], false),
            (60, &[vip, other], false),
            (60, &[vip, other, own], true),
            (70, &[other, own, vip], false),
            (70, &[vip, other, own], true),
        ] {
            let gives_way = precedence.must_give_way(vip.parse().unwrap(), &interface(addresses), at(seconds * 1000));
            assert_eq!(gives_way, expected, "{addresses:?} after {seconds} s");
        }
    }

    #[test]
    fn ownership_ends_at_the_deadline_and_the_lifetime_no_earlier() {
        let own = Desired::Own { until: Some(at(5000)) };
        assert_eq!((own.at(at(4999)), own.at(at(5000))), (own, Desired::Release));
        assert_eq!([3000, 3999, 4000, 6000].map(|now| lifetime(Some(at(5000)), at(now))), [2, 2, 1, 1]);
    }
}
