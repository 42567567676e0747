//! Invariant: at most one member acknowledges writes at a time, and no standby mixes WAL of two histories.
//!
//! The check asks the PostgreSQL model whether a member is writable, not the agents. It exempts five cases that no
//! agent can prevent:
//!
//! - `ttl` is lowered while a primary in failsafe mode cannot read the DCS.
//! - An operator promotes a member manually.
//! - The DCS was wiped or restored, and a member's agent had not read it before.
//! - The member is paused, or its agent died before it read that the pause had ended.
//! - A suspended host has just resumed, and work in progress completes before the guard stops PostgreSQL.
//!
//! `clones.rs` has the exemptions for a cloned host.
//!
//! After a takeover, the former leader may stay writable until its lease ends. `takeover.rs` checks its commits.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tamada_model::{DataDir, PostgresFacts, Probe};

use super::{CheckResult, Violation, clones};
use crate::postgres::PgEvent;
use crate::world::World;
use crate::{Host, Moment};

#[derive(Debug, Default)]
pub struct OnePrimary {
    exempt_until: Option<Moment>,
    /// Until then the lease of a key that has vanished early may run.
    vanished_until: Option<Moment>,
    /// Members that were promoted with `pg_ctl promote` and are still writable.
    promoted_manually: BTreeSet<Host>,
    had_manual_promotion: bool,
    /// When each member was last rewound.
    rewound: BTreeMap<Host, Moment>,
    /// Until when a lease from before the DCS lost data may matter, and the agent processes that know of that lease.
    data_loss: Option<(Moment, Vec<(Host, u32)>)>,
}

impl OnePrimary {
    pub fn on_pg_event(&mut self, event: &PgEvent, world: &World) -> CheckResult {
        match event {
            PgEvent::Acked { host, .. } | PgEvent::Promoted { host, .. } | PgEvent::Writable { host } => {
                self.check_only_primary(*host, world)
            }
            // A manual promotion can pick a timeline ID that another member picks too.
            PgEvent::MixedHistories { .. } if self.had_manual_promotion => Ok(()),
            // The standby keeps connecting to its configured upstream, which may have moved to another history since.
            PgEvent::MixedHistories { host, .. } if has_stale_view(*host, world) => Ok(()),
            // The agent has not had time to probe yet.
            PgEvent::MixedHistories { host, .. } if world.just_resumed(*host) => Ok(()),
            // A standby leader relies on what the other members published one `loop_wait` ago.
            PgEvent::MixedHistories { upstream, .. }
                if world.script.has_remote_site && self.was_just_rewound(*upstream, world) =>
            {
                Ok(())
            }
            // Known limitation: without a timeline fingerprint, an agent cannot tell which history a rewound upstream
            // has.
            PgEvent::MixedHistories { host, .. }
                if world.script.has_remote_site && world.pg.lacks_timeline_fingerprint(*host) =>
            {
                Ok(())
            }
            PgEvent::MixedHistories { host, upstream } => {
                let detail =
                    format!("{} took WAL from {}, which has a different history", host.name(), upstream.name());
                Err(Violation::new("one history", detail))
            }
            PgEvent::Rewound { host, .. } => {
                self.rewound.insert(*host, world.now);
                Ok(())
            }
            PgEvent::JobEnded { .. }
            | PgEvent::JobProgress { .. }
            | PgEvent::PostmasterGone { .. }
            | PgEvent::Checkpointed { .. }
            | PgEvent::Failed { .. }
            | PgEvent::Removed { .. }
            | PgEvent::LogicalSlotMade { .. }
            | PgEvent::PhysicalSlotMade { .. }
            | PgEvent::TraceMessage { .. } => Ok(()),
        }
    }

    fn was_just_rewound(&self, host: Host, world: &World) -> bool {
        let loop_wait = Duration::from_secs_f64(world.script.settings.loop_wait);
        self.rewound.get(&host).is_some_and(|at| world.now.since(*at) < loop_wait)
    }

    pub fn on_manual_promotion(&mut self, host: Host) {
        self.promoted_manually.insert(host);
        self.had_manual_promotion = true;
    }

    pub fn check(&mut self, world: &World) -> CheckResult {
        let leads = |host: &Host| world.lock_holder() == Some(*host);
        let settled = |host: &Host| !world.pg.is_running(*host) || leads(host);
        self.promoted_manually.retain(|host| !world.members[host.0].is_responsive() || !settled(host));
        world
            .hosts()
            .filter(|host| world.pg.is_writable(*host))
            .try_for_each(|host| self.check_only_primary(host, world))
    }

    /// The exemption lasts until a lease that the operator broke would have expired, and a manually promoted member has
    /// been stopped.
    pub fn operator_intervened(&mut self, world: &World) {
        self.exempt_until = Some(world.now + intervention_grace_period(world));
    }

    pub fn on_keys_removed(&mut self, world: &World) {
        self.vanished_until = Some(world.now + intervention_grace_period(world));
    }

    pub fn on_dcs_data_lost(&mut self, world: &World) {
        let has_read = |host: &Host| {
            world.members[host.0].agent().is_some_and(|agent| agent.state().race.cluster_with_leader.is_some())
        };
        let aware = world.hosts().filter(has_read).filter(|host| !self.is_unaware_of_loss(*host, world));
        let aware = aware.map(|host| (host, world.members[host.0].epoch)).collect();
        self.data_loss = Some((world.now + intervention_grace_period(world), aware));
    }

    fn is_unaware_of_loss(&self, host: Host, world: &World) -> bool {
        let process = (host, world.members[host.0].epoch);
        self.data_loss.as_ref().is_some_and(|(until, aware)| world.now < *until && !aware.contains(&process))
    }

    fn check_only_primary(&self, host: Host, world: &World) -> CheckResult {
        let operator_intervened =
            !self.promoted_manually.is_empty() || self.exempt_until.is_some_and(|until| world.now < until);
        // A bootstrapping member is not a leader yet. Its data is moved aside if another member bootstraps first.
        let exempt = |host: Host| {
            world.just_resumed(host)
                || world.revoked_for(host).is_some()
                || self.is_unaware_of_loss(host, world)
                || world.is_unfenced_for_pause(host)
                || world.pg.is_bootstrapping(host)
        };
        if operator_intervened || exempt(host) {
            return Ok(());
        }
        let counts = |other: &Host| {
            world.pg.is_writable(*other)
                && !exempt(*other)
                && !use_different_ttls(host, *other, world)
                && !clones::may_ignore_failsafe(host, *other, world)
                && !clones::may_ignore_failsafe(*other, host, world)
                && !clones::follows_vanished_keys(host, *other, self.vanished_until, world)
        };
        match world.hosts().find(|other| *other != host && counts(other)) {
            Some(other) => {
                let detail = format!("{} and {} are both writable", host.name(), other.name());
                Err(Violation::new("one primary", detail))
            }
            None => Ok(()),
        }
    }
}

pub fn intervention_grace_period(world: &World) -> Duration {
    let times = world.script.settings;
    Duration::from_secs_f64(2.0 * times.ttl.max(5.0) + times.loop_wait + 10.0)
}

/// A primary in failsafe mode cannot read that `ttl` was lowered. A member that acknowledged it and was then restarted
/// waits only for the shorter `ttl`. This is a known limitation.
fn use_different_ttls(one: Host, other: Host, world: &World) -> bool {
    let ttl = |host: Host| world.members[host.0].setup.settings.lock_ttl();
    world.script.has_failsafe() && ttl(one) != ttl(other)
}

/// Whether the agent is down or frozen, or has not read the DCS since the last election or for longer than `ttl`.
fn has_stale_view(host: Host, world: &World) -> bool {
    let member = &world.members[host.0];
    let seen = member.report.as_ref().and_then(|report| report.cluster_seen_at);
    let lease = Duration::from_secs_f64(world.script.settings.ttl);
    // The view is also stale if the agent's last probe of PostgreSQL failed.
    let facts = member.report.as_ref().and_then(|report| report.postgres.as_ref());
    let is_unresponsive = |facts: &PostgresFacts| {
        matches!(facts.probe, Probe::Failed { .. }) || matches!(facts.data, DataDir::Unreadable(_))
    };
    let probe_failed = facts.is_some_and(|facts| is_unresponsive(facts));
    let is_old =
        |seen| member.now(world.now).mono.since(seen) > lease || member.clock.moment(seen) < world.elected_at();
    !member.is_responsive() || probe_failed || seen.is_none_or(is_old)
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{A, B, healthy, promote, unattended};
    use super::*;

    #[test]
    fn two_writable_members_are_a_violation() {
        let mut invariant = OnePrimary::default();
        assert_eq!(invariant.check(&healthy()), Ok(()));
        let mut world = unattended();
        promote(&mut world, B);
        assert!(invariant.check(&world).is_err());
        assert!(invariant.on_pg_event(&PgEvent::Writable { host: B }, &world).is_err());
    }

    #[test]
    fn operator_intervention_is_exempt_for_a_limited_time() {
        let mut invariant = OnePrimary::default();
        let mut world = unattended();
        invariant.operator_intervened(&world);
        promote(&mut world, B);
        assert_eq!(invariant.check(&world), Ok(()));
        world.advance(intervention_grace_period(&world));
        assert!(invariant.check(&world).is_err());
        invariant.on_manual_promotion(B);
        assert_eq!(invariant.check(&world), Ok(()));
    }

    #[test]
    fn resumed_host_has_a_short_grace_period() {
        let mut invariant = OnePrimary::default();
        let mut world = unattended();
        promote(&mut world, B);
        world.members[A.0].resumed_at = Some(world.now);
        assert_eq!(invariant.check(&world), Ok(()));
        world.advance(Duration::from_millis(60));
        assert!(invariant.check(&world).is_err());
    }

    #[test]
    fn paused_member_and_disarmed_guard_are_exempt() {
        let invariant = OnePrimary::default();
        let mut world = unattended();
        promote(&mut world, B);
        world.members[B.0].setup.settings.pause = true;
        assert_eq!(invariant.check_only_primary(A, &world), Ok(()));
        world.members[B.0].setup.settings.pause = false;
        assert!(invariant.check_only_primary(A, &world).is_err());
        world.members[B.0].guard.disarmed_for_pause = true;
        assert_eq!(invariant.check_only_primary(A, &world), Ok(()));
    }

    #[test]
    fn mixing_two_histories_is_a_violation() {
        let mut invariant = OnePrimary::default();
        assert!(invariant.on_pg_event(&PgEvent::MixedHistories { host: B, upstream: A }, &healthy()).is_err());
    }
}
