//! Follows the ttl that the DCS grants, which a limit on its servers can make shorter or longer than was requested.

use std::time::Duration;

use tamada_model::Now;

use crate::types::decision::Note;
use crate::types::lease::GrantedTtl;

use super::{Agent, Effect};

/// A grant may be this much longer because the DCS rounds to whole seconds.
const ROUNDING: Duration = Duration::from_secs(1);

impl Agent {
    /// A shorter grant limits the current lease at once, because the lock may already be under the new session.
    pub(super) fn on_ttl_granted(&mut self, granted: Duration, now: Now, effects: &mut Vec<Effect>) {
        let ttl = GrantedTtl { requested: self.setup.settings.lock_ttl(), granted };
        if self.state.granted_ttl.replace(ttl) != Some(ttl) {
            self.state.lease = self.state.lease.map(|lease| lease.at_most(granted, now.mono));
            effects.extend(difference(ttl, self.setup.settings.ttl).map(Effect::Log));
        }
    }

    /// The longest time between HA cycles. With a shorter grant, `loop_wait` may be too long to keep the member key alive.
    pub(super) fn longest_cycle_interval(&self) -> Duration {
        let shortened = self.state.granted_ttl.filter(|ttl| ttl.granted < ttl.requested);
        shortened.map_or(Duration::MAX, |ttl| ttl.granted / 3).min(self.setup.settings.loop_wait)
    }
}

fn difference(GrantedTtl { requested, granted }: GrantedTtl, configured: Duration) -> Option<Note> {
    let [has, wants, ttl] = [granted, requested, configured].map(|time| time.as_millis() as f64 / 1000.0);
    let fact = format!("the DCS grants the leader lock for {has} s instead of the {wants} s requested for ttl {ttl}");
    if granted < requested {
        let advice = "raise the DCS's limit (maxSessionTimeout in ZooKeeper), or lower ttl";
        Some(Note::warning(format!("{fact}: the leader demotes itself sooner in a DCS outage; {advice}")))
    } else if granted > requested + ROUNDING {
        let advice =
            "lower the DCS's minimum (session_ttl_min in Consul, minSessionTimeout in ZooKeeper), or raise ttl";
        Some(Note::warning(format!("{fact}: a lost leader is replaced only after {has} s; {advice}")))
    } else {
        (granted > requested).then(|| Note::info(fact))
    }
}
