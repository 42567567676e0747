//! Logs refused connections, with a rate limit so that an attacker cannot fill the disk.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::time::Duration;

use tamada_os::locked;

use crate::clock;

/// The same address and reason are logged once per interval.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// An entry is dropped after this long without a repeat, together with its count of suppressed messages.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(3600);
/// The number of distinct address and reason pairs that are tracked. Further pairs share one entry.
const REMEMBERED_MAX: usize = 256;

#[derive(Default)]
pub struct Refusals(Mutex<BTreeMap<(Option<IpAddr>, String), Logged>>);

struct Logged {
    at: Duration,
    suppressed: u64,
}

#[derive(PartialEq, Eq, Debug)]
enum LogAction {
    Log { suppressed: u64 },
    Suppress,
}

impl Refusals {
    /// `from` is the client's address, or `None` for a local error.
    pub fn note(&self, from: Option<SocketAddr>, reason: &str) {
        let LogAction::Log { suppressed } = self.decide(clock::boottime(), from.map(|from| from.ip()), reason) else {
            return;
        };
        let text = match from {
            Some(from) => format!("refused {from}: {reason}"),
            None => reason.to_owned(),
        };
        match suppressed {
            0 => tracing::warn!("{text}"),
            more => tracing::warn!("{text} ({more} similar messages suppressed)"),
        }
    }

    fn decide(&self, now: Duration, from: Option<IpAddr>, reason: &str) -> LogAction {
        let mut logged = locked(&self.0);
        logged.retain(|_, logged| {
            let for_long = if logged.suppressed > 0 { FORGOTTEN_AFTER } else { LOG_INTERVAL };
            now.saturating_sub(logged.at) < for_long
        });
        let full = logged.len() >= REMEMBERED_MAX;
        let known = logged.contains_key(&(from, reason.to_owned()));
        let key = if full && !known { (None, "many addresses".to_owned()) } else { (from, reason.to_owned()) };
        match logged.get_mut(&key) {
            Some(logged) if now.saturating_sub(logged.at) < LOG_INTERVAL => {
                logged.suppressed += 1;
                LogAction::Suppress
            }
            before => {
                let suppressed = before.map_or(0, |logged| logged.suppressed);
                logged.insert(key, Logged { at: now, suppressed: 0 });
                LogAction::Log { suppressed }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REASON: &str = "wrong raft.password";

    fn address(last: u32) -> Option<IpAddr> {
        Some(IpAddr::from(last.to_be_bytes()))
    }

    #[test]
    fn repeats_are_logged_once_a_minute_with_a_count() {
        let refusals = Refusals::default();
        let at = |seconds| refusals.decide(Duration::from_secs(seconds), address(1), REASON);
        assert_eq!(at(100), LogAction::Log { suppressed: 0 });
        assert_eq!(at(101), LogAction::Suppress);
        assert_eq!(at(159), LogAction::Suppress);
        assert_eq!(at(160), LogAction::Log { suppressed: 2 });
        assert_eq!(at(300), LogAction::Log { suppressed: 0 });
    }

    #[test]
    fn new_address_or_reason_is_logged_at_once() {
        let refusals = Refusals::default();
        let now = Duration::from_secs(100);
        assert_eq!(refusals.decide(now, address(1), REASON), LogAction::Log { suppressed: 0 });
        assert_eq!(refusals.decide(now, address(2), REASON), LogAction::Log { suppressed: 0 });
        assert_eq!(refusals.decide(now, address(1), "it speaks TLS"), LogAction::Log { suppressed: 0 });
    }

    #[test]
    fn excess_addresses_share_one_entry() {
        let refusals = Refusals::default();
        let now = Duration::from_secs(100);
        let logged = (0..10_000).filter(|n| refusals.decide(now, address(*n), REASON) != LogAction::Suppress).count();
        assert_eq!(logged, REMEMBERED_MAX + 1);
        assert!(refusals.0.lock().unwrap().len() <= REMEMBERED_MAX + 1);
    }
}
