//! The guard model: each guard has a deadline, and stops PostgreSQL unless the agent extends it in time.

use std::time::Duration;

use tamada_core::{Arm, HeldLease};

use super::{GuardAction, SimEvent, World};
use crate::Host;
use crate::member::{AgentProcess, RunState};
use crate::mutant::ModelMutant;

/// How soon a running agent replaces a dead guard.
const RESPAWN_DELAY: Duration = Duration::from_millis(30);
/// An expired deadline stays in force, so the guard also stops a server that a frozen agent's job starts later.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

impl World {
    pub(super) fn arm_guard(&mut self, host: Host, arm: Arm) {
        self.trace.record(self.now, Some(host), || match arm {
            Arm::Until { fence_at, .. } => format!("guard: until {fence_at:?}"),
            Arm::Off => "guard: off".into(),
        });
        let paused = self.sees_pause(host);
        let guard = &mut self.members[host.0].guard;
        guard.arm = arm;
        guard.disarmed_for_pause = paused && arm == Arm::Off;
        guard.version += 1;
        if guard.alive {
            self.schedule_guard(host);
        }
    }

    /// Limits a deadline that the previous agent set to `lease`.
    pub(super) fn bound_guard(&mut self, host: Host, lease: HeldLease) {
        match self.members[host.0].guard.arm {
            Arm::Until { fence_at, .. } if fence_at > lease.fence_at() => {
                self.arm_guard(host, Arm::Until { fence_at: lease.fence_at(), ends_at: lease.ends_at() });
            }
            Arm::Until { .. } | Arm::Off => {}
        }
    }

    fn schedule_guard(&mut self, host: Host) {
        let member = &self.members[host.0];
        let Arm::Until { fence_at, ends_at } = member.guard.arm else {
            return;
        };
        let version = member.guard.version;
        for (at, action) in [(fence_at, GuardAction::Fence), (ends_at, GuardAction::Kill)] {
            let at = member.clock.moment(at).max(self.now);
            self.queue.put(at, SimEvent::Guard { host, version, action });
        }
    }

    pub(super) fn kill_guard(&mut self, host: Host) {
        let member = &mut self.members[host.0];
        member.guard.alive = false;
        let version = member.guard.version;
        self.queue.put(self.now + RESPAWN_DELAY, SimEvent::Guard { host, version, action: GuardAction::Respawn });
    }

    pub(super) fn run_guard(&mut self, host: Host, version: u32, action: GuardAction) {
        let member = &mut self.members[host.0];
        match action {
            GuardAction::Respawn => {
                let agent_is_there = match member.process {
                    AgentProcess::Dead => false,
                    AgentProcess::Starting(_) | AgentProcess::Up(_) => member.agent_state == RunState::Running,
                };
                if agent_is_there {
                    member.guard.alive = true;
                    self.schedule_guard(host);
                } else if !member.guard.alive {
                    // The agent notices as soon as it starts or resumes.
                    self.queue.put(self.now + RESPAWN_DELAY, SimEvent::Guard { host, version, action });
                }
            }
            GuardAction::Fence | GuardAction::Kill | GuardAction::Recheck
                if !member.guard.alive || member.guard.version != version => {}
            GuardAction::Fence | GuardAction::Kill | GuardAction::Recheck
                if self.mutation.has(ModelMutant::NoGuard) => {}
            GuardAction::Fence => {
                self.trace.record(self.now, Some(host), || "the guard stops PostgreSQL".into());
                self.with_pg(|pg, now, _| pg.fence(host, now));
            }
            GuardAction::Kill => {
                self.trace.record(self.now, Some(host), || "the guard kills what is left of PostgreSQL".into());
                self.with_pg(|pg, now, _| pg.kill_postmaster(host, now));
                self.queue
                    .put(self.now + RECHECK_INTERVAL, SimEvent::Guard { host, version, action: GuardAction::Recheck });
            }
            GuardAction::Recheck => self.recheck(host, version),
        }
    }

    /// Keeps checking as long as an agent exists that might start a server.
    fn recheck(&mut self, host: Host, version: u32) {
        match self.members[host.0].process {
            AgentProcess::Dead => {}
            AgentProcess::Starting(_) | AgentProcess::Up(_) if self.pg.is_running(host) => {
                self.run_guard(host, version, GuardAction::Kill);
            }
            AgentProcess::Starting(_) | AgentProcess::Up(_) => {
                self.queue
                    .put(self.now + RECHECK_INTERVAL, SimEvent::Guard { host, version, action: GuardAction::Recheck });
            }
        }
    }
}
