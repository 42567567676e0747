//! Starts and ends the script's faults.

use std::time::Duration;

use tamada_core::Event;
use tamada_model::MemberName;

use super::{Resume, SimEvent, World};
use crate::dcs::DcsModel;
use crate::fault::{AffectedHosts, Cue, DeletedKey, Fault, Operation, RemoteSiteFault, Snapshot, Trigger};
use crate::member::RunState;
use crate::net::{Endpoint, LinkFault, Rule};
use crate::{Host, Moment};

impl World {
    pub(super) fn fault_is_due(&mut self, number: usize) {
        match self.script.faults[number].trigger {
            Trigger::AtTime => self.fault_begins(number),
            Trigger::After(..) => self.awaiting_cue.push(number),
        }
    }

    /// Starts the faults that wait for this cue. Each fault starts only once.
    pub(super) fn cue(&mut self, given: Cue) {
        if self.awaiting_cue.is_empty() {
            return;
        }
        for number in std::mem::take(&mut self.awaiting_cue) {
            match self.script.faults[number].trigger {
                Trigger::After(cue, later) if cue == given => {
                    self.queue.put(self.now + later, SimEvent::FaultStart(number))
                }
                Trigger::After(..) | Trigger::AtTime => self.awaiting_cue.push(number),
            }
        }
    }

    pub(super) fn fault_begins(&mut self, number: usize) {
        // The cue came after the end of the fault period.
        if self.now >= Moment::new(self.script.faults_end) {
            return;
        }
        if let (Fault::OnLeader(fault), Some(leader)) = (&self.script.faults[number].fault, self.lock_holder()) {
            self.script.faults[number].fault = fault.on(leader);
        }
        let planned = self.script.faults[number].clone();
        self.trace.record(self.now, None, || format!("FAULT {number}: {:?} for {:?}", planned.fault, planned.duration));
        if !self.can_happen(&planned.fault) {
            return;
        }
        self.with_invariants(|invariants, world| invariants.fault_begins(number, &planned.fault, world));
        let over = (self.now + planned.duration).min(Moment::new(self.script.faults_end)).max(self.now);
        self.queue.put(over, SimEvent::FaultEnd(number));
        self.pg.set_time(self.now);
        self.schedule_probes();
        match planned.fault {
            Fault::FreezeAgent(host) => self.members[host.0].agent_state = RunState::Frozen,
            Fault::KillAgent(host) => {
                self.members[host.0].held_down += 1;
                self.kill_agent(host, "is killed");
            }
            Fault::StopAgent(host) => {
                self.members[host.0].held_down += 1;
                self.with_invariants(|invariants, _| invariants.on_agent_shutdown(host));
                self.deliver_later(host, Duration::ZERO, Event::Shutdown);
            }
            Fault::KillGuard(host) => self.kill_guard(host),
            Fault::Suspend(host) => self.suspend(host),
            Fault::PowerOff(host) => self.power_off(host),
            Fault::Blackout => {
                self.hosts().for_each(|host| self.power_off(host));
                self.dcs_faults.down += 1;
            }
            Fault::StepWallClock(host, by) => self.members[host.0].clock.wall_error += by,
            Fault::CloneHost(_) => self.clone_host(),
            Fault::Revert(host, _) => drop(self.snapshots.insert(number, self.pg.snapshot(host))),
            Fault::KillPostgres(host) => self.with_pg(|pg, now, _| pg.kill_postmaster(host, now)),
            Fault::CrashBackend(host) => self.with_pg(|pg, now, _| pg.crash_backend(host, now)),
            Fault::FreezePostgres(host) => self.pg.freeze(host),
            Fault::HangPostgres(host) => self.pg.hang(host, over),
            Fault::StopCheckpointer(host) => self.pg.stop_checkpointer(host, true, self.now),
            Fault::SlowHost(host, factor) => self.pg.slow(host, factor, self.now),
            Fault::FullDisk(host) => self.pg.disk_full(host, true),
            Fault::StartsFail(host) => self.pg.starts_fail(host, 3),
            Fault::SlowShutdown(host) => self.pg.set_shutdown_time(host, Some(planned.duration), self.now),
            Fault::PromotionHangs(host) => self.pg.promotion_hangs(host, true),
            Fault::ReplayLag(host) => self.pg.replay_lag(host, planned.duration, self.now),
            Fault::ClonesFail(host) => self.pg.clones_fail(host, 3),
            Fault::RewindsFail(host) => self.pg.rewinds_fail(host, 3),
            Fault::LoseWal(host) => self.pg.lose_wal(host),
            Fault::LoseData(host) => self.lose_data(host),
            Fault::Net(rule) => self.net.add_rule(number, rule),
            Fault::DcsDown => self.dcs_faults.down += 1,
            Fault::DcsDisksStall => self.dcs_faults.stalled += 1,
            Fault::DcsSlow(most) => self.dcs_faults.slow = most,
            Fault::DcsDropsReplies => self.dcs_faults.drops_replies += 1,
            Fault::DcsElection => self.dcs.new_leader(self.now),
            Fault::IsolateLeader => self.isolate_leader(number),
            Fault::FalseAlarm(host) => drop(self.detectors.false_alarms.insert(number, host)),
            // There is no leader.
            Fault::OnLeader(_) => {}
            Fault::DeleteKey(key) => self.remove_from_dcs(|dcs, now| dcs.delete_raw(&key.key(), now)),
            Fault::EndLockSession => self.remove_from_dcs(DcsModel::end_lock_session),
            Fault::WipeDcs => self.lose_dcs_data(DcsModel::wipe),
            Fault::RestoreDcs => self.dcs_faults.backups.push((number, self.dcs.snapshot())),
            Fault::RemoteSiteFault(what) => self.remote_site_fault(what),
            Fault::Operator(operation) => self.operator(number, operation),
        }
    }

    pub(super) fn fault_ends(&mut self, number: usize) {
        let planned = self.script.faults[number].clone();
        self.trace.record(self.now, None, || format!("FAULT {number} ends: {:?}", planned.fault));
        self.with_invariants(|invariants, world| invariants.fault_ends(number, &planned.fault, world));
        match planned.fault {
            Fault::FreezeAgent(host) => {
                self.members[host.0].agent_state = RunState::Running;
                self.thaw(host);
            }
            Fault::KillAgent(host) | Fault::StopAgent(host) => {
                self.members[host.0].held_down -= 1;
                self.start_again(host);
            }
            Fault::Suspend(host) => self.wake(host),
            Fault::PowerOff(host) => self.power_on(host),
            Fault::CloneHost(_) => self.notice_clone(),
            Fault::Revert(host, kind) => self.revert(number, host, kind),
            Fault::Blackout => {
                let mut parts: Vec<Resume> = self.hosts().map(Resume::Host).collect();
                parts.push(Resume::Dcs);
                for part in parts {
                    let after = self.rng.between(Duration::ZERO, Duration::from_secs(20));
                    self.queue.put(self.now + after, SimEvent::Resume(part));
                }
            }
            // On a suspended host PostgreSQL stays frozen.
            Fault::StopCheckpointer(host) => self.pg.stop_checkpointer(host, false, self.now),
            Fault::FreezePostgres(host) if self.members[host.0].host_state == RunState::Frozen => {}
            Fault::FreezePostgres(host) => self.with_pg(|pg, now, _| pg.thaw(host, now)),
            Fault::SlowHost(host, _) => self.pg.slow(host, 1, self.now),
            Fault::FullDisk(host) => self.pg.disk_full(host, false),
            Fault::StartsFail(host) => self.pg.starts_fail(host, 0),
            Fault::SlowShutdown(host) => self.pg.set_shutdown_time(host, None, self.now),
            Fault::PromotionHangs(host) => self.pg.promotion_hangs(host, false),
            Fault::ReplayLag(host) => self.pg.replay_lag(host, Duration::ZERO, self.now),
            Fault::ClonesFail(host) => self.pg.clones_fail(host, 0),
            Fault::RewindsFail(host) => self.pg.rewinds_fail(host, 0),
            Fault::Net(_) | Fault::IsolateLeader => self.net.remove_rules(number),
            Fault::FalseAlarm(_) => drop(self.detectors.false_alarms.remove(&number)),
            Fault::RestoreDcs => {
                let backup = self.dcs_faults.backups.extract_if(.., |(fault, _)| *fault == number).next();
                backup.inspect(|(_, backup)| self.lose_dcs_data(|dcs, now| dcs.restore(backup, now)));
            }
            Fault::DcsDown => self.dcs_faults.down -= 1,
            Fault::DcsDisksStall => self.dcs_faults.stalled -= 1,
            Fault::DcsSlow(_) => self.dcs_faults.slow = Duration::ZERO,
            Fault::DcsDropsReplies => self.dcs_faults.drops_replies -= 1,
            Fault::RemoteSiteFault(RemoteSiteFault::PowerOff) => self.power_on_remote_site(),
            Fault::Operator(Operation::Pause) => self.resume_cluster(),
            Fault::Operator(Operation::SetTtl { .. }) => self.restore_timeouts(),
            Fault::Operator(Operation::SetSynchronous(_)) => self.set_synchronous(self.script.synchronous),
            Fault::Operator(Operation::Failsafe(_)) => self.set_failsafe(self.script.failsafe),
            Fault::Operator(Operation::FastFailover(_)) => self.set_fast_failover(self.script.fast_failover),
            Fault::Operator(Operation::Tag { host, .. }) => self.untag(host),
            Fault::KillGuard(_)
            | Fault::StepWallClock(..)
            | Fault::KillPostgres(_)
            | Fault::CrashBackend(_)
            | Fault::HangPostgres(_)
            | Fault::LoseWal(_)
            | Fault::LoseData(_)
            | Fault::DcsElection
            | Fault::OnLeader(_)
            | Fault::DeleteKey(_)
            | Fault::EndLockSession
            | Fault::WipeDcs
            | Fault::RemoteSiteFault(_)
            | Fault::Operator(
                Operation::Switchover { .. }
                | Operation::Failover { .. }
                | Operation::PromoteCluster
                | Operation::DemoteCluster
                | Operation::Restart(_)
                | Operation::Reinitialize(_)
                | Operation::Remove(_)
                | Operation::PgCtlPromote(_)
                | Operation::PgCtlStop(_),
            ) => {}
        }
    }

    /// Skips faults of a host that does not exist, and those that no agent could survive. An agent and its guard fail together only if there is a kernel
    /// watchdog. `/initialize` is not deleted while there is no leader to rewrite it, because only an operator could
    /// repair that.
    fn can_happen(&self, fault: &Fault) -> bool {
        if fault.deletes(DeletedKey::Initialize) && self.dcs.leader().is_none() {
            return false;
        }
        // A primary in quorum failsafe mode relies on `/sync`, and the other members would no longer know its content.
        if fault.deletes(DeletedKey::Sync) && self.has_failsafe_by_quorum() {
            return false;
        }
        if let AffectedHosts::These([Some(host), None]) = fault.affected_hosts()
            && !matches!(fault, Fault::Net(_))
            && !self.is_present(host)
        {
            return false;
        }
        let Some(member) = fault.target_host().map(|host| &self.members[host.0]) else {
            return true;
        };
        let leaves_agent_or_guard = match fault {
            Fault::KillGuard(_) => member.is_responsive(),
            Fault::KillAgent(_) | Fault::FreezeAgent(_) => member.guard.alive,
            _ => true,
        };
        (leaves_agent_or_guard || self.script.has_watchdog) && member.host_state == RunState::Running
    }

    fn isolate_leader(&mut self, number: usize) {
        let Some(leader) = self.lock_holder().map(Endpoint::Host) else { return };
        for other in self.hosts().map(Endpoint::Host).chain([Endpoint::Dcs]).filter(|other| *other != leader) {
            for (from, to) in [(leader, other), (other, leader)] {
                self.net
                    .add_rule(number, Rule { from: Some(from), to: Some(to), traffic: None, fault: LinkFault::Cut });
            }
        }
    }

    fn remove_from_dcs(&mut self, remove: impl FnOnce(&mut DcsModel, Moment)) {
        self.with_invariants(|invariants, world| invariants.on_keys_removed(world));
        remove(&mut self.dcs, self.now);
        self.dcs_changed();
    }

    fn lose_dcs_data(&mut self, lose: impl FnOnce(&mut DcsModel, Moment)) {
        self.with_invariants(|invariants, world| invariants.on_keys_removed(world));
        lose(&mut self.dcs, self.now);
        self.with_invariants(|invariants, world| invariants.on_dcs_data_lost(world));
        self.dcs_changed();
    }

    fn suspend(&mut self, host: Host) {
        if self.members[host.0].host_state == RunState::Running {
            self.members[host.0].host_state = RunState::Frozen;
            self.pg.freeze(host);
        }
    }

    fn wake(&mut self, host: Host) {
        if self.members[host.0].host_state == RunState::Frozen {
            self.with_pg(|pg, now, _| pg.thaw(host, now));
            self.members[host.0].host_state = RunState::Running;
            self.members[host.0].resumed_at = Some(self.now);
            self.thaw(host);
        }
    }

    /// Wipes the data only if another eligible member has all of it intact. Nothing could recover the last copy.
    fn lose_data(&mut self, host: Host) {
        let has_all = |other: Host| {
            let points = self.pg.data(host).zip(self.pg.data(other));
            let may_lead = !self.is_tagged(other);
            let newest = self
                .hosts()
                .filter_map(|host| self.pg.data(host))
                .map(|(branch, _)| self.pg.wal().timeline(branch))
                .max();
            let up_to_date = self.pg.data(other).map(|(branch, _)| self.pg.wal().timeline(branch)) == newest;
            other != host
                && may_lead
                && self.pg.has_intact_data(other)
                && !self.pg.is_being_reinitialized(other)
                && up_to_date
                && points.is_some_and(|(lost, kept)| self.pg.wal().is_ancestor(lost, kept))
        };
        if self.hosts().any(has_all) {
            self.pg.wipe_data(host, self.now);
        }
    }

    /// Reverts only a member on whose data no guarantee rests, because another one is the primary and does not list it in
    /// `/sync`. No agent can know what a member has confirmed since its snapshot.
    fn revert(&mut self, number: usize, host: Host, kind: Snapshot) {
        let is_listed = self.sync_key().is_some_and(|sync| sync.includes(&MemberName::new(host.name())));
        let has_leader = self.lock_holder().is_some_and(|leader| leader != host && self.pg.is_writable(leader));
        let Some(snapshot) = self.snapshots.remove(&number).filter(|_| has_leader && !is_listed) else { return };
        let was_on = self.members[host.0].host_state != RunState::Off;
        self.power_off(host);
        self.trace.record(self.now, Some(host), || "is put back to its snapshot".into());
        self.pg.install(host, snapshot);
        if kind == Snapshot::WithMemory {
            self.with_pg(|pg, now, _| pg.run_unnoticed(host, now));
        }
        if was_on {
            self.power_on(host);
        }
    }

    /// Delivers the deferred events in their original order.
    pub(super) fn thaw(&mut self, host: Host) {
        for event in std::mem::take(&mut self.members[host.0].deferred) {
            self.queue.put(self.now, event);
        }
    }

    pub(super) fn power_off(&mut self, host: Host) {
        if self.members[host.0].host_state == RunState::Off {
            return;
        }
        self.kill_agent(host, "loses power");
        self.with_pg(|pg, now, _| pg.power_off(host, now));
        let member = &mut self.members[host.0];
        member.host_state = RunState::Off;
        member.reboots += 1;
        member.agent_state = RunState::Running;
        member.deferred.clear();
        // The guard's state is on tmpfs, and is lost with the power.
        member.guard.arm = tamada_core::Arm::Off;
        member.guard.version += 1;
        member.watchdog = None;
    }

    pub(super) fn power_on(&mut self, host: Host) {
        if self.members[host.0].host_state == RunState::Off && self.is_present(host) {
            self.members[host.0].host_state = RunState::Running;
            self.with_pg(|pg, now, _| pg.power_on(host, now));
            self.start_again(host);
        }
    }

    pub(super) fn resume(&mut self, part: Resume) {
        match part {
            Resume::Host(host) => self.power_on(host),
            Resume::Dcs => self.dcs_faults.down -= 1,
        }
    }

    /// If the agent has not exited yet, it is restarted when it does.
    fn start_again(&mut self, host: Host) {
        let epoch = self.members[host.0].epoch;
        self.queue.put(self.now, SimEvent::StartAgent { host, epoch });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::PlannedFault;
    use crate::mutant::Mutation;
    use crate::script::{Script, Timeouts};
    use crate::trace::Trace;

    #[test]
    fn disk_hang_ends_with_the_fault_period() {
        let (at, duration) = (Duration::from_secs(30), Duration::from_secs(300));
        let hangs = PlannedFault::at_time(at, duration, Fault::HangPostgres(Host(0)));
        let faults_end = Duration::from_secs(40);
        let script = Script { faults_end, faults: vec![hangs], ..Script::without_faults(1, Timeouts::FAST) };
        let mut world = World::new(script, Mutation::none(), Trace::Off);
        world.advance(Duration::from_secs(35));
        assert!(!world.pg.is_writable(Host(0)));
        world.advance(Duration::from_secs(60));
        let leader = world.hosts().find(|host| world.pg.is_writable(*host)).expect("there is a primary");
        assert!(world.hosts().all(|host| host == leader || world.follows(host, leader)));
    }
}
