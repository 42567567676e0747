//! Builds the report and the member record from the same state, so that REST, the metrics and the member key never
//! contradict each other.

use std::sync::Arc;

use tamada_model::{
    AgentVersion, Cluster, DataDir, Diagnosis, FailedReinitialize, FailsafeMode, GuardMode, GuardStatus, Job, Live,
    Lsn, Member, Mono, PostgresFacts, Probe, Process, Report, Role, State, SynchronousMode, Tags, Timeline,
    TimelineFingerprint, Wall,
};

use crate::rules::{catch_up, failsafe, stall};
use crate::types::fencing::{GuardState, WatchdogState};
use crate::types::lease::Grantor;
use crate::types::state::{AgentState, Bootstrap, CaughtUp, CheckpointAfterPromote};
use crate::types::view::{JobView, Observation};

use super::{Arm, Setup};

/// The last successful read of the DCS. It is shown while the DCS is unreachable.
#[derive(Clone, Debug)]
pub struct LastRead {
    pub cluster: Arc<Cluster>,
    pub requested_at: Mono,
    pub received_at: Wall,
}

pub struct ReportInputs<'a> {
    pub setup: &'a Setup,
    pub state: &'a AgentState,
    pub seen: Option<&'a Observation>,
    pub last_read: Option<&'a LastRead>,
    pub slots_to_survive: Option<Vec<String>>,
    pub job: JobView,
    pub armed: Option<Arm>,
    pub diagnosis: Diagnosis,
    pub failed_reinitialize: Option<&'a FailedReinitialize>,
    pub dropped_request: Option<&'a tamada_model::DroppedRequest>,
    pub status_message: &'a str,
    pub next_cycle: Mono,
}

pub fn report(inputs: &ReportInputs<'_>) -> Report {
    let settings = &inputs.setup.settings;
    Report {
        name: inputs.setup.me.name.clone(),
        scope: inputs.setup.me.scope.clone(),
        group: inputs.setup.me.group,
        state: shown_state(inputs.state, inputs.seen, &inputs.job, settings.pause),
        stall: inputs.seen.and_then(|seen| stall::of(&seen.postgres, settings)).cloned(),
        role: inputs.seen.map_or(Role::Uninitialized, |seen| seen.postgres.role),
        postgres: inputs.seen.map(|seen| seen.postgres.clone()),
        has_observed: inputs.seen.is_some(),
        cluster: inputs.last_read.map(|reading| reading.cluster.clone()),
        cluster_seen_at: inputs.last_read.map(|reading| reading.requested_at),
        dcs_last_seen: inputs.last_read.map_or(Wall::default(), |reading| reading.received_at),
        lease_until: inputs.state.lease_in_use().map(|lease| lease.ends_at()),
        ttl: settings.ttl,
        loop_wait: settings.loop_wait,
        pause: settings.pause,
        paused_since: inputs.state.paused_since.map(|since| since.wall),
        is_standby_cluster: settings.standby_cluster.is_some(),
        is_synchronous_mode: settings.synchronous_mode != SynchronousMode::Off,
        is_quorum_mode: settings.synchronous_mode == SynchronousMode::Quorum,
        failsafe_mode: settings.failsafe_mode.is_on(),
        potential_loss: inputs.state.leader.potential_loss.clone().filter(|_| inputs.state.lease.is_some()),
        archive_answer: inputs.state.archive.promoted_with.clone(),
        failsafe_active_until: failsafe_active_until(inputs.state),
        failsafe_unknown_until: failsafe_unknown_until(inputs),
        restored: inputs.state.postgres.caught_up == CaughtUp::NotSinceRestored
            || inputs.seen.is_some_and(has_unfinished_restore),
        detached_at: inputs.seen.and_then(|seen| inputs.state.fast_failover.detached_at(&seen.postgres)).cloned(),
        cannot_catch_up: inputs
            .seen
            .is_some_and(|seen| catch_up::needs_repair(&seen.postgres, inputs.state, inputs.diagnosis.code)),
        slots_to_survive: inputs.slots_to_survive.clone(),
        maximum_lag_on_failover: settings.maximum_lag_on_failover.bytes(),
        tags: effective_tags(inputs.setup, inputs.state, inputs.seen),
        system_id: inputs.seen.and_then(system_id),
        scheduled_restart: inputs.state.scheduled_restart.clone(),
        watchdog_failed: required_fencing_failed(inputs.setup, inputs.state),
        guard: guard(inputs),
        action: action(inputs.state, &inputs.job),
        failed_reinitialize: inputs.failed_reinitialize.cloned(),
        dropped_request: inputs.dropped_request.cloned(),
        next_cycle: inputs.next_cycle,
        status_message: inputs.status_message.to_owned(),
        diagnosis: inputs.diagnosis.clone(),
    }
}

/// Until when this member leads in failsafe mode, or has acknowledged a primary that does.
fn failsafe_active_until(state: &AgentState) -> Option<Mono> {
    let own = state.lease.filter(|lease| lease.by != Grantor::Dcs).map(|lease| lease.ends_at());
    own.max(state.failsafe.grant.as_ref().map(|grant| grant.until))
}

/// Until when the previous agent process may be bound by a failsafe acknowledgement.
///
/// `/sync` decides whether acknowledgements are binding, and until it has been read they may be. The configuration
/// cannot decide that: if the mode was switched off and the agent restarted, it would vote against a primary that it
/// had acknowledged.
fn failsafe_unknown_until(inputs: &ReportInputs<'_>) -> Option<Mono> {
    let settings = &inputs.setup.settings;
    let binds = inputs.last_read.is_none_or(|reading| failsafe::is_quorum_failsafe(&reading.cluster));
    let matters = binds || settings.failsafe_mode == FailsafeMode::Quorum;
    matters.then(|| inputs.state.failsafe.inherited_grant_until.unwrap_or(inputs.next_cycle + settings.ttl))
}

fn has_unfinished_restore(seen: &Observation) -> bool {
    seen.postgres.data.present().is_some_and(|present| present.unfinished_restore)
}

fn system_id(seen: &Observation) -> Option<tamada_model::SystemId> {
    match &seen.postgres.data {
        DataDir::DataDirInfo(present) => present.system_id,
        DataDir::Empty | DataDir::Unreadable(_) => None,
    }
}

/// A failed required guard is reported as `watchdog_failed` too, because that is the field that Patroni members
/// understand.
fn required_fencing_failed(setup: &Setup, state: &AgentState) -> bool {
    let watchdog_failed = match state.watchdog {
        WatchdogState::Failed(_) => true,
        WatchdogState::NotRequired | WatchdogState::Inactive | WatchdogState::Running => false,
    };
    watchdog_failed || setup.settings.guard == GuardMode::Required && matches!(state.guard, GuardState::Failed(_))
}

fn guard(inputs: &ReportInputs<'_>) -> Option<GuardStatus> {
    match (inputs.setup.settings.guard, &inputs.state.guard, inputs.armed) {
        (GuardMode::Off, _, _) => None,
        (_, GuardState::Starting, _) => Some(GuardStatus::Starting),
        (_, GuardState::Failed(_), _) => Some(GuardStatus::Failed),
        (_, GuardState::Ready { postmaster }, Some(Arm::Until { .. })) => {
            match inputs.seen.map(|seen| &seen.postgres.process) {
                Some(Process::Running { pid, .. }) if Some(*pid) == *postmaster => Some(GuardStatus::Armed),
                Some(Process::Running { .. } | Process::Absent) | None => Some(GuardStatus::Starting),
            }
        }
        (_, GuardState::Ready { .. }, Some(Arm::Off) | None) => Some(GuardStatus::Disarmed),
    }
}

fn action(state: &AgentState, job: &JobView) -> Option<String> {
    match job {
        JobView::Idle => None,
        JobView::Running { job, .. } => Some(state.job_name(job)),
    }
}

/// The state to show: the running job's, `crashed` if PostgreSQL exited unexpectedly, otherwise what the last job left.
/// In pause the operator manages PostgreSQL, so a server that is down is `stopped`.
pub fn shown_state(agent: &AgentState, seen: Option<&Observation>, job: &JobView, pause: bool) -> State {
    if let JobView::Running { state: Some(state), .. } = job {
        return *state;
    }
    let Some(seen) = seen else {
        return State::Stopped;
    };
    if !seen.postgres.process.is_running() {
        if pause && *job == JobView::Idle {
            return State::Stopped;
        }
        if agent.postgres.crashed {
            return State::Crashed;
        }
    }
    match &seen.postgres.probe {
        Probe::Rejecting if seen.postgres.state == State::Running => State::Starting,
        Probe::Rejecting | Probe::Skipped | Probe::Failed { .. } | Probe::Live(_) => seen.postgres.state,
    }
}

impl Setup {
    /// The content of this member's key before PostgreSQL has been observed.
    pub fn member_record(&self) -> Member {
        Member {
            conn_url: Some(self.me.conn_url.clone()),
            api_url: Some(self.me.api_url.clone()),
            proxy_url: self.me.proxy_url.clone(),
            state: Some(State::Stopped.text().to_owned()),
            version: Some(AgentVersion::COMPATIBLE.to_owned()),
            tags: Tags(self.me.tags.published()),
            site: self.me.site.clone(),
            pause: self.settings.pause,
            supports_quorum_failsafe: self.settings.failsafe_mode == FailsafeMode::Quorum,
            supports_pitr: self.me.has_backups,
            data: Some(tamada_model::DataState::Unknown),
            supports_upgrade: true,
            supports_fast_failover: self.settings.fast_failover,
            waits_for_extensions: self.me.is_voter,
            supports_switchback: self.settings.switchback_target().is_some(),
            supports_held_slots: self.settings.manage_synchronized_standby_slots,
            ..Member::default()
        }
    }
}

/// The content of this member's key.
pub fn member(setup: &Setup, state: &AgentState, seen: &Observation, job: &JobView) -> Member {
    let facts = &seen.postgres;
    let mut record = Member {
        state: Some(shown_state(state, Some(seen), job, setup.settings.pause).text().to_owned()),
        role: Some(facts.role),
        tags: effective_tags(setup, state, Some(seen)),
        checkpoint_after_promote: checkpoint(state, facts.role),
        pending_restart: !facts.pending_restart.is_empty(),
        pending_restart_reason: facts.pending_restart.clone(),
        scheduled_restart: state.scheduled_restart.clone(),
        copies_slots: state.slot_restart.announced.is_some(),
        discarded: facts.discarded,
        databases: facts.databases,
        agent_stop: state.postgres.agent_stop.clone(),
        equivalence: facts.equivalence.clone(),
        watchdog_failed: required_fencing_failed(setup, state),
        fingerprint: published_fingerprint(state, facts),
        stopped_for_pitr: state.pitr.stopped_for.filter(|_| !facts.process.is_running()),
        ..setup.member_record()
    };
    if publishes_wal(state, job) {
        add_wal(&mut record, seen);
        record.wal_stopped = crate::rules::explain::wal_stopped(state, facts.observed_at).is_some();
    }
    if let Some(stall) = stall::of(facts, &setup.settings) {
        record.logins_fail = record.is_running() && matches!(stall.awaited, tamada_model::Awaited::Login { .. });
        // Every member, Patroni included, picks synchronous standbys and upstreams only among those that are `running`.
        record.state = if record.is_running() { Some(tamada_model::STALLED_STATE.to_owned()) } else { record.state };
        // PostgreSQL still shows `streaming`, and a member list prefers that to the state.
        record.replication_state = None;
        record.stalled = Some(stall.awaited.to_string());
    }
    record
}

/// Peers do not rewind from a leader until it has completed a checkpoint after its promotion.
fn checkpoint(state: &AgentState, role: Role) -> Option<bool> {
    let leads = state.lease.is_some() && role.is_primary();
    (leads && state.leader.checkpoint != CheckpointAfterPromote::Done).then_some(false)
}

fn publishes_wal(state: &AgentState, job: &JobView) -> bool {
    let quiet = match job {
        JobView::Idle | JobView::Running { job: Job::ReadArchive { .. } | Job::Promote { .. }, .. } => true,
        JobView::Running { .. } => false,
    };
    quiet && state.bootstrap.stage != Some(Bootstrap::Failed)
}

fn add_wal(record: &mut Member, seen: &Observation) {
    let Some(live) = seen.postgres.probe.live() else {
        return;
    };
    record.xlog_location = known(live.wal_position());
    record.replication_state = live.replication_state().map(str::to_owned);
    record.stuck = live.stuck().map(ToString::to_string);
    record.timeline = match &live.recovery {
        tamada_model::RecoveryStatus::Primary { timeline, .. } => Some(*timeline),
        tamada_model::RecoveryStatus::Standby(standby) => {
            record.receive_lsn = standby.received.and_then(known);
            record.replay_lsn = standby.replayed.and_then(known);
            let received: Option<Timeline> = standby.receiver.as_ref().and_then(|receiver| receiver.timeline);
            received.or(standby.timeline)
        }
    };
}

/// The fingerprint that an upstream checks before it lets this member stream. A primary or a streaming standby needs
/// none, except in a standby cluster, where the source may give any member a different history.
///
/// WAL that is received but not replayed counts. A delayed standby may hold a timeline 2 from before the cluster was
/// demoted, and would mix it with the source's timeline 2.
fn published_fingerprint(state: &AgentState, facts: &PostgresFacts) -> Option<TimelineFingerprint> {
    let settled = |live: &Live| live.is_primary() || live.is_streaming();
    if !state.divergence.was_standby_cluster && facts.probe.live().is_none_or(settled) {
        return None;
    }
    let present = facts.data.present()?;
    present.received_fingerprint.or(present.fingerprint)
}

fn known(lsn: Lsn) -> Option<Lsn> {
    Some(lsn).filter(|lsn| !lsn.is_zero())
}

/// A member that must be reinitialized publishes `nofailover`. Its diverged WAL may have the highest position, and the
/// other candidates would wait for it forever.
///
/// Restored data that has not been promoted publishes `noloadbalance`, because clients would read the past.
fn effective_tags(setup: &Setup, state: &AgentState, seen: Option<&Observation>) -> Tags {
    let mut tags = setup.me.tags.published();
    if state.divergence.rewind.needs_reinitialize() && !setup.me.tags.nofailover() {
        tags.insert("nofailover".to_owned(), Tags::NEEDS_REINITIALIZE.into());
    }
    if seen.is_some_and(has_unfinished_restore) {
        tags.insert("noloadbalance".to_owned(), true.into());
    }
    Tags(tags)
}
