//! The network model. Each direction of each link can delay, duplicate or drop messages.

use std::time::Duration;

use crate::{Host, Rng};

/// The sender or receiver of a message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Endpoint {
    Host(Host),
    Dcs,
    Clients,
}

/// The kind of traffic. A firewall may block one kind and pass another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Traffic {
    Rest,
    Postgres,
    Dcs,
}

/// A fault on one direction of a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkFault {
    Cut,
    /// Each message is delayed by a random time up to this, which also reorders messages.
    Slow(Duration),
    /// This percentage of messages is dropped.
    Lossy(u64),
    /// This percentage of messages arrives a second time, up to a minute later.
    Duplicated(u64),
}

/// A fault and the messages that it applies to. `None` matches anything.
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

/// What happens to one message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Delivery {
    Lost,
    After(Duration),
    Duplicated(Duration, Duration),
}

#[derive(Clone, Debug)]
pub struct Network {
    rng: Rng,
    /// Each rule with the index of the fault that added it.
    rules: Vec<(usize, Rule)>,
}

/// The range of latencies without faults.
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

    pub fn is_faultless(&self, from: Endpoint, to: Endpoint, traffic: Traffic) -> bool {
        !self.rules.iter().any(|(_, rule)| rule.matches(from, to, traffic))
    }

    /// `None` if the request or the reply is lost.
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
