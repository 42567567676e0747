//! Tracks the last leader, its WAL branch, and whether an operator requested it. Several invariants need this, and no
//! DCS key records it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use tamada_model::FailoverKind;
use tamada_wire::keys;

use super::World;
use crate::dcs::{Changed, Changes};
use crate::postgres::PgEvent;
use crate::wal::BranchId;
use crate::{Host, Moment};

#[derive(Debug, Default)]
pub(crate) struct Leadership {
    holder: Option<Host>,
    /// When the holder took the lock.
    since: Moment,
    /// The branch on which a lock holder last wrote.
    leader_branch: Option<BranchId>,
    /// `leader_branch` at the time when a position was last published.
    published_branch: Option<BranchId>,
    /// The candidates of all failover and switchover requests so far.
    nominations: Vec<Nomination>,
    /// The requests that named the last holder when it took the lock.
    holder_nominations: Vec<Nomination>,
    /// For each leader that has lost the lock by a takeover, the time from then to the end of its lease.
    revoked: BTreeMap<Host, Range<Moment>>,
}

#[derive(Clone, Copy, Debug)]
struct Nomination {
    host: Host,
    how: FailoverKind,
    /// When the request was deleted or replaced.
    until: Option<Moment>,
}

impl World {
    /// Must run before agents and invariants are notified of the change.
    pub(super) fn track_leadership(&mut self, changes: &Changes) {
        if changes.has(Changed::Failover) {
            self.request_changed();
        }
        if changes.has(Changed::Leader) {
            self.lock_moved();
        }
        if changes.has(Changed::Status) {
            self.leadership.published_branch = self.leadership.leader_branch;
        }
        if self.current_source().is_some() {
            // In a standby cluster the source's WAL counts, not a former leader's.
            (self.leadership.leader_branch, self.leadership.published_branch) = (None, None);
        }
    }

    /// Must run after the invariants have compared the event with the former leader's branch.
    pub(super) fn track_leader_branch(&mut self, event: &PgEvent) {
        match event {
            PgEvent::Writable { host } if self.leadership.holder == Some(*host) => self.record_leader_branch(*host),
            PgEvent::Promoted { host, .. } => drop(self.leadership.revoked.remove(host)),
            PgEvent::Writable { .. }
            | PgEvent::JobEnded { .. }
            | PgEvent::JobProgress { .. }
            | PgEvent::PostmasterGone { .. }
            | PgEvent::Checkpointed { .. }
            | PgEvent::Acked { .. }
            | PgEvent::Failed { .. }
            | PgEvent::Removed { .. }
            | PgEvent::Rewound { .. }
            | PgEvent::MixedHistories { .. }
            | PgEvent::LogicalSlotMade { .. }
            | PgEvent::PhysicalSlotMade { .. }
            | PgEvent::TraceMessage { .. } => {}
        }
    }

    /// `lease_end` is that of the lock. The members may have granted a later lease in failsafe mode.
    pub(super) fn track_takeover(&mut self, former: Host, winner: Host, lease_end: Moment) {
        self.trace.record(self.now, Some(winner), || format!("takes the lock over from {}", former.name()));
        let end = self.members[former.0].renewed.map_or(lease_end, |(sent, ttl)| lease_end.max(sent + ttl));
        self.leadership.revoked.insert(former, self.now..end);
        self.ledger.takeovers += 1;
        self.with_invariants(|invariants, world| invariants.on_takeover(former, winner, world));
    }

    fn request_changed(&mut self) {
        for nominations in &mut self.leadership.nominations {
            nominations.until.get_or_insert(self.now);
        }
        let text = self.dcs.raw(keys::FAILOVER).unwrap_or_default();
        let Some(request) = keys::parse_failover(text.as_bytes()) else { return };
        let candidate = request.candidate.as_ref().and_then(|candidate| Host::named(candidate.as_str()));
        self.leadership.nominations.extend(candidate.map(|host| Nomination { host, how: request.kind(), until: None }));
    }

    fn lock_moved(&mut self) {
        let holder = self.lock_holder();
        let before = std::mem::replace(&mut self.leadership.holder, holder);
        if let Some(holder) = holder.filter(|holder| before != Some(*holder)) {
            self.leadership.since = self.now;
            self.leadership.holder_nominations = self.nominations_of(holder).collect();
            self.record_leader_branch(holder);
        }
    }

    fn record_leader_branch(&mut self, host: Host) {
        if self.pg.is_primary(host) {
            self.leadership.leader_branch = self.pg.data(host).map(|(branch, _)| branch);
        }
    }

    /// The requests for this member that its agent may still believe in. A DCS request times out after `retry_timeout`.
    fn nominations_of(&self, host: Host) -> impl Iterator<Item = Nomination> {
        let host = self.pg.member_of(host);
        let one_cycle = Duration::from_secs_f64(self.script.settings.retry_timeout);
        let counts =
            move |nominations: &&Nomination| nominations.until.is_none_or(|until| self.now.since(until) <= one_cycle);
        self.leadership.nominations.iter().filter(counts).filter(move |nominations| nominations.host == host).copied()
    }

    // Queries for the invariants.

    /// How long ago a takeover has replaced this leader. `None` once its lease has ended, or it was promoted again.
    pub(crate) fn revoked_for(&self, host: Host) -> Option<Duration> {
        let lease = self.leadership.revoked.get(&host).filter(|lease| lease.contains(&self.now))?;
        Some(self.now.since(lease.start))
    }

    /// The branch on which a lock holder last wrote.
    pub(crate) fn leader_branch(&self) -> Option<BranchId> {
        self.leadership.leader_branch
    }

    /// When the current or last leader took the lock.
    pub(crate) fn elected_at(&self) -> Moment {
        self.leadership.since
    }

    /// The branch of the position that was last published.
    pub(crate) fn published_branch(&self) -> Option<BranchId> {
        self.leadership.published_branch
    }

    /// Whether an operator requests this member as the leader, or did so when it took the lock.
    pub(crate) fn is_requested_candidate(&self, host: Host) -> bool {
        self.nominations_of(host).next().is_some() || self.holder_nominations_of(host).next().is_some()
    }

    /// Whether a switchover away from this member is requested.
    pub(crate) fn is_switched_away(&self, host: Host) -> bool {
        let request = self.dcs.raw(keys::FAILOVER).and_then(|text| keys::parse_failover(text.as_bytes()));
        request.and_then(|request| request.leader).is_some_and(|leader| leader.as_str() == self.pg.member_name(host))
    }

    /// Whether the member took the lock in a manual failover, which accepts data loss.
    pub(crate) fn won_by_manual_failover(&self, host: Host) -> bool {
        self.holder_nominations_of(host).any(|nominations| nominations.how == FailoverKind::ManualFailover)
    }

    fn holder_nominations_of(&self, host: Host) -> impl Iterator<Item = &Nomination> {
        let host = self.pg.member_of(host);
        self.leadership.holder_nominations.iter().filter(move |nominations| nominations.host == host)
    }
}

#[cfg(test)]
impl World {
    /// Writes the `leader` key as if the member had just taken the lock.
    pub(crate) fn give_lock_to(&mut self, host: Host) {
        self.dcs.put_raw(keys::LEADER, host.name(), self.now);
        self.dcs_changed();
    }

    pub(crate) fn request_manual_failover(&mut self, host: Host) {
        self.dcs.put_raw(keys::FAILOVER, &format!(r#"{{"member": "{}"}}"#, host.name()), self.now);
        self.dcs_changed();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::RunState;
    use crate::mutant::Mutation;
    use crate::script::{Script, Timeouts};
    use crate::trace::Trace;

    const A: Host = Host(0);
    const B: Host = Host(1);

    /// `a` was the leader. The lock is now free and all agents are frozen.
    fn without_agents() -> World {
        let mut world = World::new(Script::without_faults(1, Timeouts::FAST), Mutation::none(), Trace::Off);
        world.advance(Duration::from_secs(60));
        for member in &mut world.members {
            member.agent_state = RunState::Frozen;
            member.guard.alive = false;
        }
        world.dcs.delete_raw(keys::LEADER, world.now);
        world.dcs_changed();
        world
    }

    fn written_on(world: &World, host: Host) -> Option<BranchId> {
        world.pg.data(host).map(|(branch, _)| branch)
    }

    #[test]
    fn leader_branch_changes_when_the_holder_is_promoted() {
        let mut world = without_agents();
        assert_eq!(world.leader_branch(), written_on(&world, A));
        world.give_lock_to(B);
        assert_eq!(world.leader_branch(), written_on(&world, A), "b is still a standby");
        world.with_pg(|pg, now, _| pg.promote_manually(B, now));
        world.advance(Duration::from_secs(5));
        assert!(written_on(&world, A) != written_on(&world, B));
        assert_eq!(world.leader_branch(), written_on(&world, B));
    }

    #[test]
    fn promotion_without_the_lock_does_not_change_the_leader_branch() {
        let mut world = without_agents();
        world.with_pg(|pg, now, _| pg.promote_manually(B, now));
        world.advance(Duration::from_secs(5));
        assert_eq!(world.leader_branch(), written_on(&world, A));
        world.give_lock_to(B);
        assert_eq!(world.leader_branch(), written_on(&world, B));
    }

    #[test]
    fn published_branch_is_the_leader_branch_at_publication() {
        let mut world = without_agents();
        world.give_lock_to(B);
        world.with_pg(|pg, now, _| pg.promote_manually(B, now));
        world.advance(Duration::from_secs(5));
        assert_eq!(world.published_branch(), written_on(&world, A));
        world.dcs.put_raw(keys::STATUS, "{}", world.now);
        world.dcs_changed();
        assert_eq!(world.published_branch(), written_on(&world, B));
    }

    #[test]
    fn manual_failover_counts_until_another_member_takes_the_lock() {
        let mut world = without_agents();
        world.request_manual_failover(B);
        world.give_lock_to(B);
        world.dcs.delete_raw(keys::FAILOVER, world.now);
        world.dcs_changed();
        world.now = world.now + Duration::from_secs(60);
        assert!(world.is_requested_candidate(B) && world.won_by_manual_failover(B));
        world.give_lock_to(A);
        assert!(!world.won_by_manual_failover(A) && !world.won_by_manual_failover(B));
    }

    #[test]
    fn replaced_request_counts_for_retry_timeout() {
        let mut world = without_agents();
        world.request_manual_failover(B);
        world.request_manual_failover(A);
        assert!(world.is_requested_candidate(A) && world.is_requested_candidate(B));
        world.now = world.now + Duration::from_secs(60);
        assert!(world.is_requested_candidate(A) && !world.is_requested_candidate(B));
    }
}
