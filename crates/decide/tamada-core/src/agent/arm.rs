//! Arms and disarms the guard and the watchdog: they get the deadline until which PostgreSQL may be writable.
//!
//! If the leader's agent is frozen or killed, its PostgreSQL keeps accepting writes after another member has taken the
//! lock. The guard is a second process that knows the deadline and stops PostgreSQL unless the deadline is extended.
//!
//! The guard is armed before PostgreSQL can become writable, and disarmed only when PostgreSQL cannot be writable any
//! more. Neither a lost lease nor the agent's death disarms it.

use tamada_model::{Mono, Now};

use crate::types::decision::Reason;
use crate::types::fencing::FencingDevice;
use crate::types::lease::HeldLease;

use super::{Agent, Effect};

/// A command for the guard. It replaces the previous one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Arm {
    /// Stop PostgreSQL at `fence_at` unless a new command arrives. None of its processes may be left at `ends_at`.
    Until { fence_at: Mono, ends_at: Mono },
    /// PostgreSQL is not writable, or the cluster is paused.
    Off,
}

impl Agent {
    /// Limits the guard deadline inherited from the previous agent process to one TTL from now.
    ///
    /// That deadline may stem from a longer `ttl`. If this process renews the lock with the shorter one and freezes
    /// before the response, another member could take over long before the guard acts.
    pub(super) fn limit_inherited_deadline(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let ttl = self.lock_ttl();
        if self.fencing.armed.is_none() && self.fencing.inherited_ttl != Some(ttl) {
            self.fencing.inherited_ttl = Some(ttl);
            effects.insert(0, Effect::GuardAtMost(HeldLease::from_dcs(now.mono, ttl)));
        }
    }

    /// Sends the guard a changed command: a new deadline before all other effects, disarming after them.
    pub(super) fn arm(&mut self, effects: &mut Vec<Effect>) {
        let wanted = self.wanted_arm();
        let Some(arm) = wanted.filter(|_| wanted != self.fencing.armed) else {
            return;
        };
        self.fencing.armed = wanted;
        match arm {
            Arm::Until { .. } => effects.insert(0, Effect::Guard(arm)),
            Arm::Off => effects.push(Effect::Guard(arm)),
        }
    }

    /// `None` keeps the current command, even one from the previous agent process.
    fn wanted_arm(&self) -> Option<Arm> {
        if self.setup.settings.pause {
            return Some(Arm::Off);
        }
        // Disarm whenever PostgreSQL cannot be writable, even with a lease. After a demotion during a DCS outage the
        // lease still runs out, and an armed guard would keep stopping the standby.
        let may_be_writable = self.may_be_writable();
        // A deadline from the previous agent process is lifted only when PostgreSQL is not running: what looks like a
        // standby may be in the middle of a promotion that that process began. The price is that the guard may stop a
        // standby once.
        //
        // A required watchdog must already run when the promotion begins, so it is armed while the promotion is
        // prepared.
        let is_about_to_promote = match &self.status.reason {
            Some(Reason::WaitingFor(watcher)) => *watcher == FencingDevice::Watchdog,
            reason => *reason == Some(Reason::PreparingSyncReplication),
        };
        let may_disarm = !may_be_writable && !is_about_to_promote;
        if let Some(seen) = self.observed.as_ref().filter(|_| may_disarm) {
            let ours = self.fencing.armed.is_some() || !seen.postgres.process.is_running();
            return ours.then_some(Arm::Off);
        }
        if let Some(lease) = self.state.write_lease() {
            return Some(Arm::Until { fence_at: lease.fence_at(), ends_at: lease.ends_at() });
        }
        self.state.has_released().then_some(Arm::Off)
    }
}
