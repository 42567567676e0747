//! Whether a member's links to the other voters of the embedded store are good enough for a failover.
//!
//! While all hosts run, the two nearest voters do the work, and a poor link to the third goes unnoticed.

use std::time::Duration;

use tamada_model::Settings;
use tamada_wire::diagnostics::Diagnostics;

use super::Input;
use crate::doctor::finding::{Code, Findings};

/// Beyond this, the store's own timeouts are too short, whatever `ttl` is.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(500);

/// A new leader sends about fifteen requests in a row within its first lease, and some share one `retry_timeout`.
fn limit(settings: &Settings) -> Duration {
    (settings.lock_ttl() / 15).min(settings.retry_timeout / 5).min(ROUND_TRIP_MAX)
}

pub fn check(input: &Input<'_>, member: &str, facts: &Diagnostics, findings: &mut Findings) {
    let limit = limit(&input.cluster.settings).as_secs_f64();
    for link in facts.voter_links.iter().filter(|link| link.round_trip_seconds.is_none_or(|time| time > limit)) {
        // `dcs-node-down` reports a voter that is down.
        let mut nodes = input.dcs.nodes.iter();
        let Some(node) = nodes.find(|node| node.address == link.address && node.problem.is_none()) else { continue };
        let voter = node.label();
        let problem = match link.round_trip_seconds {
            Some(time) => format!("takes {:.0} ms, and the timeouts allow {:.0} ms", time * 1000.0, limit * 1000.0),
            None => "gets no answer".to_owned(),
        };
        let message =
            format!("a request from {member} to the voter {voter} {problem}: a failover may be slow, or fail");
        let hint = match link.round_trip_seconds.filter(|time| *time <= ROUND_TRIP_MAX.as_secs_f64()) {
            Some(time) => format!("repair that link, or accept slower failovers: {}", command(input, time)),
            None => "repair that link, or move the voter closer".to_owned(),
        };
        findings.warn(Code::DcsLinkPoor, message).on(member).hint(hint);
    }
}

/// Raises the timeouts to whole seconds that allow a little more than this round trip, and lowers none.
fn command(input: &Input<'_>, round_trip: f64) -> String {
    let Settings { ttl, loop_wait, retry_timeout, .. } = input.cluster.settings;
    let retry_timeout = (round_trip * 6.0).ceil().max(retry_timeout.as_secs_f64());
    let for_the_lock = (round_trip * 18.0).ceil() + 1.0;
    let ttl = for_the_lock.max(ttl.as_secs_f64()).max(loop_wait.as_secs_f64() + 2.0 * retry_timeout);
    format!("{} -s ttl={ttl} -s retry_timeout={retry_timeout}", input.edit_config())
}
