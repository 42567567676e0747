//! The agent's event loop: it takes events in and returns effects, and performs no I/O itself.
//!
//! ```text
//!         Wake               Observed              Gathered
//! Idle ──────► Observing ────────────► deciding ◄──────────► Gathering
//!  ▲               ▲                      │ Plan
//!  │               └─── observe again ────┤
//!  └── PublishReport, PublishMember ◄── Acting   (WriteDone, CommandDone)
//! ```
//!
//! One HA cycle runs at a time. An event that arrives meanwhile only requests the next cycle. Fencing cannot wait, so
//! it happens outside the cycle.

mod arm;
mod departure;
mod event;
mod extension;
mod failsafe;
mod fast_failover;
mod fence;
mod first_commits;
mod granted_ttl;
mod jobs;
mod known_facts;
mod log_filter;
mod member_key;
pub mod plan;
mod publish;
mod recheck;
mod repair;
mod report;
mod serve;
mod short_lease;
mod stop_reason;
mod timing;
mod update;
mod upgrade;
mod vanished_lock;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tamada_model::{
    Cluster, Diagnosis, Member, Mono, Now, PostgresFacts, Request, Settings, SynchronousMode, WriteOutcome,
};

use crate::rules::synchronous;
use crate::situations::decide;
use crate::types::action::DcsWrite;
use crate::types::decision::{Decision, Exit, Fact, Note, Reason, Step};
use crate::types::lease::HeldLease;
use crate::types::state::sync_proof::Proof;
use crate::types::state::{AgentState, Bypass, CheckpointAfterPromote, Departure};
use crate::types::view::{DcsRead, Gathered, Observation, View};

use jobs::RunningJob;
use known_facts::KnownFacts;
use log_filter::LogFilter;
use plan::{Action, Plan, Then, plan};
use recheck::Recheck;
use report::LastRead;

pub use arm::Arm;
pub use departure::LastKeyWrite;
pub use event::{Effect, Event, JobId, RequestId, Setup};
pub use fast_failover::ISOLATED_LEASE;
pub use log_filter::REPEAT_EXPLANATION;

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Idle,
    Observing,
    Gathering(BTreeSet<Fact>),
    Acting(Box<Acting>),
    PublishingMember,
}

/// The state of the write of this member's key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum MemberWrite {
    #[default]
    Idle,
    InFlight,
    /// The record has changed since the write was sent. The next write waits, because two at once could be reordered.
    InFlightOutdated,
}

#[derive(Debug)]
struct Acting {
    actions: VecDeque<Action>,
    housekeeping: VecDeque<Action>,
    /// When the action in flight was started.
    sent_at: Mono,
    in_flight: Option<InFlight>,
    then: Then,
}

#[derive(Clone, PartialEq, Debug)]
enum InFlight {
    Write { write: DcsWrite, essential: bool },
    Command,
}

/// An operator's request that has not been served yet.
#[derive(Debug)]
struct PendingRequest {
    id: RequestId,
    request: Request,
    /// The DCS and PostgreSQL have been observed since the request arrived.
    observed: bool,
    /// The running job was cancelled for this request, so it is served next.
    urgent: bool,
}

#[derive(Debug)]
pub struct Agent {
    setup: Setup,
    state: AgentState,
    stage: Stage,
    observed: Option<Box<Observation>>,
    running: Option<RunningJob>,
    next_job: JobId,
    pending: VecDeque<PendingRequest>,
    /// The agent has emitted [`Effect::Exit`] and starts no more cycles.
    exited: bool,
    cycle: Cycle,
    dcs: DcsReads,
    retry: Retry,
    fencing: FencingState,
    status: Status,
    published: Published,
}

/// When the next HA cycle starts, and whether the current one must observe again.
#[derive(Debug, Default)]
struct Cycle {
    /// The next cycle starts at once.
    requested: bool,
    last_started: Option<Now>,
    last_event: Option<Mono>,
    /// A job ended, or PostgreSQL was fenced, after the current observation began.
    observation_stale: bool,
    recheck: Recheck,
    known_facts: KnownFacts,
}

#[derive(Debug, Default)]
struct DcsReads {
    last_read: Option<LastRead>,
    unreachable_since: Option<Mono>,
    extension_asked_at: Option<Mono>,
}

/// Consecutive failures, and the delay that they impose.
#[derive(Debug, Default)]
struct Retry {
    /// No cycle starts before this instant.
    not_before: Option<Mono>,
    failed_jobs: u32,
    failed_writes: u32,
}

#[derive(Debug, Default)]
struct FencingState {
    /// The `requested_at` of the lease at whose end the agent has already fenced PostgreSQL.
    fenced_lease: Option<Mono>,
    /// The last command sent to the guard.
    armed: Option<Arm>,
    /// The TTL to which the previous agent process's guard deadline was limited.
    inherited_ttl: Option<Duration>,
    /// A promotion, a start as primary or a primary's restart has ended, and PostgreSQL has not been probed since.
    promotion_unobserved: bool,
}

/// The last decision, for the log and the report.
#[derive(Debug, Default)]
struct Status {
    reason: Option<Reason>,
    /// The decision differed from the one before, or was due to be logged again.
    changed: bool,
    /// The last status message. An intermediate step that has none leaves it unchanged.
    message: String,
    is_heartbeat: bool,
    /// `None` until the first decision.
    diagnosis: Option<Diagnosis>,
    /// When this member began to lead with its present lock.
    leading_since: Option<Now>,
    /// The first diagnosis that makes the agent exit. It is logged again at the exit.
    fatal: Option<Diagnosis>,
    log_filter: LogFilter,
    failed_reinitialize: Option<tamada_model::FailedReinitialize>,
    dropped_request: Option<tamada_model::DroppedRequest>,
}

#[derive(Debug, Default)]
struct Published {
    /// The end of the lease in the last report.
    lease_end: Option<Mono>,
    member_write: MemberWrite,
    /// The last member record, and when it was sent.
    member: Option<(Box<Member>, Mono)>,
}

impl Agent {
    pub fn new(setup: Setup) -> Self {
        let mut state = AgentState::default();
        // The previous agent process may have sent a write of `/sync` just before it ended.
        state.sync.key_indeterminate = true;
        Self {
            setup,
            state,
            stage: Stage::Idle,
            observed: None,
            running: None,
            next_job: 1,
            pending: VecDeque::new(),
            exited: false,
            cycle: Cycle::default(),
            dcs: DcsReads::default(),
            retry: Retry::default(),
            fencing: FencingState::default(),
            status: Status::default(),
            published: Published::default(),
        }
    }

    /// Declares whether a member can lose its lock and its member key while its lease still runs.
    pub fn with_early_session_ends(mut self, dcs_ends_sessions_early: bool) -> Self {
        self.state.dcs_ends_sessions_early = dcs_ends_sessions_early;
        self
    }

    /// Declares that another agent has acted under this name. It may have confirmed commits that this data lacks, so the
    /// data counts as restored from a backup.
    pub fn with_outdated_data(mut self, is_outdated: bool) -> Self {
        if is_outdated {
            self.state.postgres.caught_up = crate::types::state::CaughtUp::NotSinceRestored;
        }
        self
    }

    pub fn state(&self) -> &AgentState {
        &self.state
    }

    pub fn settings(&self) -> &Settings {
        &self.setup.settings
    }

    /// Handles one event and returns the effects to carry out, in order.
    pub fn handle(&mut self, event: Event, now: Now) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.fence_if_late(now, &mut effects);
        self.notice_stall(now);
        match event {
            Event::Wake => self.cycle.requested = true,
            Event::Tick => {}
            Event::Observed { asked_at: sent_at, cluster, postgres } => {
                self.on_observed(sent_at, cluster, postgres, now, &mut effects)
            }
            Event::Gathered(asked) => self.on_gathered(*asked, now, &mut effects),
            Event::Answered(name, response) => self.on_answer(&name, &response, now),
            Event::TtlGranted(ttl) => self.on_ttl_granted(ttl, now, &mut effects),
            Event::WriteDone(outcome) => self.on_write_done(outcome, now, &mut effects),
            Event::LeaseExtended(lease) => self.on_lease_extended(lease, now, &mut effects),
            Event::CommandDone => self.on_command_done(now, &mut effects),
            Event::MemberPublished => self.on_member_published(),
            Event::JobProgress { id, state, shut_down } => self.job_progress(id, state, shut_down),
            Event::JobEnded { id, end } => self.job_ended(id, end, now, &mut effects),
            Event::TaskEnded { result, .. } => self.task_ended(result, now, &mut effects),
            Event::Checkpointed(done) => {
                let checkpoint = if done { CheckpointAfterPromote::Done } else { CheckpointAfterPromote::Missing };
                if self.state.leader.checkpoint == CheckpointAfterPromote::Requested {
                    self.state.leader.checkpoint = checkpoint;
                }
                self.cycle.requested |= done;
            }
            Event::Request(id, Request::Failsafe(claim)) => self.on_failsafe_request(id, claim, now, &mut effects),
            Event::Request(id, request) => {
                self.pending.push_back(PendingRequest { id, request, observed: false, urgent: false });
                self.cycle.requested = true;
            }
            Event::Setup(setup) => self.reconfigure(*setup, now),
            Event::Silent(names) => self.on_silent(&names, now, &mut effects),
            Event::Guard(state) => {
                self.state.guard = state;
                self.cycle.requested = true;
            }
            Event::Watchdog(state) => {
                self.state.watchdog = state;
                self.cycle.requested = true;
            }
            Event::Shutdown => self.depart(Departure::Signal),
            Event::NameLost(message) => self.on_name_lost(message, &mut effects),
        }
        self.allow_for_watchdog();
        self.limit_isolated_lease();
        self.give_up_ending_lease(now, &mut effects);
        self.extend_lease(now, &mut effects);
        self.advance(now, &mut effects);
        self.keep_member_key_alive(now, &mut effects);
        self.publish_shortened_lease(now, &mut effects);
        self.limit_inherited_deadline(now, &mut effects);
        self.arm(&mut effects);
        effects
    }

    /// Applies a new configuration, with three precautions.
    ///
    /// - A shorter `ttl` limits the current lease at once. The next write of the member key starts a DCS lease of the
    ///   new length, so another member could take over before the old lease ends.
    /// - The end of a pause drops a lease that ran out during the pause. Otherwise a leader that lost the DCS while
    ///   paused would fence a primary whose lock it could simply take again.
    /// - The record of which standbys have every commit is dropped while synchronous mode is off. The mode may be
    ///   switched on again before the next probe or write of `/sync`, which would not reveal the commits that did not
    ///   wait.
    fn reconfigure(&mut self, setup: Setup, now: Now) {
        let ttl = setup.settings.lock_ttl();
        let resumed = self.setup.settings.pause && !setup.settings.pause;
        let counts = |lease: &HeldLease| !resumed || now.mono < lease.fence_at();
        self.state.lease = self.state.lease.map(|lease| lease.at_most(ttl, now.mono)).filter(counts);
        self.setup = setup;
        if synchronous::mode(&self.setup.settings) == SynchronousMode::Off {
            self.state.sync.proof = Proof::default();
            self.state.sync.bypassed = Some(Bypass::ModeOff);
        }
        self.cycle.requested = true;
    }

    fn lock_ttl(&self) -> Duration {
        self.state.lock_ttl(&self.setup.settings)
    }

    pub fn is_idle(&self) -> bool {
        match self.stage {
            Stage::Idle => true,
            Stage::Observing | Stage::Gathering(_) | Stage::Acting(_) | Stage::PublishingMember => false,
        }
    }

    /// The read of the current or last cycle, if it succeeded.
    pub fn cluster(&self) -> Option<&Arc<Cluster>> {
        match &self.observed.as_ref()?.cluster {
            DcsRead::Fresh { fact, .. } => Some(fact),
            DcsRead::Unreachable { .. } => None,
        }
    }

    /// Serves pending requests between cycles, and starts a cycle if one is due.
    fn advance(&mut self, now: Now, effects: &mut Vec<Effect>) {
        if !self.may_start_cycle(now) || self.exited {
            return;
        }
        self.serve_requests(now, effects);
        if self.renew_between_cycles(now, effects) {
            return;
        }
        let held_off = self.retry.not_before.is_some_and(|not_before| now.mono < not_before);
        if held_off || now.mono < self.next_cycle(now) {
            return;
        }
        self.cycle.requested = false;
        self.retry.not_before = None;
        self.cycle.last_started = Some(now);
        self.cycle.known_facts.clear();
        self.observe(now, effects);
    }

    pub(super) fn may_start_cycle(&self, now: Now) -> bool {
        // At shutdown, wait for the member key's write, so that it cannot arrive after the key's deletion.
        let member_key_settled = !self.state.exit.shutting_down || self.published.member_write == MemberWrite::Idle;
        member_key_settled && (self.is_idle() || self.renewal_due_while_publishing(now))
    }

    /// A lease renewal does not wait for the write of the member key. With a DCS latency of 1 s, a lease of 5 s would
    /// otherwise run out.
    fn renewal_due_while_publishing(&self, now: Now) -> bool {
        let is_due = |lease: HeldLease| now.mono >= lease.renew_at();
        matches!(self.stage, Stage::PublishingMember) && self.state.lease.is_some_and(is_due)
    }

    fn observe(&mut self, now: Now, effects: &mut Vec<Effect>) {
        self.stage = Stage::Observing;
        if std::mem::take(&mut self.cycle.observation_stale) {
            self.cycle.known_facts.clear();
        }
        let timeout = self.timeout(now, self.setup.settings.retry_timeout);
        let is_urgent = self.state.fast_failover.is_urgent(now.mono);
        let timeout = if is_urgent { timeout.min(fast_failover::URGENT_READ) } else { timeout };
        effects.push(Effect::Observe { timeout, leader_timeline: self.state.divergence.leader_timeline });
    }

    fn view<'a>(&'a self, observed: &'a Observation, now: Now) -> View<'a> {
        View {
            me: &self.setup.me,
            settings: &self.setup.settings,
            dynamic: &self.setup.dynamic,
            observed,
            state: &self.state,
            now,
        }
    }

    fn on_observed(
        &mut self,
        sent_at: Mono,
        cluster: Result<Arc<Cluster>, String>,
        postgres: Arc<PostgresFacts>,
        now: Now,
        effects: &mut Vec<Effect>,
    ) {
        self.state.sync.progress.on_dcs_request(cluster.is_err(), now.mono.since(sent_at));
        let cluster = self.check_name(&postgres, effects).and(cluster);
        if self.cycle.observation_stale {
            return self.observe(now, effects);
        }
        if self.restart_after_stall(sent_at, now) {
            return;
        }
        let cluster = match cluster {
            Ok(fact) => {
                let last = self.dcs.last_read.as_ref().map(|last| last.requested_at);
                let was_long_ago = last.is_none_or(|last| now.mono.since(last) >= self.lock_ttl());
                if was_long_ago {
                    // Another member may have held the lock in between.
                    self.state.leaderless.first_request = None;
                }
                self.dcs.last_read =
                    Some(LastRead { cluster: fact.clone(), requested_at: sent_at, received_at: now.wall });
                self.track_removal(&fact);
                let was_unreachable = self.dcs.unreachable_since.take().is_some();
                self.update_failsafe_members(&fact, was_unreachable || was_long_ago, now);
                let fact = self.apply_failsafe_grant(fact, sent_at, now);
                self.track_unseen_lease(&fact, &postgres, now);
                self.track_waiting_members(&fact);
                self.update_from_cluster(&fact, &postgres, now);
                self.track_fast_failover(&fact, now, effects);
                DcsRead::Fresh { at: sent_at, fact }
            }
            Err(reason) => {
                let since = *self.dcs.unreachable_since.get_or_insert(sent_at);
                // The time spent waiting for other members before the outage does not count after it.
                self.state.leaderless.since = None;
                DcsRead::Unreachable { since, error: reason }
            }
        };
        self.update_from_postgres(&postgres, now);
        self.track_switchback(&cluster, &postgres, now);
        self.fencing.promotion_unobserved = false;
        if let Some(last) = &self.observed {
            self.cycle.known_facts.on_read(&last.cluster, &cluster, self.max_view_age());
        }
        let asked = self.reusable_responses(&cluster);
        self.observed = Some(Box::new(Observation { cluster, postgres, job: self.job_view(), gathered: asked }));
        self.pending.iter_mut().for_each(|pending| pending.observed = true);
        self.publish_detachment(now, effects);
        self.ask_awaited_standbys(now, effects);
        self.decide_and_act(now, effects);
    }

    fn on_gathered(&mut self, asked: Gathered, now: Now, effects: &mut Vec<Effect>) {
        asked.failsafe_acks.iter().for_each(|acks| self.on_failsafe_acks(acks, now));
        for (name, response) in asked.peers.iter().flatten() {
            if let tamada_model::PeerResponse::Answered(status) = response
                && self.has_due_request()
            {
                self.state.leader.first_responses.entry(name.clone()).or_insert_with(|| (status.clone(), now.mono));
            }
        }
        if let Stage::Gathering(facts) = &mut self.stage {
            self.cycle.known_facts.insert(std::mem::take(facts), &asked);
        }
        let Some(observed) = &mut self.observed else {
            return;
        };
        let own = std::mem::take(&mut observed.gathered);
        observed.gathered = Gathered {
            peers: asked.peers.or(own.peers),
            recovery_match: asked.recovery_match.or(own.recovery_match),
            divergence: own.divergence.into_iter().chain(asked.divergence).collect(),
            history_file: asked.history_file.or(own.history_file),
            fingerprint: asked.fingerprint.or(own.fingerprint),
            stopped_primary: asked.stopped_primary.or(own.stopped_primary),
            failsafe_acks: asked.failsafe_acks.or(own.failsafe_acks),
            renewal: own.renewal,
        };
        self.decide_and_act(now, effects);
    }

    /// Decides and carries out the decision, unless the observation is out of date; then it observes again.
    ///
    /// For example, a probe finds PostgreSQL down while the start job runs, and the job's success arrives before the
    /// probe's result. Deciding on that result would release the lock for a start that did not fail.
    fn decide_and_act(&mut self, now: Now, effects: &mut Vec<Effect>) {
        if self.cycle.observation_stale || self.view_is_stale(now) {
            return self.observe(now, effects);
        }
        if self.serve_urgent(now, effects) {
            self.stage = Stage::Idle;
            self.cycle.requested = true;
            return;
        }
        let Some(mut observed) = self.observed.take() else {
            return;
        };
        // Include the progress that the job reported while facts were gathered.
        observed.job = self.job_view();
        let step = decide(&self.view(&observed, now));
        match step {
            Step::Gather(facts) => {
                self.observed = Some(observed);
                self.stage = Stage::Gathering(facts.clone());
                match self.cycle.known_facts.take(&facts) {
                    Some(known) => self.on_gathered(known, now, effects),
                    None => effects.push(Effect::Gather(facts)),
                }
            }
            Step::Decided(decision) if self.needs_recheck(&decision, &observed, now) => {
                self.observed = Some(observed);
                self.observe(now, effects);
            }
            Step::Decided(decision) => {
                let plan = plan(&decision, &self.view(&observed, now));
                self.observed = Some(observed);
                self.start_plan(decision, plan, now, effects);
            }
        }
    }

    // A read of the DCS takes at most `retry_timeout`, so an older view means that this process was suspended.
    // Meanwhile another member may have led and died; acting on the old view would retake the free lock without that
    // member's commits.
    fn view_is_stale(&self, now: Now) -> bool {
        match self.observed.as_ref().map(|observed| &observed.cluster) {
            Some(DcsRead::Fresh { at, .. }) => now.mono.since(*at) > self.max_view_age(),
            Some(DcsRead::Unreachable { .. }) | None => false,
        }
    }

    /// A probe and a query of the peers fit in this time even if both time out. Otherwise that cycle would never end.
    fn max_view_age(&self) -> Duration {
        let Settings { ttl, retry_timeout, .. } = self.setup.settings;
        retry_timeout + (ttl / 10).max(self.state.race.peer_timeout(ttl) + Duration::from_millis(100))
    }

    fn start_plan(&mut self, decision: Decision, plan: Plan, now: Now, effects: &mut Vec<Effect>) {
        self.record_decided_stop(&decision, plan.status_message.as_deref(), now);
        self.record_dropped_request(&decision, now);
        for update in &plan.updates {
            self.state.apply(update, now);
        }
        // Slightly less than `loop_wait`, so that a cycle that comes a little early still logs its status.
        let interval = self.setup.settings.loop_wait * 4 / 5;
        let changed =
            self.status.log_filter.admits_status(&decision.reason, plan.status_message.as_deref(), now.mono, interval);
        effects.extend(
            plan.notes.into_iter().filter(|note| self.status.log_filter.admits_note(note, changed)).map(Effect::Log),
        );
        // If the plan starts with a DCS write, the status message is true only once that write succeeds, and is logged
        // then.
        let awaits_write = plan.actions.first().is_some_and(|act| match act {
            Action::Dcs(_) => true,
            Action::Command(_) | Action::Start(_) | Action::Cancel | Action::Fence | Action::Exit(_) => false,
        });
        if let Some(status_message) = plan.status_message {
            self.status.message = status_message;
            self.status.is_heartbeat = crate::types::status_message::is_heartbeat(&decision.reason);
            if !awaits_write && changed {
                effects.push(self.log_status());
            }
        }
        // A point-in-time recovery takes the lock without a race, and so without asking the holder.
        let won =
            self.cluster().filter(|cluster| decision.reason == Reason::LockIsFree && cluster.active_pitr().is_none());
        effects.extend(won.and_then(|cluster| cluster.lost_lock.clone()).map(Effect::DismissLostLock));
        self.status.reason = Some(decision.reason);
        self.status.changed = changed;
        self.stage = Stage::Acting(Box::new(Acting {
            actions: plan.actions.into(),
            housekeeping: plan.housekeeping.into(),
            sent_at: now.mono,
            in_flight: None,
            then: plan.then,
        }));
        self.run_actions(now, effects);
    }

    fn log_status(&self) -> Effect {
        Effect::LogStatus { message: self.status.message.clone(), is_heartbeat: self.status.is_heartbeat }
    }

    /// Runs actions until one must be awaited or none is left.
    fn run_actions(&mut self, now: Now, effects: &mut Vec<Effect>) {
        loop {
            let Stage::Acting(acting) = &mut self.stage else {
                return;
            };
            let (act, essential) = match acting.actions.pop_front() {
                Some(act) => (act, true),
                None => match acting.housekeeping.pop_front() {
                    Some(act) => (act, false),
                    None => return self.finish_cycle(now, effects),
                },
            };
            match act {
                Action::Dcs(write) => {
                    effects.extend(log_before_write(&write, essential).map(Effect::Log));
                    acting.sent_at = now.mono;
                    acting.in_flight = Some(InFlight::Write { write: write.clone(), essential });
                    let timeout = self.timeout(now, self.setup.settings.retry_timeout);
                    effects.push(Effect::Dcs { write, timeout });
                    return;
                }
                Action::Command(command) => {
                    acting.in_flight = Some(InFlight::Command);
                    effects.push(Effect::Command(command));
                    return;
                }
                Action::Start(job) => self.start(job, None, now, effects),
                Action::Cancel => self.cancel(effects),
                Action::Fence => effects.push(Effect::Fence),
                Action::Exit(how) => {
                    self.update_diagnosis(now);
                    self.exit(how, effects);
                }
            }
        }
    }

    fn exit(&mut self, how: Exit, effects: &mut Vec<Effect>) {
        self.exited = true;
        let fatal = self.status.fatal.as_ref().filter(|_| how == Exit::Failure);
        effects.extend(fatal.map(|fatal| Effect::LogExplanation(fatal.code.severity(), fatal.log_lines())));
        effects.push(Effect::Exit(how));
    }

    fn on_command_done(&mut self, now: Now, effects: &mut Vec<Effect>) {
        if let Stage::Acting(acting) = &mut self.stage {
            acting.in_flight = None;
        }
        self.run_actions(now, effects);
    }

    fn on_write_done(&mut self, outcome: WriteOutcome, now: Now, effects: &mut Vec<Effect>) {
        let Stage::Acting(acting) = &mut self.stage else {
            return;
        };
        let sent_at = acting.sent_at;
        let Some(InFlight::Write { write, essential }) = acting.in_flight.take() else {
            return;
        };
        if outcome != WriteOutcome::Done && essential {
            acting.actions.clear();
        }
        let is_extra_renewal = acting.then == Then::DecideIfFailed;
        self.update_from_write(&write, &outcome, sent_at, now, effects);
        self.limit_isolated_lease();
        if is_extra_renewal && self.restart_after_stall(sent_at, now) {
            return;
        }
        let Stage::Acting(acting) = &self.stage else {
            return;
        };
        match acting.then {
            Then::DecideIfFailed if outcome == WriteOutcome::Done => {
                self.stage = Stage::Idle;
                self.publish_report(now, effects);
            }
            Then::DecideAgain | Then::DecideIfFailed if acting.actions.is_empty() => self.decide_and_act(now, effects),
            Then::DecideAgain | Then::DecideIfFailed | Then::Wait | Then::ObserveAgain => {
                self.run_actions(now, effects)
            }
        }
    }

    /// Ends the cycle: publishes the report and, unless another cycle follows at once, the member key.
    fn finish_cycle(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let Stage::Acting(acting) = std::mem::take(&mut self.stage) else {
            return;
        };
        if acting.then == Then::ObserveAgain {
            self.cycle.requested = true;
        }
        self.converge_task(now, effects);
        self.state.race.repeats_query = self.observed.as_ref().is_some_and(|seen| seen.gathered.peers.is_some());
        self.publish_report(now, effects);
        let dcs_unreachable = self.cluster().is_none();
        let join_aborted = self.state.exit.join_aborted;
        // If another cycle follows at once, that one writes the member key. This keeps a DCS write out of the time
        // between winning the lock and promoting.
        if dcs_unreachable || join_aborted || acting.then == Then::ObserveAgain || self.has_just_begun_to_detach(now) {
            return;
        }
        if self.published.member_write != MemberWrite::Idle {
            self.published.member_write = MemberWrite::InFlightOutdated;
        } else if let Some(record) = self.judged_member_record(now) {
            self.stage = Stage::PublishingMember;
            self.write_member_key(Box::new(record), now, effects);
        }
    }

    fn on_member_published(&mut self) {
        self.cycle.requested |=
            std::mem::replace(&mut self.published.member_write, MemberWrite::Idle) == MemberWrite::InFlightOutdated;
        if matches!(self.stage, Stage::PublishingMember) {
            self.stage = Stage::Idle;
        }
    }
}

/// Patroni's log lines for when the winner of the leader race clears or updates the `/failover` key.
fn log_before_write(write: &DcsWrite, essential: bool) -> Option<Note> {
    match write {
        DcsWrite::ClearFailover(_) if essential => {
            Some(Note::info("Cleaning up failover key after acquiring leader lock..."))
        }
        DcsWrite::SetFailover { request, .. } if request.leader.is_none() => {
            Some(Note::info("Updating failover key after acquiring leader lock..."))
        }
        DcsWrite::ClearFailover(_)
        | DcsWrite::SetFailover { .. }
        | DcsWrite::Acquire
        | DcsWrite::Renew { .. }
        | DcsWrite::Take
        | DcsWrite::TakeOver(_)
        | DcsWrite::Release { .. }
        | DcsWrite::BeginBootstrap
        | DcsWrite::SetInitialize { .. }
        | DcsWrite::DeleteInitialize(_)
        | DcsWrite::SetConfig(_)
        | DcsWrite::SetHistory(_)
        | DcsWrite::SetSync { .. }
        | DcsWrite::DeleteSync(_)
        | DcsWrite::SetOperation { .. } => None,
    }
}
