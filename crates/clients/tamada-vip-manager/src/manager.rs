//! The managers, which bring an address to this host: `basic` on an interface, `hetzner` through Hetzner's API.

pub mod basic;
pub mod hetzner;

use std::time::Duration;

use tracing::{debug, error, info};

use crate::ownership::Decision;

/// How often an unchanged state is logged, at level DEBUG.
const HEARTBEAT: Duration = Duration::from_secs(10);

/// Logs the state of one address. Other tools search for these lines, so they are worded as in vip-manager.
struct StateLog {
    cidr: String,
    /// The interface, or what stands for it.
    place: String,
    /// Whether the address is up, and whether it must be.
    state: Option<(bool, bool)>,
}

impl StateLog {
    fn new(cidr: String, place: &str) -> Self {
        Self { cidr, place: place.to_owned(), state: None }
    }

    /// Logs only a change.
    fn update(&mut self, is_up: bool, decision: Decision) {
        let Some(must_be_up) = decision.must_be_up() else { return };
        if self.state.replace((is_up, must_be_up)) == self.state {
            return;
        }
        info!("{}", self.line(is_up, must_be_up));
        if let Some(reason) = decision.reason_in_outage().filter(|_| is_up != must_be_up) {
            info!("{}: {reason}", self.cidr);
        }
        match (is_up, must_be_up) {
            (false, true) => info!("Configuring address {} on {}", self.cidr, self.place),
            (true, false) => self.removing(),
            (false, false) | (true, true) => {}
        }
    }

    fn removing(&self) {
        info!("Removing address {} on {}", self.cidr, self.place);
    }

    fn failed(&self, reason: impl std::fmt::Display) {
        error!("Failed to configure virtual ip for this machine: {}: {reason}", self.cidr);
    }

    fn heartbeat(&self) {
        if let Some((is_up, must_be_up)) = self.state {
            debug!("{}", self.line(is_up, must_be_up));
        }
    }

    fn line(&self, is_up: bool, must_be_up: bool) -> String {
        let word = |is_up| if is_up { "up" } else { "down" };
        format!("IP address {} is {}, must be {}", self.cidr, word(is_up), word(must_be_up))
    }
}
