//! The report that a member publishes after each HA cycle. REST and the metrics are served from it, so they never
//! contradict each other.

use std::sync::Arc;
use std::time::Duration;

use crate::{Cluster, Live, Mono, PostgresFacts, Probe, Process, Role, ScheduledRestart, State, SystemId, Tags, Wall};

/// A snapshot of the member's state. Readers need neither PostgreSQL nor the DCS.
#[derive(Clone, PartialEq, Debug)]
pub struct Report {
    pub name: crate::MemberName,
    pub scope: String,
    /// The Citus group, for the commands in hints.
    pub group: Option<i64>,
    /// The state to show: the probed one, a job's own, or an inferred `crashed`.
    pub state: State,
    /// What makes no progress, if the member is stalled.
    pub stall: Option<crate::Overdue>,
    /// The role to show when PostgreSQL cannot be queried.
    pub role: Role,
    pub postgres: Option<Arc<PostgresFacts>>,
    /// An HA cycle has probed PostgreSQL and tried to read the DCS. A health check can fill `postgres` before that.
    pub has_observed: bool,
    /// The cluster as last read; `None` before the first read.
    pub cluster: Option<Arc<Cluster>>,
    /// When that read was sent.
    pub cluster_seen_at: Option<Mono>,
    pub dcs_last_seen: Wall,
    /// The instant until which this member may call itself leader; `None` without the lock.
    pub lease_until: Option<Mono>,
    pub ttl: Duration,
    pub loop_wait: Duration,
    pub pause: bool,
    /// When this agent first read the current pause, which may have begun before the agent started.
    pub paused_since: Option<Wall>,
    pub is_standby_cluster: bool,
    pub is_synchronous_mode: bool,
    pub is_quorum_mode: bool,
    pub failsafe_mode: bool,
    /// The potential data loss of the failover that made this member the leader.
    pub potential_loss: Option<crate::PotentialLoss>,
    /// The timeline that this member has begun after it asked the backup repository, and the answer.
    pub archive_answer: Option<(crate::Timeline, crate::ArchiveAnswer)>,
    pub failsafe_active_until: Option<Mono>,
    /// Until when the previous agent process may be bound by a failsafe acknowledgement. `None`: acknowledgements do
    /// not restrict votes.
    pub failsafe_unknown_until: Option<Mono>,
    /// The data was restored from a backup, and has not caught up with a leader since.
    pub restored: bool,
    /// See [`crate::PeerStatus::detached_at`].
    pub detached_at: Option<crate::KeyVersion>,
    /// The data has diverged, or its next WAL is gone, so it only gets older until it is repaired.
    pub cannot_catch_up: bool,
    /// The logical slots that must outlive this primary, whether or not `/status` lists them yet. `None` unless the
    /// last HA cycle reached a primary.
    pub slots_to_survive: Option<Vec<String>>,
    pub maximum_lag_on_failover: u64,
    /// Effective tags: configured ones after filtering.
    pub tags: Tags,
    pub system_id: Option<SystemId>,
    pub scheduled_restart: Option<ScheduledRestart>,
    pub watchdog_failed: bool,
    /// `None`: the guard is switched off.
    pub guard: Option<GuardStatus>,
    /// The name of the running job.
    pub action: Option<String>,
    /// The last reinitialization, if it failed and the data has not been replaced since.
    pub failed_reinitialize: Option<FailedReinitialize>,
    pub dropped_request: Option<DroppedRequest>,
    /// When the next cycle is due at the latest; `/liveness` checks it.
    pub next_cycle: Mono,
    /// The last cycle's status message.
    pub status_message: String,
    pub diagnosis: crate::Diagnosis,
}

/// Why this leader last deleted a request for a switchover or failover that it had not carried out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DroppedRequest {
    pub at: Mono,
    /// The cause, and any hint.
    pub lines: Vec<String>,
    /// PostgreSQL was stopped for it, so the standbys' present state says nothing about the cause.
    pub was_abandoned: bool,
}

/// Why and when a reinitialization failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FailedReinitialize {
    /// The message of PostgreSQL or the tool, if there was one.
    pub error: String,
    pub at: Wall,
}

/// The guard's status in REST responses and metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GuardStatus {
    /// It is being started or restarted.
    Starting,
    /// It has identified the running postmaster, and stops it when the lease ends.
    Armed,
    /// It is running, and PostgreSQL is not writable.
    Disarmed,
    /// It is configured, but could not be started.
    Failed,
}

impl GuardStatus {
    pub fn text(self) -> &'static str {
        match self {
            GuardStatus::Starting => "starting",
            GuardStatus::Armed => "armed",
            GuardStatus::Disarmed => "disarmed",
            GuardStatus::Failed => "failed",
        }
    }
}

impl Report {
    pub fn ctl(&self) -> crate::Ctl<'_> {
        crate::Ctl::new(&self.scope, self.group)
    }

    /// Takes in a probe that is newer than the last HA cycle, including its state. Otherwise a standby whose cycle
    /// waits for the DCS would still report `starting`, and a candidate would ignore its WAL position.
    ///
    /// Probes can end in any order, so one that has asked earlier is ignored. It could show a new primary as a standby
    /// again, whose connections the routers would close.
    pub fn update_postgres(&mut self, postgres: Arc<PostgresFacts>) {
        if self.postgres.as_ref().is_some_and(|known| known.queried_at > postgres.queried_at) {
            return;
        }
        self.state = match (&postgres.probe, postgres.state) {
            (Probe::Live(_), state) => state,
            // A job's state, or a crash, is known to the HA cycle only.
            _ if self.state != State::Running => self.state,
            (Probe::Rejecting, State::Running) => State::Starting,
            (Probe::Skipped, State::Running) if self.pause => State::Stopped,
            (Probe::Skipped, State::Running) => State::Crashed,
            (Probe::Skipped | Probe::Rejecting | Probe::Failed { .. }, state) => state,
        };
        self.role = postgres.role;
        self.postgres = Some(postgres);
    }

    /// Records the postmaster's exit without waiting for the next probe. `state` is what the supervisor expected.
    pub fn postmaster_exited(&mut self, state: State, now: Mono) {
        let Some(before) = self.postgres.as_deref().cloned() else { return };
        let (process, answers) = (Process::Absent, Probe::Skipped);
        let facts = PostgresFacts { observed_at: now, queried_at: now, process, probe: answers, state, ..before };
        self.update_postgres(Arc::new(facts));
    }

    /// Keeps the facts of `published` if they are newer. An HA cycle that waited for the DCS reports facts that are up to
    /// `retry_timeout` old.
    pub fn keep_newer_facts(&mut self, published: &Report) {
        let seen_at = self.postgres.as_ref().map(|facts| facts.queried_at);
        if let Some(newer) = published.postgres.as_ref().filter(|facts| Some(facts.queried_at) > seen_at) {
            self.update_postgres(newer.clone());
        }
    }

    /// Whether this member's own lease is valid at `now`.
    pub fn is_locked(&self, now: Mono) -> bool {
        self.lease_until.is_some_and(|until| now < until)
    }

    /// Whether this member is the working primary: it has the lease, and PostgreSQL runs as a primary. A probe that times
    /// out, as under the load of a backup, does not end that.
    pub fn is_working_primary(&self, now: Mono) -> bool {
        self.is_locked(now) && self.role == Role::Primary && self.state == State::Running
    }

    /// The working primary's last probe, if that has found it accepting writes.
    pub fn probed_primary(&self, now: Mono) -> Option<&Live> {
        self.postgres.as_ref()?.probe.live().filter(|live| live.is_primary() && self.is_working_primary(now))
    }

    /// Whether the view of the cluster is younger than `ttl` at `now`.
    pub fn is_fresh(&self, now: Mono) -> bool {
        self.cluster_seen_at.is_some_and(|at| now.since(at) < self.ttl)
    }
}
