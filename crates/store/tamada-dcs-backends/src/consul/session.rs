//! This process's session in Consul. The leader key and the member key are deleted when it ends.
//!
//! Consul's Raft leader ends a session exactly twice its TTL after the last renewal. The documentation promises only
//! the TTL itself, but Patroni relies on the factor too, and a failover would take twice as long without it.
//!
//! A session is never destroyed, only abandoned: a lock that is still under it must last as long as was promised.

use std::sync::Mutex;
use std::time::Duration;

use serde_json::json;
use tamada_dcs::DcsError;
use tamada_model::{DcsTimeouts, Mono};
use tamada_os::clock::{Deadline, mono};
use tamada_os::locked;

use crate::consul::api::{Api, json, malformed, mentions, message};
use crate::http::{ApiError, Response};

const TTL_MULTIPLIER: u32 = 2;
const LONGEST_TTL: Duration = Duration::from_secs(24 * 60 * 60);
const PERMISSION: &str = "write access to sessions (session_prefix)";

const INVALID_TTL: &str = "Invalid Session TTL";
const MISSING_NODE: &str = "Missing node registration";
const MISSING_CHECK: &str = "Missing check";
const FAILED_CHECK: &str = "is in critical state";

pub struct Sessions {
    name: String,
    checks: Vec<String>,
    current: Mutex<Option<Session>>,
    /// Held while a session is created, so that concurrent calls share one.
    creating: tokio::sync::Mutex<()>,
}

#[derive(Clone, Debug)]
pub struct Session {
    pub id: String,
    /// How long the session lasts after a renewal. More than `requested` if Consul has a higher minimum.
    pub lifetime: Duration,
    requested: Duration,
    /// When the last successful creation or renewal was sent.
    pub confirmed: Mono,
}

impl Session {
    /// Consul acknowledges the renewal of a session whose timer has fired, until the end of the session is committed.
    /// So a session counts as lost as soon as its timer can have fired.
    fn may_have_expired(&self) -> bool {
        mono() >= self.confirmed + self.lifetime
    }
}

impl Sessions {
    pub fn new(name: String, checks: Vec<String>) -> Self {
        Self { name, checks, current: Mutex::default(), creating: tokio::sync::Mutex::default() }
    }

    /// The session for the current ttl, which is created if necessary. A creation whose response is lost leaves an
    /// unused session, which expires.
    pub async fn get(&self, api: &Api, times: DcsTimeouts, deadline: Deadline) -> Result<Session, DcsError> {
        if let Some(session) = self.usable(times) {
            return Ok(session);
        }
        let waited = || DcsError::unreachable("timed out waiting for Consul to create a session");
        let _one_at_a_time = deadline.limit(self.creating.lock()).await.ok_or_else(waited)?;
        if let Some(session) = self.usable(times) {
            return Ok(session);
        }
        let session = self.create(api, times.lock_ttl, deadline).await?;
        *locked(&self.current) = Some(session.clone());
        Ok(session)
    }

    /// Returns false if the session is lost.
    pub async fn renew(&self, api: &Api, session: &Session, deadline: Deadline) -> Result<bool, ApiError> {
        let sent_at = mono();
        let response = api.put(&format!("session/renew/{}", session.id), None, |_| false, deadline).await?.response;
        let exists = match response.status {
            200 => true,
            404 => false,
            _ => return Err(api.rejection(&response, PERMISSION).into()),
        };
        let mut current = locked(&self.current);
        current.take_if(|current| current.id == session.id && (!exists || current.may_have_expired()));
        let renewed = current.as_mut().filter(|current| current.id == session.id);
        Ok(renewed.map(|renewed| renewed.confirmed = renewed.confirmed.max(sent_at)).is_some())
    }

    pub fn abandon(&self, session: &Session) {
        locked(&self.current).take_if(|current| current.id == session.id);
    }

    pub fn abandon_any(&self) {
        *locked(&self.current) = None;
    }

    pub fn usable(&self, times: DcsTimeouts) -> Option<Session> {
        locked(&self.current)
            .clone()
            .filter(|session| session.requested == times.lock_ttl && !session.may_have_expired())
    }

    async fn create(&self, api: &Api, requested: Duration, deadline: Deadline) -> Result<Session, DcsError> {
        let mut ttl = session_ttl(requested);
        loop {
            // Without `Checks`, the session would depend on `serfHealth`. Without `LockDelay`, it would block the lock for
            // 15 s after its end.
            let body = json!({
                "Name": self.name, "TTL": format!("{}ms", ttl.as_millis()), "Behavior": "delete",
                "Checks": self.checks, "LockDelay": "0s",
            });
            let is_final =
                |response: &Response| mentions(response, &[INVALID_TTL, MISSING_NODE, MISSING_CHECK, FAILED_CHECK]);
            let confirmed = mono();
            let response = api.put("session/create", Some(&body), is_final, deadline).await?.response;
            if response.status == 200 {
                let id = json(&response)?["ID"].as_str().ok_or_else(|| malformed(&response))?.to_owned();
                return Ok(Session { id, lifetime: ttl * TTL_MULTIPLIER, requested, confirmed });
            }
            match minimum_ttl(&response.text()) {
                Some(minimum) if minimum > ttl => ttl = minimum,
                Some(_) | None => return Err(creation_error(api, &response)),
            }
        }
    }
}

/// Rounded up to milliseconds.
fn session_ttl(lifetime: Duration) -> Duration {
    let milliseconds = (lifetime / TTL_MULTIPLIER).as_nanos().div_ceil(1_000_000).max(1);
    u64::try_from(milliseconds).map_or(LONGEST_TTL, Duration::from_millis).min(LONGEST_TTL)
}

fn creation_error(api: &Api, response: &Response) -> DcsError {
    let reason = message(response);
    let hint = if reason.contains(MISSING_NODE) {
        "the Consul agent's node is not in the catalog yet, or consul.dc is not its datacenter"
    } else if reason.contains(MISSING_CHECK) || reason.contains(FAILED_CHECK) {
        "every check in consul.checks must exist on the Consul agent's node, and pass"
    } else {
        return api.rejection(response, PERMISSION);
    };
    DcsError::unreachable(format!("Consul at {} creates no session ({reason}); {hint}", response.endpoint))
}

/// The lower bound in `Invalid Session TTL '500000000', must be between [10s=24h0m0s]`. Asking the agent for its
/// configuration would need another permission, and only the Raft leader's value counts.
pub fn minimum_ttl(error: &str) -> Option<Duration> {
    let mut rest = error.split_once(INVALID_TTL)?.1.split_once('[')?.1.split_once('=')?.0;
    let mut milliseconds = 0.0;
    while !rest.is_empty() {
        let (number, after) = rest.split_at(rest.find(char::is_alphabetic)?);
        let units = [("ms", 1.0), ("s", 1e3), ("m", 60e3), ("h", 3600e3)];
        let (after, factor) = units.iter().find_map(|(unit, factor)| Some((after.strip_prefix(unit)?, factor)))?;
        milliseconds += number.parse::<f64>().ok()? * factor;
        rest = after;
    }
    Some(Duration::from_millis(milliseconds.ceil() as u64).min(LONGEST_TTL))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_session_ttl_is_half_the_lifetime_within_consuls_limits() {
        for (lifetime, ttl) in [(29_000, 14_500), (1_501, 751), (0, 1), (1_000_000_000, 86_400_000)] {
            assert_eq!(session_ttl(Duration::from_millis(lifetime)), Duration::from_millis(ttl));
        }
    }

    #[test]
    fn the_minimum_is_read_from_consuls_error() {
        let table = [("10s", Some(10_000)), ("1m30s", Some(90_000)), ("2.5s", Some(2_500)), ("500ms", Some(500))];
        for (text, milliseconds) in table.into_iter().chain([("1h0m0s", Some(3_600_000)), ("10", None), ("s", None)]) {
            let error = format!("rpc error making call: Invalid Session TTL '1', must be between [{text}=24h0m0s]");
            assert_eq!(minimum_ttl(&error), milliseconds.map(Duration::from_millis), "{text}");
        }
        assert_eq!(minimum_ttl("Missing check '[1s=2s]' registration"), None);
    }
}
