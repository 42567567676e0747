//! Writes the member key at the end of an HA cycle, and keeps it alive during a slow one.
//!
//! The timeouts of a replica's probes and divergence check can add up to more than a short `ttl`. The leader needs none
//! of this, because a renewal of the lock also renews its key.

use std::time::Duration;

use tamada_model::{Member, Mono, Now};

use super::{Agent, Effect, InFlight, MemberWrite, Stage};

const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

impl Agent {
    pub(super) fn write_member_key(&mut self, record: Box<Member>, now: Now, effects: &mut Vec<Effect>) {
        self.published.member_write = MemberWrite::InFlight;
        self.published.member = Some((record.clone(), now.mono));
        let timeout = self.timeout(now, self.setup.settings.retry_timeout.min(WRITE_TIMEOUT));
        effects.push(Effect::PublishMember { record, timeout });
    }

    /// Repeats the last record, because the cycle has not decided on a new one.
    pub(super) fn keep_member_key_alive(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let is_due = self.member_keepalive_at(now).is_some_and(|at| now.mono >= at);
        if let Some((record, _)) = self.published.member.take_if(|_| is_due) {
            self.write_member_key(record, now, effects);
        }
    }

    /// The key is left to expire `ttl` after the last write or the start of the cycle, so a member whose cycle hangs
    /// stays listed for up to twice `ttl`.
    pub(super) fn member_keepalive_at(&self, now: Now) -> Option<Mono> {
        let is_waiting = match &self.stage {
            Stage::Observing | Stage::Gathering(_) => true,
            Stage::Acting(acting) => acting.in_flight == Some(InFlight::Command),
            Stage::Idle | Stage::PublishingMember => false,
        };
        let may_write = self.published.member_write == MemberWrite::Idle && !self.state.exit.shutting_down;
        let (_, written_at) = self.published.member.as_ref().filter(|_| is_waiting && may_write)?;
        self.cluster()?.leader_name().filter(|leader| **leader != self.setup.me.name && self.state.lease.is_none())?;
        let (ttl, loop_wait) = (self.lock_ttl(), self.longest_cycle_interval());
        let due = *written_at + loop_wait + ttl.saturating_sub(loop_wait) / 4;
        (due.max(now.mono) < self.cycle.last_started?.mono.min(*written_at) + ttl).then_some(due)
    }
}
