//! The invariants that must hold under any faults, one per file.
//!
//! The checks see what no member can see: the data of all members, the DCS's own clock, and what clients were told.

mod backup;
mod best_candidate;
mod bounded;
mod bounded_loss;
mod clones;
mod consumer;
mod data_kept;
#[cfg(test)]
mod fixtures;
mod history_complete;
mod lease_kept;
mod no_loss;
mod nofailover_kept;
mod one_job;
mod one_primary;
mod pause_kept;
mod recovery;
mod removal;
mod standby_cluster;
mod sync_key;
mod takeover;

use std::fmt;

use tamada_model::Job;

use crate::Host;
use crate::dcs::Changes;
use crate::fault::Fault;
use crate::postgres::{Decoded, PgEvent, Received};
use crate::script::Script;
use crate::world::World;

/// A violated invariant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    pub invariant: &'static str,
    pub detail: String,
}

impl Violation {
    pub fn new(invariant: &'static str, detail: impl Into<String>) -> Self {
        Self { invariant, detail: detail.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.detail)
    }
}

/// The state of all invariants during one run.
#[derive(Debug, Default)]
pub struct Invariants {
    one_primary: one_primary::OnePrimary,
    no_loss: no_loss::NoLoss,
    bounded_loss: bounded_loss::BoundedLoss,
    best_candidate: best_candidate::BestCandidate,
    lease_kept: lease_kept::LeaseKept,
    sync_key: sync_key::SyncKey,
    takeover: takeover::Takeover,
    data_kept: data_kept::DataKept,
    consumer: consumer::Consumer,
    backup: backup::Backup,
    recovery: recovery::Recovery,
    bounded: bounded::Bounded,
    pause_kept: pause_kept::PauseKept,
    standby_cluster: standby_cluster::StandbyCluster,
    nofailover_kept: nofailover_kept::NofailoverKept,
    history_complete: history_complete::HistoryComplete,
    one_job: one_job::OneJob,
    removal: removal::Removal,
    /// The first violation.
    pub violation: Option<Violation>,
    /// The faults are over and the cluster is healthy, so the run may end.
    pub recovered: bool,
}

type CheckResult = Result<(), Violation>;

fn is_promotion(job: &Job) -> bool {
    matches!(job, Job::Promote { .. })
}

impl Invariants {
    pub fn new(script: &Script) -> Self {
        Self {
            recovery: recovery::Recovery::new(script),
            no_loss: no_loss::NoLoss::new(script),
            sync_key: sync_key::SyncKey::new(script),
            ..Self::default()
        }
    }

    fn record<const N: usize>(&mut self, results: [CheckResult; N]) {
        if let Some(Err(violation)) = results.into_iter().find(Result::is_err) {
            self.violation.get_or_insert(violation);
        }
    }

    pub fn on_pg_event(&mut self, event: &PgEvent, world: &World) {
        self.recovery.on_pg_event(event, world);
        self.nofailover_kept.on_pg_event(event, world);
        let results = [
            self.one_primary.on_pg_event(event, world),
            self.no_loss.on_pg_event(event, world),
            self.takeover.on_pg_event(event, world),
            self.bounded_loss.on_pg_event(event, world),
            self.data_kept.on_pg_event(event, world),
        ];
        self.record(results);
    }

    pub fn on_job_start(&mut self, host: Host, job: &Job, world: &World) {
        self.no_loss.on_job_start(host, job);
        self.data_kept.on_job_start(host, job);
        let results = [
            self.lease_kept.on_job_start(host, job, world),
            self.pause_kept.on_job_start(host, job, world),
            self.standby_cluster.on_job_start(host, job, world),
            self.one_job.on_job_start(host, job, world),
            self.removal.on_job_start(host, job, world),
        ];
        self.record(results);
    }

    /// A member has published a status report.
    pub fn on_report(&mut self, host: Host, world: &World) {
        self.record([self.lease_kept.on_report(host, world)]);
    }

    pub fn dcs_changed(&mut self, changes: &Changes, world: &World) {
        self.no_loss.dcs_changed(changes, world);
        self.takeover.dcs_changed(world);
        self.removal.dcs_changed(world);
        let results = [
            self.lease_kept.dcs_changed(changes, world),
            self.sync_key.dcs_changed(changes, world),
            self.nofailover_kept.dcs_changed(changes, world),
            self.best_candidate.dcs_changed(changes, world),
        ];
        self.record(results);
    }

    pub fn fault_begins(&mut self, number: usize, fault: &Fault, world: &World) {
        self.best_candidate.on_fault_start(number, fault, world);
    }

    pub fn fault_ends(&mut self, number: usize, fault: &Fault, world: &World) {
        self.best_candidate.on_fault_end(number, fault, world);
    }

    /// A fast failover has moved the lock.
    pub fn on_takeover(&mut self, former: Host, winner: Host, world: &World) {
        self.best_candidate.on_takeover();
        let results = [self.takeover.on_takeover(former, winner, world)];
        self.record(results);
    }

    /// A member has released the leader lock.
    pub fn on_lock_released(&mut self, host: Host, world: &World) {
        let results = [self.no_loss.on_lock_released(host, world)];
        self.record(results);
    }

    /// A member's agent was asked to shut down.
    pub fn on_agent_shutdown(&mut self, host: Host) {
        self.no_loss.on_agent_shutdown(host);
    }

    /// A member's agent has exited or was killed.
    pub fn on_agent_exit(&mut self, host: Host) {
        self.no_loss.on_agent_exit(host);
    }

    /// The consumer has read changes from its logical slot.
    pub fn on_decoded(&mut self, host: Host, decoded: &Decoded, world: &World) {
        self.record([self.consumer.on_decoded(host, decoded, world)]);
    }

    /// The backup tool has received WAL through its physical slot.
    pub fn on_backup(&mut self, host: Host, received: Received) {
        self.record([self.backup.received(host, received)]);
    }

    /// Called once per simulated second.
    pub fn check(&mut self, world: &World) {
        let results = [
            self.one_primary.check(world),
            self.lease_kept.check(world),
            self.bounded.check(world),
            self.sync_key.check(world),
        ];
        self.record(results);
        self.best_candidate.check(world);
        self.recovered = self.recovery.check(world)
            && self.history_complete.check(world).is_ok()
            && self.backup.check(world).is_ok();
    }

    /// An operator has allowed this member's data to be removed.
    pub fn allow_data_removal(&mut self, host: Host) {
        self.data_kept.allow_data_removal(host);
    }

    /// An operator promotes or demotes the whole cluster. Writes acknowledged so far may be discarded in favour of the
    /// remote site's WAL.
    pub fn on_site_role_change(&mut self, world: &World) {
        self.no_loss.on_site_role_change(world);
        self.best_candidate.operator_intervened(world);
    }

    /// An operator has promoted a member manually or ended a pause. Some invariants are suspended for a while.
    pub fn operator_intervened(&mut self, world: &World) {
        self.one_primary.operator_intervened(world);
        self.lease_kept.operator_intervened(world);
        self.on_keys_removed(world);
    }

    /// Without the keys, a worse candidate can win. That makes no second primary but a clone, even if the lock is among
    /// them.
    pub fn on_keys_removed(&mut self, world: &World) {
        self.one_primary.on_keys_removed(world);
        self.no_loss.operator_intervened();
        self.bounded_loss.operator_intervened(world);
        self.best_candidate.operator_intervened(world);
    }

    /// The DCS is about to be wiped or restored.
    pub fn on_dcs_data_lost(&mut self, world: &World) {
        self.one_primary.on_dcs_data_lost(world);
        self.sync_key.on_dcs_data_lost(world);
        self.no_loss.on_dcs_data_lost(world);
        self.takeover.on_dcs_data_lost();
        // The restored key can name any member.
        self.lease_kept.operator_intervened(world);
    }

    /// An operator has run `pg_ctl promote`. The member is exempt until its agent, if it has one, has demoted it.
    pub fn on_manual_promotion(&mut self, host: Host, world: &World) {
        self.operator_intervened(world);
        self.one_primary.on_manual_promotion(host);
        self.no_loss.on_manual_promotion(host);
        self.bounded_loss.on_manual_promotion(host);
        self.sync_key.on_manual_promotion(host);
    }

    pub fn at_the_end(&mut self, world: &World) {
        if !self.recovered {
            let results =
                [self.recovery.at_the_end(world), self.history_complete.check(world), self.backup.check(world)];
            self.record(results);
        }
    }
}
