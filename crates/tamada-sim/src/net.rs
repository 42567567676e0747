//! What lies between the places of the world: messages arrive, late, twice or never, each direction by itself.

use std::time::Duration;

use crate::{Host, Rng};

/// Where a message comes from or goes to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Endpoint {
    Host(Host),
    Dcs,
    Clients,
}

/// What kind of traffic: a firewall may know the difference.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Traffic {
    Rest,
    Postgres,
    Dcs,
}

/// What is wrong with a direction, for as long as it is wrong.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkFault {
    Cut,
    /// Each message takes this much longer, at the most; so they overtake each other.
    Slow(Duration),
    /// So many of a hundred are lost.
    Lossy(u64),
    /// So many of a hundred arrive a second time, up to a minute later.
    Duplicated(u64),
}

/// `None`: any.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rule {
    pub from: Option<Endpoint>,
    pub to: Option<Endpoint>,
    pub traffic: Option<Traffic>,
    pub fault: LinkFault,
}

impl Rule {
    fn matches(&self, from: Endpoint, to: Endpoint, traffic: Traffic) -> bool {
        self.from.is_none_or(|endpoint| endpoint == from)
            && self.to.is_none_or(|endpoint| endpoint == to)
            && self.traffic.is_none_or(|wanted| wanted == traffic)
    }
}

/// What becomes of one message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Delivery {
    Lost,
    After(Duration),
    Duplicated(Duration, Duration),
}

#[derive(Clone, Debug)]
pub struct Network {
    rng: Rng,
    /// By the number of the fault that made them.
    rules: Vec<(usize, Rule)>,
}

/// A healthy message takes so long.
const NORMAL_LATENCY: (Duration, Duration) = (Duration::from_micros(100), Duration::from_micros(1500));
const MAX_DUPLICATE_DELAY: Duration = Duration::from_secs(60);

impl Network {
    pub fn new(rng: Rng) -> Self {
        Self { rng, rules: Vec::new() }
    }

    pub fn add_rule(&mut self, fault: usize, rule: Rule) {
        self.rules.push((fault, rule));
    }

    pub fn remove_rules(&mut self, fault: usize) {
        self.rules.retain(|(by, _)| *by != fault);
    }

    pub fn send(&mut self, from: Endpoint, to: Endpoint, traffic: Traffic) -> Delivery {
        let mut delay = self.rng.between(NORMAL_LATENCY.0, NORMAL_LATENCY.1);
        if from == to || self.rules.is_empty() {
            return Delivery::After(delay);
        }
        let mut twice = false;
        for (_, rule) in &self.rules {
            if !rule.matches(from, to, traffic) {
                continue;
            }
            match rule.fault {
                LinkFault::Cut => return Delivery::Lost,
                LinkFault::Slow(most) => delay += self.rng.between(Duration::ZERO, most),
                LinkFault::Lossy(percent) if self.rng.ratio(percent, 100) => return Delivery::Lost,
                LinkFault::Duplicated(percent) if self.rng.ratio(percent, 100) => twice = true,
                LinkFault::Lossy(_) | LinkFault::Duplicated(_) => {}
            }
        }
        match twice {
            true => Delivery::Duplicated(delay, delay + self.rng.between(Duration::ZERO, MAX_DUPLICATE_DELAY)),
            false => Delivery::After(delay),
        }
    }

    /// There and back; `None` if either way is lost.
    pub fn round_trip(&mut self, from: Endpoint, to: Endpoint, traffic: Traffic) -> Option<Duration> {
        let there = self.one_way(from, to, traffic)?;
        Some(there + self.one_way(to, from, traffic)?)
    }

    pub fn one_way(&mut self, from: Endpoint, to: Endpoint, traffic: Traffic) -> Option<Duration> {
        match self.send(from, to, traffic) {
            Delivery::Lost => None,
            Delivery::After(delay) | Delivery::Duplicated(delay, _) => Some(delay),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Endpoint = Endpoint::Host(Host(0));
    const B: Endpoint = Endpoint::Host(Host(1));

    #[test]
    fn cut_affects_one_direction_only() {
        let mut net = Network::new(Rng::new(1));
        net.add_rule(7, Rule { from: Some(A), to: Some(B), traffic: Some(Traffic::Rest), fault: LinkFault::Cut });
        assert_eq!(net.send(A, B, Traffic::Rest), Delivery::Lost);
        assert!(net.one_way(B, A, Traffic::Rest).is_some());
        assert!(net.one_way(A, B, Traffic::Postgres).is_some());
        assert_eq!(net.round_trip(B, A, Traffic::Rest), None);
        net.remove_rules(7);
        assert!(net.round_trip(A, B, Traffic::Rest).is_some());
    }

    #[test]
    fn lossy_link_drops_and_duplicates_some_messages() {
        let mut net = Network::new(Rng::new(1));
        let every = |fault| Rule { from: None, to: None, traffic: None, fault };
        net.add_rule(1, every(LinkFault::Lossy(30)));
        net.add_rule(2, every(LinkFault::Duplicated(30)));
        let deliveries: Vec<_> = (0..200).map(|_| net.send(A, Endpoint::Dcs, Traffic::Dcs)).collect();
        assert!(deliveries.contains(&Delivery::Lost));
        assert!(
            deliveries
                .iter()
                .any(|delivery| matches!(delivery, Delivery::Duplicated(first, second) if first <= second))
        );
        assert!(deliveries.iter().any(|delivery| matches!(delivery, Delivery::After(_))));
    }
}
