//! What the guard and the watchdog are told: until when PostgreSQL may be writable without us saying so again.
//!
//! 1. a leads and is frozen, or killed. Its PostgreSQL goes on.
//! 2. Its lease ends; b takes the lock and is promoted.
//! 3. Both take writes, until somebody notices.
//!
//! Therefore a second process knows the end of the lease, and stops PostgreSQL if nobody has moved it on by then. It is
//! told before PostgreSQL can become writable, and let go only when PostgreSQL cannot be writable any more: losing the
//! lease, or dying, lets nobody go.

use tamada_model::{Mono, Now};

use super::{Agent, Effect};
use crate::decision::Reason;
use crate::fencing::FencingDevice;
use crate::lease::HeldLease;
use crate::plant::{Plant, is_planted};

/// What the guard is to believe from now on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Arm {
    /// Stop PostgreSQL at `fence_at` unless told otherwise; at `ends_at` at the latest nothing of it may be left.
    Until { fence_at: Mono, ends_at: Mono },
    /// There is nothing to stop, or nobody wants it stopped (pause).
    Off,
}

impl Agent {
    /// 1. a renews a lease of 30 s, and is killed. An operator makes the ttl 2 s.
    /// 2. a is started again, asks to keep the lock, and with that the store begins a lease of 2 s. a is frozen before it
    ///    has the answer.
    /// 3. The guard waits for the end of the 30, as a's predecessor said; b leads from the end of the 2 on.
    ///
    /// Therefore that is believed for no longer than a ttl. (Found by the simulator, seed 7030241957.)
    pub(super) fn limit_inherited_deadline(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let ttl = self.setup.settings.lock_ttl();
        if self.armed.is_none() && self.inherited_ttl != Some(ttl) {
            self.inherited_ttl = Some(ttl);
            effects.insert(0, Effect::GuardAtMost(HeldLease::from_dcs(now.mono, ttl)));
        }
    }

    /// Tells the guard what has changed: an end that moves, before anything else is done; that it may rest, after.
    pub(super) fn arm(&mut self, effects: &mut Vec<Effect>) {
        let wanted = self.wanted_arm();
        let Some(arm) = wanted.filter(|_| wanted != self.armed) else {
            return;
        };
        self.armed = wanted;
        match arm {
            Arm::Until { .. } => effects.insert(0, Effect::Guard(arm)),
            Arm::Off => effects.push(Effect::Guard(arm)),
        }
    }

    /// `None`: as it was, even if a predecessor of ours said so.
    fn wanted_arm(&self) -> Option<Arm> {
        if self.setup.settings.pause || is_planted(Plant::NoGivingUp) {
            return Some(Arm::Off);
        }
        // 1. The store is silent; we stop PostgreSQL before the lease ends, and start it again as a standby.
        // 2. The lease, which nobody has taken from us, ends.
        // 3. A guard that goes by the lease alone stops the standby, again and again.
        // Therefore it rests whenever nothing can be written, and is woken together with what is to become primary.
        let may_be_writable = match is_planted(Plant::GuardToldLate) {
            true => self.was_writable(),
            false => self.may_be_writable(),
        };
        // 1. Our predecessor had PostgreSQL begin a promotion, and was killed.
        // 2. We are started, see a standby, and let the guard go; then we are frozen.
        // 3. The standby is a primary, and nobody watches it.
        // Or the host sleeps until that lease has ended, and we wake a moment before the guard.
        // Therefore what a predecessor armed is let go only when PostgreSQL does not run: the guard may stop a standby once.
        // A watchdog that is required must run before the promotion begins, and until then.
        let is_about_to_promote = match &self.reason {
            Some(Reason::WaitingFor(watcher)) => *watcher == FencingDevice::Watchdog,
            reason => *reason == Some(Reason::PreparingSyncReplication),
        };
        let may_disarm = !may_be_writable && !is_about_to_promote;
        if let Some(seen) = self.observed.as_ref().filter(|_| may_disarm) {
            let ours = self.armed.is_some() || !seen.postgres.process.is_running();
            return ours.then_some(Arm::Off);
        }
        if let Some(lease) = self.state.write_lease() {
            return Some(Arm::Until { fence_at: lease.fence_at(), ends_at: lease.ends_at() });
        }
        if is_planted(Plant::GuardLetGo) {
            return Some(Arm::Off);
        }
        self.state.has_released().then_some(Arm::Off)
    }
}
