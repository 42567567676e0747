//! Invariant: a failover picks the member with the most WAL.
//!
//! The winner is compared with every member that was reachable, had a member key, and had not been affected by a fault
//! for a while. In synchronous mode only the members listed in `/sync` count.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::{CheckResult, Violation};
use crate::dcs::{Changed, Changes};
use crate::fault::{AffectedHosts, Fault};
use crate::wal::Point;
use crate::world::World;
use crate::{Host, Moment};

/// Longer than the time from a candidate's query to its peers until the DCS grants it the lock.
const QUIET_PERIOD: Duration = Duration::from_secs(6);

#[derive(Debug, Default)]
pub struct BestCandidate {
    active_faults: BTreeMap<usize, AffectedHosts>,
    quiet_since: BTreeMap<Host, Moment>,
    /// Each member's WAL position at the recent checks, as long as it has been healthy.
    healthy_positions: BTreeMap<Host, VecDeque<(Moment, Point)>>,
    /// Until then an operator's request may determine the next leader.
    requested_until: Option<Moment>,
    held: bool,
}

impl BestCandidate {
    pub fn on_fault_start(&mut self, number: usize, fault: &Fault, world: &World) {
        self.active_faults.insert(number, fault.affected_hosts());
        self.disturbed(fault.affected_hosts(), world);
    }

    pub fn on_fault_end(&mut self, number: usize, fault: &Fault, world: &World) {
        self.active_faults.remove(&number);
        self.disturbed(fault.affected_hosts(), world);
    }

    fn disturbed(&mut self, affected: AffectedHosts, world: &World) {
        let hosts: BTreeSet<Host> = world.hosts().filter(|host| affected.includes(*host)).collect();
        self.healthy_positions.retain(|host, _| !hosts.contains(host));
        self.quiet_since.extend(hosts.into_iter().map(|host| (host, world.now)));
    }

    fn is_undisturbed(&self, host: Host, world: &World) -> bool {
        let since = self.quiet_since.get(&host).is_none_or(|since| world.now.since(*since) >= QUIET_PERIOD);
        since && !self.active_faults.values().any(|affected| affected.includes(host))
    }

    pub fn operator_intervened(&mut self, world: &World) {
        self.requested_until =
            Some(world.now + super::one_primary::intervention_grace_period(world) + Duration::from_secs(60));
    }

    pub fn check(&mut self, world: &World) {
        for host in world.hosts() {
            match world.pg.data(host).filter(|_| is_healthy(host, world)) {
                Some(point) => self.healthy_positions.entry(host).or_default().push_back((world.now, point)),
                None => drop(self.healthy_positions.remove(&host)),
            }
        }
        for samples in self.healthy_positions.values_mut() {
            while samples.get(1).is_some_and(|(at, _)| world.now.since(*at) >= QUIET_PERIOD) {
                samples.pop_front();
            }
        }
    }

    /// The position that the member has had for so long that every candidate must have seen it.
    fn settled_position(&self, host: Host, world: &World) -> Option<Point> {
        let (at, point) = self.healthy_positions.get(&host)?.front()?;
        (world.now.since(*at) >= QUIET_PERIOD).then_some(*point)
    }

    /// The winner is checked like one that has found the lock free.
    pub fn on_takeover(&mut self) {
        self.held = false;
    }

    pub fn dcs_changed(&mut self, changes: &Changes, world: &World) -> CheckResult {
        if changes.has(Changed::Failover) {
            self.operator_intervened(world);
        }
        if !changes.has(Changed::Leader) {
            return Ok(());
        }
        let holder = world.lock_holder();
        let was_free = !std::mem::replace(&mut self.held, holder.is_some());
        holder.filter(|_| was_free).map_or(Ok(()), |holder| self.check_new_holder(holder, world))
    }

    fn check_new_holder(&self, holder: Host, world: &World) -> CheckResult {
        // A failover request stays in force until a member can read it, however long that takes.
        let recently = self.requested_until.is_some_and(|until| world.now < until);
        let requested = recently || world.is_requested_candidate(holder) || world.is_paused();
        // In a standby cluster the source still has any WAL that the new leader lacks.
        let follows = world.current_source().is_some();
        if requested || follows || world.pg.is_writable(holder) || !self.is_undisturbed(holder, world) {
            return Ok(());
        }
        let Some(here) = world.pg.data(holder) else { return Ok(()) };
        let has_more = |other: &Host| {
            let there = self.settled_position(*other, world).filter(|_| self.is_undisturbed(*other, world));
            let more = there.filter(|there| world.pg.wal().is_ancestor(here, *there) && here.1 < there.1);
            let has_diverged =
                || world.current_history().is_some_and(|current| world.pg.targets_other_timeline(*other, current));
            more.is_some_and(|there| !is_on_abandoned_branch(there, world)) && !has_diverged()
        };
        let counts_in_race = |other: &Host| world.counts_in_race(*other) && !world.is_switched_away(*other);
        match world.hosts().filter(|other| *other != holder && counts_in_race(other)).find(has_more) {
            None => Ok(()),
            Some(other) => {
                let detail = format!("{} took the lock although {} had more WAL", holder.name(), other.name());
                Err(Violation::new("best candidate wins", detail))
            }
        }
    }
}

/// Whether the member's vote counts: its agent replies, its PostgreSQL reports all its WAL, it has a member key, and it
/// is neither tagged `nofailover` nor has just taken its name from a twin.
fn is_healthy(host: Host, world: &World) -> bool {
    let member = &world.members[host.0];
    let answers = member.agent().is_some() && member.is_responsive();
    let has_member_key = || world.dcs.raw(&["members/", world.pg.member_name(host)].concat()).is_some();
    answers
        && !world.is_tagged(host)
        && !world.has_succeeded_twin(host)
        && world.pg.reports_all_wal(host)
        && has_member_key()
}

/// Whether this WAL has diverged from the history of the last leader, or of the standby cluster's source. Such WAL is
/// of no use, whether or not its member knows that.
fn is_on_abandoned_branch(point: Point, world: &World) -> bool {
    let wal = world.pg.wal();
    world.current_history().is_some_and(|current| !wal.is_ancestor(point, current) && !wal.is_ancestor(current, point))
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{A, B, C, promote, with_b_behind};
    use super::*;
    use crate::member::RunState;

    /// `a` is down. `c` has all of its WAL, and `b` does not.
    fn without_a() -> (BestCandidate, World) {
        let mut world = with_b_behind();
        world.with_pg(|pg, now, _| pg.kill_postmaster(A, now));
        for host in [B, C] {
            world.members[host.0].agent_state = RunState::Running;
            world.dcs.put_raw(&format!("members/{}", host.name()), "{}", world.now);
        }
        let mut invariant = BestCandidate::default();
        for _ in 0..8 {
            invariant.check(&world);
            world.now = world.now + Duration::from_secs(1);
        }
        (invariant, world)
    }

    #[test]
    fn new_holder_must_have_the_most_wal() {
        let (invariant, world) = without_a();
        assert_eq!(invariant.check_new_holder(C, &world), Ok(()));
        assert!(invariant.check_new_holder(B, &world).is_err());
    }

    #[test]
    fn status_message_does_not_exempt_a_member() {
        let (invariant, mut world) = without_a();
        let mut report = (**world.members[C.0].report.as_ref().expect("the agent has published a report")).clone();
        report.diagnosis.hint = Some("reinitialize this member".to_owned());
        world.members[C.0].report = Some(report.into());
        assert!(invariant.check_new_holder(B, &world).is_err());
    }

    #[test]
    fn wal_on_an_abandoned_branch_does_not_count() {
        let mut world = with_b_behind();
        world.with_pg(|pg, now, _| pg.kill_postmaster(A, now));
        let is_usable = |host, world: &World| !is_on_abandoned_branch(world.pg.data(host).expect("it has data"), world);
        assert!(is_usable(B, &world) && is_usable(C, &world), "a was the last leader");
        promote(&mut world, B);
        world.give_lock_to(B);
        assert!(is_usable(B, &world) && !is_usable(C, &world));
    }

    #[test]
    fn operator_intervention_is_exempt() {
        let (mut invariant, world) = without_a();
        invariant.operator_intervened(&world);
        assert_eq!(invariant.check_new_holder(B, &world), Ok(()));
    }

    #[test]
    fn pending_manual_failover_exempts_only_its_candidate() {
        let (invariant, mut world) = without_a();
        world.request_manual_failover(C);
        assert!(invariant.check_new_holder(B, &world).is_err());
        world.request_manual_failover(B);
        assert_eq!(invariant.check_new_holder(B, &world), Ok(()));
    }

    #[test]
    fn recently_disturbed_member_does_not_count() {
        let (mut invariant, world) = without_a();
        invariant.on_fault_start(0, &Fault::KillGuard(A), &world);
        assert!(invariant.check_new_holder(B, &world).is_err());
        invariant.on_fault_start(1, &Fault::FreezeAgent(C), &world);
        invariant.on_fault_end(1, &Fault::FreezeAgent(C), &world);
        assert_eq!(invariant.check_new_holder(B, &world), Ok(()));
    }
}
