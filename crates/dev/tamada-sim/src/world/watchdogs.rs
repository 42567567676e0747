//! The kernel watchdog model. A watchdog resets its host if it is not fed in time, which covers the failure of an agent
//! together with its guard.

use std::time::Duration;

use tamada_core::{Arm, Event, WatchdogState};

use super::{Resume, SimEvent, World};
use crate::mutant::ModelMutant;
use crate::{Host, Moment};

/// An armed watchdog device.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Watchdog {
    resets_at: Moment,
    /// The epoch of the agent that opened the device. No other agent can disarm it.
    opened_in: u32,
}

const STATE_DELAY: Duration = Duration::from_millis(1);
const BOOT_TIME: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(30));

impl World {
    /// Updates the watchdog along with the guard, as the real driver does.
    pub(super) fn update_watchdog(&mut self, host: Host, arm: Arm) {
        if !self.script.has_watchdog {
            return;
        }
        let member = &mut self.members[host.0];
        let state = match arm {
            Arm::Off => {
                member.watchdog.take_if(|watchdog| watchdog.opened_in == member.epoch);
                WatchdogState::Inactive
            }
            Arm::Until { fence_at, ends_at } => {
                let [fence_at, ends_at] = [fence_at, ends_at].map(|at| member.clock.moment(at));
                if ends_at <= self.now {
                    return;
                }
                // The device counts whole seconds, so it fires at some time between the fence deadline and the end of
                // the lease.
                let earliest = fence_at.max(self.now);
                let resets_at = earliest + self.rng.between(Duration::ZERO, ends_at.since(earliest));
                member.watchdog = Some(Watchdog { resets_at, opened_in: member.epoch });
                self.queue.put(resets_at, SimEvent::Watchdog { host, at: resets_at });
                WatchdogState::Running
            }
        };
        self.deliver_later(host, STATE_DELAY, Event::Watchdog(state));
    }

    pub(super) fn watchdog_is_due(&mut self, host: Host, at: Moment) {
        let counts = self.members[host.0].watchdog.is_some_and(|watchdog| watchdog.resets_at == at);
        if !counts || self.mutation.has(ModelMutant::NoWatchdog) {
            return;
        }
        self.trace.record(self.now, Some(host), || "the watchdog resets the host".into());
        self.power_off(host);
        let after = self.rng.between(BOOT_TIME.0, BOOT_TIME.1);
        self.queue.put(self.now + after, SimEvent::Resume(Resume::Host(host)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::{Fault, PlannedFault};
    use crate::member::RunState;
    use crate::mutant::Mutation;
    use crate::script::{Script, Timeouts};
    use crate::trace::Trace;

    #[test]
    fn watchdog_resets_the_host_before_the_lease_ends() {
        let gone = |millis, fault| {
            let (at, duration) = (Duration::from_millis(millis), Duration::from_secs(60));
            PlannedFault::at_time(at, duration, fault)
        };
        let faults = vec![gone(30_000, Fault::KillAgent(Host(0))), gone(30_001, Fault::KillGuard(Host(0)))];
        let script = Script { has_watchdog: true, faults, ..Script::without_faults(1, Timeouts::FAST) };
        let mut world = World::new(script, Mutation::none(), Trace::Off);
        world.advance(Duration::from_secs(30));
        assert!(world.pg.is_writable(Host(0)));
        world.advance(Duration::from_secs(4));
        assert_eq!(world.members[0].host_state, RunState::Off);
        world.advance(Duration::from_secs(60));
        assert_eq!(world.members[0].host_state, RunState::Running);
    }
}
