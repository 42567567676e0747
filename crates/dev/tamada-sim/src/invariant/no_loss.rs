//! Invariant: a switchover loses no acknowledged commit, and neither does a failover in synchronous or quorum mode.
//!
//! In a switchover the former leader stops cleanly, waits for a successor that has all its WAL, and then releases the
//! lock. In synchronous mode the commit waited for a standby listed in `/sync`, and only such a standby may be
//! promoted, unless an operator names another member.

use std::collections::BTreeSet;
use std::time::Duration;

use tamada_model::{FailoverKind, Job, KeyVersion, Lsn};
use tamada_wire::keys;

use super::{CheckResult, Violation, clones};
use crate::dcs::{Changed, Changes};
use crate::fault::DeletedKey;
use crate::ledger::Acknowledged;
use crate::postgres::PgEvent;
use crate::script::Script;
use crate::wal::{CHECKPOINT, Point, WriteId};
use crate::world::World;
use crate::{Host, Moment};

/// How long a caught-up successor has to take the lock. If it fails within that time, what follows is an ordinary
/// failover.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub struct NoLoss {
    /// The leader that is stopping for a switchover.
    stopping: Option<Host>,
    /// The former leader, the end of its WAL, and when it released the lock.
    handed_over: Option<(Host, Point, Moment)>,
    /// A member has taken the lock since that release.
    taken: bool,
    /// When a data directory was last removed. It may have belonged to the successor, which had just caught up.
    removed: Option<Moment>,
    /// Members on which an operator has run `pg_ctl promote`.
    promoted_manually: BTreeSet<Host>,
    /// Members that were promoted manually without the lock, and not rewound since. By LSN they may appear to be ahead
    /// of the successor that a switchover waited for. This is a known limitation.
    unlocked_primaries: BTreeSet<Host>,
    /// Manually promoted members that have not written `/sync` since. The key does not list their synchronous standbys.
    sync_key_pending: BTreeSet<Host>,
    /// Writes without a guarantee: those acknowledged by a member in `sync_key_pending`, by a primary that has not yet
    /// read that its cluster was demoted, or while synchronous mode was off.
    exempt_writes: BTreeSet<WriteId>,
    /// Writes before this one have no guarantee either. A manually promoted member or the candidate of a manual
    /// failover has taken the lock since, and may lack them.
    exempt_before: WriteId,
    /// The script lets operators end the guarantee, by turning synchronous mode off or deleting `/sync`.
    sync_may_be_disabled: bool,
    /// When the guarantee was last seen to be off.
    lapsed: Option<Moment>,
    /// The version of `/sync` after the DCS lost data, until the key is written again. The inner `None`: no key.
    restored_sync: Option<Option<KeyVersion>>,
}

impl NoLoss {
    pub fn new(script: &Script) -> Self {
        Self { sync_may_be_disabled: script.may_disable_sync(), ..Self::default() }
    }

    /// The guarantee needs both synchronous mode and a `/sync` key that restricts the candidates.
    fn is_in_force(&self, world: &World) -> bool {
        !self.sync_may_be_disabled || world.is_synchronous() && world.sync_key().is_some()
    }

    pub fn on_job_start(&mut self, host: Host, job: &Job) {
        match job {
            Job::Stop(stop) if stop.purpose.starts_with("switchover") => self.stopping = Some(host),
            Job::Promote { .. } | Job::StartPrimary { .. } if self.stopping == Some(host) => self.forget_switchover(),
            // The leader has abandoned the switchover and kept the lock.
            Job::StartStandby { .. } if self.stopping == Some(host) => self.stopping = None,
            _ => {}
        }
    }

    fn forget_switchover(&mut self) {
        self.stopping = None;
        self.handed_over = None;
    }

    /// An agent that shuts down releases the lock whether or not a successor has caught up.
    pub fn on_agent_shutdown(&mut self, host: Host) {
        if self.stopping == Some(host) {
            self.forget_switchover();
        }
    }

    /// The agent exited before it released the lock. The next agent knows nothing of the switchover: it starts over or,
    /// in pause, treats the stopped PostgreSQL as crashed.
    pub fn on_agent_exit(&mut self, host: Host) {
        self.stopping.take_if(|stopping| *stopping == host);
    }

    /// The guarantee of a switchover ends when an operator interferes.
    pub fn operator_intervened(&mut self) {
        self.forget_switchover();
    }

    pub fn on_site_role_change(&mut self, world: &World) {
        self.forget_switchover();
        self.exempt_before = next_write(world);
    }

    pub fn on_dcs_data_lost(&mut self, world: &World) {
        self.restored_sync = Some(world.dcs.version(keys::SYNC));
    }

    /// A standby that acts on a restored `/sync` may lack commits, if its agent neither saw the lost data nor has read
    /// a member key that reports the loss. This is a known limitation.
    fn exempt_if_unaware(&mut self, host: Host, world: &World) {
        let read = world.members[host.0].agent().and_then(|agent| agent.cluster());
        if !read.is_some_and(|cluster| cluster.is_sync_outdated()) {
            self.exempt_before = next_write(world);
        }
    }

    /// The promotion may take a while. A switchover during that time has another successor.
    pub fn on_manual_promotion(&mut self, host: Host) {
        self.promoted_manually.insert(host);
        self.sync_key_pending.insert(host);
    }

    /// If the request is deleted while the leader still holds the lock, the switchover was abandoned. A later release,
    /// for example because of a hung disk, starts an ordinary failover.
    pub fn dcs_changed(&mut self, changes: &Changes, world: &World) {
        let discards = |host: &Host| self.sync_key_pending.contains(host) || world.won_by_manual_failover(*host);
        let is_discarded = world.hosts().filter(|host| holds_lock(*host, world)).any(|host| discards(&host));
        if !self.is_in_force(world) {
            self.lapsed = Some(world.now);
        }
        // The member that takes the lock may have read the DCS while the guarantee was off.
        let one_cycle = Duration::from_secs_f64(world.script.settings.retry_timeout) + HANDOVER_TIMEOUT;
        let has_lapsed = self.lapsed.is_some_and(|at| world.now.since(at) < one_cycle);
        if is_discarded || changes.has(Changed::Leader) && has_lapsed {
            self.exempt_before = next_write(world);
        }
        if self.restored_sync.take_if(|restored| *restored != world.dcs.version(keys::SYNC)).is_some()
            && let Some(standby) = world.lock_holder().filter(|holder| !world.pg.is_primary(*holder))
        {
            self.exempt_if_unaware(standby, world);
        }
        if changes.has(Changed::Sync) {
            let key = world.dcs.raw(keys::SYNC).map(|text| keys::parse_sync(text.as_bytes()));
            let leader = key.and_then(|key| key.leader);
            // A new leader first rewrites the key unchanged, and the key may name the manually promoted member. So that
            // member must also hold the lock.
            let settled =
                |host: Host| leader.as_ref().is_some_and(|leader| leader.as_str() == world.pg.member_name(host));
            self.sync_key_pending.retain(|host| !settled(*host) || !holds_lock(*host, world));
        }
        // The successor has lost the lock again, so what follows is an ordinary failover.
        if changes.has(Changed::Leader) {
            match world.dcs.leader() {
                Some(_) => self.taken = true,
                None if self.taken => self.handed_over = None,
                None => {}
            }
        }
        let request = world.dcs.raw(keys::FAILOVER).and_then(|text| keys::parse_failover(text.as_bytes()));
        if changes.has(Changed::Failover) {
            match request.map(|request| request.kind()) {
                None => drop(self.stopping.take_if(|host| holds_lock(*host, world))),
                // An operator has replaced the switchover with a manual failover.
                Some(FailoverKind::ManualFailover) => self.handed_over = None,
                Some(_) => {}
            }
        }
    }

    /// The leader released the lock; it did not expire. In a switchover, another member must now have all its WAL,
    /// except for the shutdown checkpoint.
    pub fn on_lock_released(&mut self, host: Host, world: &World) -> CheckResult {
        let stopped = self.stopping.take() == Some(host) && !world.pg.is_writable(host);
        // A standby leader has no writes of its own.
        let stopped = stopped && world.current_source().is_none();
        self.handed_over = world.pg.data(host).filter(|_| stopped).map(|point| (host, point, world.now));
        self.taken = false;
        // An operator who has requested a manual failover in the meantime accepts the loss.
        let text = world.dcs.raw(keys::FAILOVER).unwrap_or_default();
        let accepted = keys::parse_failover(text.as_bytes()).is_some_and(|request| request.leader.is_none());
        let Some((_, (branch, end), _)) = self.handed_over.filter(|_| !accepted) else { return Ok(()) };
        let needed = (branch, Lsn::new(end.bytes().saturating_sub(CHECKPOINT)));
        let has_all = |other: Host| world.pg.data(other).is_some_and(|there| world.pg.wal().is_ancestor(needed, there));
        let had_all = self.removed.is_some_and(|at| world.now.since(at) < HANDOVER_TIMEOUT);
        if had_all || world.hosts().filter(|other| *other != host).any(has_all) {
            return Ok(());
        }
        let detail = format!("{} released the lock in a switchover, but no other member has all its WAL", host.name());
        Err(Violation::new("no lost commit", detail))
    }

    pub fn on_pg_event(&mut self, event: &PgEvent, world: &World) -> CheckResult {
        match event {
            PgEvent::PostmasterGone { host } => drop(self.promoted_manually.remove(host)),
            PgEvent::Rewound { host, .. } => drop(self.unlocked_primaries.remove(host)),
            PgEvent::Removed { host, .. } => {
                self.unlocked_primaries.remove(host);
                self.removed = Some(world.now);
            }
            _ => {}
        }
        if let PgEvent::Acked { write, host, .. } = event
            && (self.sync_key_pending.contains(host) || world.current_source().is_some() || !self.is_in_force(world))
        {
            self.exempt_writes.insert(*write);
        }
        let PgEvent::Promoted { host, branch } = event else {
            return Ok(());
        };
        if self.promoted_manually.remove(host) && !holds_lock(*host, world) {
            self.unlocked_primaries.insert(*host);
            return Ok(());
        }
        // The host was suspended during the promotion. Its guard stops it before it can become the leader.
        if world.just_resumed(*host) {
            return Ok(());
        }
        if self.restored_sync.is_some() {
            self.exempt_if_unaware(*host, world);
        }
        if clones::is_like_a_snapshot(*host, world) {
            self.exempt_before = next_write(world);
        }
        let wal = world.pg.wal();
        let here = (*branch, wal.branch(*branch).end);
        let is_wanted = world.won_by_manual_failover(*host) || self.unlocked_primaries.remove(host);
        let counts = |from: Host, at: Moment| from != *host && world.now.since(at) < HANDOVER_TIMEOUT && !is_wanted;
        let handed_over = self.handed_over.take().filter(|(from, _, at)| counts(*from, *at));
        // If neither `/initialize` nor `/status` exists, members without data bootstrap a new cluster, whatever
        // unreachable members have.
        let cluster_keys_deleted =
            [DeletedKey::Initialize, DeletedKey::Status].into_iter().all(|key| world.script.deletes_key(key));
        let root = |at| wal.path(at).last().map(|(branch, _)| branch);
        let rebootstrapped = |write: &Acknowledged| cluster_keys_deleted && root(write.end) < root(here);
        let guaranteed = |write: &Acknowledged| {
            let waited = write.synchronous && write.id >= self.exempt_before;
            waited && !self.exempt_writes.contains(&write.id)
                || handed_over.is_some_and(|(_, end, _)| wal.is_ancestor(write.end, end))
        };
        // Older writes were checked at earlier promotions.
        let mut lost = world.ledger.newest().take(500).filter(|write| !wal.is_ancestor(write.end, here));
        match lost.find(|write| guaranteed(write) && !rebootstrapped(write)) {
            None => Ok(()),
            Some(write) => {
                let (by, to) = (write.host.name(), host.name());
                let how = if write.synchronous { "synchronously " } else { "" };
                let detail =
                    format!("write {} was acknowledged {how}by {by}, but {to} was promoted without it", write.id);
                Err(Violation::new("no lost commit", detail))
            }
        }
    }
}

fn next_write(world: &World) -> WriteId {
    world.ledger.newest().next().map_or(0, |write| write.id + 1)
}

fn holds_lock(host: Host, world: &World) -> bool {
    world.lock_holder() == Some(host)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tamada_model::{CheckpointFirst, Stop, StopMode};

    use super::super::fixtures::{A, B, C, promote, with_b_behind};
    use super::*;
    use crate::ledger::WriteStatus;

    fn promoted(world: &mut World, host: Host) -> PgEvent {
        promote(world, host);
        let (branch, _) = world.pg.data(host).expect("it is a primary");
        PgEvent::Promoted { host, branch }
    }

    fn stop_for_a_switchover() -> Job {
        Job::Stop(Stop {
            mode: StopMode::Fast,
            checkpoint: CheckpointFirst::Yes,
            timeout: None,
            report_shutdown: true,
            purpose: "switchover".into(),
        })
    }

    /// `a` has stopped for a switchover.
    fn stopped(invariant: &mut NoLoss, world: &mut World) {
        invariant.on_job_start(A, &stop_for_a_switchover());
        world.with_pg(|pg, now, _| pg.stop_manually(A, StopMode::Fast, now));
        world.advance(Duration::from_secs(10));
    }

    /// `a` has stopped for a switchover and released the lock.
    fn handed_over(invariant: &mut NoLoss, world: &mut World) {
        stopped(invariant, world);
        assert_eq!(invariant.on_lock_released(A, world), Ok(()), "c has everything");
    }

    #[test]
    fn switchover_to_a_lagging_member_is_a_violation() {
        for (to, holds) in [(B, false), (C, true)] {
            let (mut world, mut invariant) = (with_b_behind(), NoLoss::default());
            handed_over(&mut invariant, &mut world);
            let event = promoted(&mut world, to);
            assert_eq!(invariant.on_pg_event(&event, &world).is_ok(), holds, "{to:?}");
        }
    }

    #[test]
    fn switchover_release_needs_a_caught_up_member() {
        let (mut world, mut invariant) = (with_b_behind(), NoLoss::default());
        stopped(&mut invariant, &mut world);
        world.with_pg(|pg, now, _| pg.wipe_data(C, now));
        assert!(invariant.on_lock_released(A, &world).is_err());
    }

    #[test]
    fn failover_may_lose_asynchronous_commits() {
        let (mut world, mut invariant) = (with_b_behind(), NoLoss::default());
        let event = promoted(&mut world, B);
        assert_eq!(invariant.on_pg_event(&event, &world), Ok(()));
    }

    #[test]
    fn failover_must_not_lose_synchronous_commits() {
        let (mut world, mut invariant) = (with_b_behind(), NoLoss::default());
        let end = world.pg.data(A).expect("the primary has data");
        let write = world.ledger.begin(0, world.now);
        world.ledger.settle(write, WriteStatus::Acknowledged { host: A, at: world.now, end, synchronous: true });
        let event = promoted(&mut world, B);
        assert!(invariant.on_pg_event(&event, &world).is_err());
    }

    #[test]
    fn shutdown_during_a_switchover_is_exempt() {
        let (mut world, mut invariant) = (with_b_behind(), NoLoss::default());
        invariant.on_job_start(A, &stop_for_a_switchover());
        invariant.on_agent_shutdown(A);
        world.with_pg(|pg, now, _| pg.stop_manually(A, StopMode::Fast, now));
        world.advance(Duration::from_secs(10));
        assert_eq!(invariant.on_lock_released(A, &world), Ok(()));
        let event = promoted(&mut world, B);
        assert_eq!(invariant.on_pg_event(&event, &world), Ok(()));
    }

    #[test]
    fn agent_crash_before_the_release_is_a_failover() {
        let (mut world, mut invariant) = (with_b_behind(), NoLoss::default());
        stopped(&mut invariant, &mut world);
        invariant.on_agent_exit(A);
        assert_eq!(invariant.on_lock_released(A, &world), Ok(()));
        let event = promoted(&mut world, B);
        assert_eq!(invariant.on_pg_event(&event, &world), Ok(()));
    }

    #[test]
    fn abandoned_switchover_is_exempt() {
        let (mut world, mut invariant) = (with_b_behind(), NoLoss::default());
        invariant.on_job_start(A, &stop_for_a_switchover());
        world.with_pg(|pg, now, _| pg.stop_manually(A, StopMode::Fast, now));
        world.dcs.put_raw("leader", "a", world.now);
        world.dcs.put_raw("failover", "{}", world.now);
        invariant.dcs_changed(&world.dcs.take_changes(), &world);
        world.advance(Duration::from_secs(10));
        assert_eq!(invariant.on_lock_released(A, &world), Ok(()));
        let event = promoted(&mut world, B);
        assert_eq!(invariant.on_pg_event(&event, &world), Ok(()));
    }

    #[test]
    fn manual_promotion_is_exempt_only_without_the_lock() {
        for (holder, exempt) in [("c", true), ("b", false)] {
            let (mut world, mut invariant) = (with_b_behind(), NoLoss::default());
            invariant.on_manual_promotion(B);
            handed_over(&mut invariant, &mut world);
            world.dcs.put_raw("leader", holder, world.now);
            let event = promoted(&mut world, B);
            assert_eq!(invariant.on_pg_event(&event, &world).is_ok(), exempt, "{holder}");
        }
    }

    #[test]
    fn manual_failover_candidate_is_exempt_after_a_switchover() {
        for (named, holds) in [(B, true), (C, false)] {
            let (mut world, mut invariant) = (with_b_behind(), NoLoss::default());
            handed_over(&mut invariant, &mut world);
            world.request_manual_failover(named);
            world.give_lock_to(B);
            let event = promoted(&mut world, B);
            assert_eq!(invariant.on_pg_event(&event, &world).is_ok(), holds, "{named:?}");
        }
    }

    #[test]
    fn switchover_interrupted_by_an_operator_is_exempt() {
        let (mut world, mut invariant) = (with_b_behind(), NoLoss::default());
        handed_over(&mut invariant, &mut world);
        invariant.operator_intervened();
        let event = promoted(&mut world, B);
        assert_eq!(invariant.on_pg_event(&event, &world), Ok(()));
    }
}
