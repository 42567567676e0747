//! A scenario drives the whole agent through a sequence of events, with the fixture in place of the DCS and PostgreSQL.
//!
//! DCS writes and commands complete at once; a job ends when the scenario says so. A write fails while the DCS is
//! unreachable, and otherwise ends as the `writes:` line says.

mod random;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tamada_model::{
    ConfiguredUpstream, Initialize, Job, JobEnd, Mono, Operation, RecoveryMatch, Reinitialize, ReplyBody, Request,
    State, Upstream, WriteOutcome,
};

use super::fixture::{Fixture, start_time, versioned};
use super::tokens::Tokens;
use super::{parse, render};
use crate::types::action::{Command, DcsWrite};
use crate::types::view::Gathered;
use crate::{Agent, Arm, Effect, Event, JobId, LastKeyWrite, Setup};

/// More HA cycles than this without time passing count as a busy loop.
const MAX_CYCLES: usize = 40;

pub struct Scenario {
    fixture: Fixture,
    agent: Option<Agent>,
    job: Option<JobId>,
    running_job: Option<Job>,
    /// In a random scenario no input line follows a fence, so PostgreSQL goes down by itself.
    is_random: bool,
    cancelling: bool,
    exited: bool,
    requests: u64,
    /// The result of writes while the DCS is reachable; `None`: it depends on the DCS content.
    writes: Option<WriteOutcome>,
    /// A majority of the voters confirms extensions, even while the DCS is unreachable.
    voters_answer: bool,
    /// Changing the upstream by a reload has no effect.
    reload_is_lost: bool,
    /// Probe results that are delivered only when the scenario says so.
    delayed_probes: Option<VecDeque<Event>>,
    /// The same for the facts that a decision asks for.
    delayed_answers: Option<VecDeque<Event>>,
    /// The same for the results of member key writes.
    delayed_member_writes: Option<VecDeque<Event>>,
    /// The same for the result of the next DCS write.
    delayed_write: Option<VecDeque<Event>>,
    /// A change of `/config` that the agent has not applied yet.
    unread_settings: Option<String>,
    /// Whether the output shows what becomes of the member key at the exit.
    shows_last_key_write: bool,
    /// Whether the output shows the timeline on which a rewind expects its source.
    shows_rewind_timelines: bool,
    output: Vec<String>,
    record: String,
    /// What the first report of `leading` with the present lock said.
    leading_since: Option<tamada_model::Now>,
    slots: String,
    /// The guard is armed.
    guarded: bool,
    /// Whether arming and disarming the guard appear in the output.
    shows_guard_commands: bool,
    shows_explanations: bool,
    shows_stop_reasons: bool,
    /// Whether a write of an unchanged member record appears in the output.
    shows_member_writes: bool,
    /// The lease end in the last published report, if reports appear in the output.
    reports: Option<Option<Mono>>,
}

impl Scenario {
    pub fn new() -> Self {
        Self {
            fixture: Fixture::default(),
            agent: None,
            job: None,
            running_job: None,
            is_random: false,
            cancelling: false,
            exited: false,
            requests: 0,
            writes: None,
            voters_answer: true,
            reload_is_lost: false,
            delayed_probes: None,
            delayed_answers: None,
            delayed_member_writes: None,
            delayed_write: None,
            unread_settings: None,
            shows_last_key_write: false,
            shows_rewind_timelines: false,
            output: Vec::new(),
            record: String::new(),
            leading_since: None,
            slots: String::new(),
            guarded: false,
            shows_guard_commands: false,
            shows_explanations: false,
            shows_stop_reasons: false,
            shows_member_writes: false,
            reports: None,
        }
    }

    pub fn begin(&mut self, lines: &[&str]) -> Vec<String> {
        // There is no agent yet to receive the events.
        lines.iter().for_each(|line| drop(self.event(line)));
        self.agent = Some(Agent::new(self.setup()));
        self.deliver(Event::Wake);
        std::mem::take(&mut self.output)
    }

    fn setup(&self) -> Setup {
        Setup {
            me: self.fixture.me.clone(),
            settings: self.fixture.settings.clone(),
            dynamic: self.fixture.dynamic.clone(),
        }
    }

    /// Continues the scenario. A `then` line starts a group of simultaneous events, and `and` lines add to it.
    pub fn resume(&mut self, lines: &[&str]) -> Vec<String> {
        let mut group: Vec<&str> = Vec::new();
        for line in lines {
            match (line.strip_prefix("then "), line.strip_prefix("and ")) {
                (Some(what), _) => {
                    self.apply_group(&group);
                    group = vec![what];
                }
                (None, Some(what)) => group.push(what),
                (None, None) => panic!("a scenario continues with `then` and `and`: {line}"),
            }
        }
        self.apply_group(&group);
        std::mem::take(&mut self.output)
    }

    /// Applies all changes to the fixture first, then delivers the events.
    fn apply_group(&mut self, group: &[&str]) {
        if group.is_empty() {
            return;
        }
        let mut events: VecDeque<Event> = group.iter().filter_map(|line| self.event(line)).collect();
        let seconds = group.iter().find_map(|line| line.strip_suffix(" s pass"));
        if events.is_empty() && seconds.is_none() {
            events.push_back(Event::Wake);
        }
        events.into_iter().for_each(|event| self.deliver(event));
        if let Some(seconds) = seconds {
            let seconds: f64 = seconds.parse().expect("a number of seconds passes");
            self.advance_time(Duration::from_secs_f64(seconds));
        }
    }

    /// The event that this line causes; `None` if it only changes the fixture.
    fn event(&mut self, line: &str) -> Option<Event> {
        let (key, tokens) = line.split_once(": ").unwrap_or((line, ""));
        let mut tokens = Tokens::new(tokens);
        match key {
            "notification" => Some(Event::Wake),
            "guard" => Some(Event::Guard(parse::guard(&mut tokens))),
            "watchdog" => Some(Event::Watchdog(parse::watchdog(&mut tokens))),
            "the DCS grants" => Some(Event::TtlGranted(tokens.seconds())),
            "silent" => Some(Event::Silent(tokens.rest().split(", ").map(Into::into).collect())),
            "shutdown" => Some(Event::Shutdown),
            "the name is lost" => Some(Event::NameLost("another agent has taken the name".into())),
            "/config changes" => {
                self.unread_settings = Some(format!("settings: {}", tokens.rest()));
                None
            }
            "job ends" => {
                let Some(id) = self.job.take() else {
                    self.emit("NO JOB IS RUNNING");
                    return None;
                };
                Some(Event::JobEnded { id, end: job_end(&mut tokens) })
            }
            "job reports" => self.progress(&mut tokens),
            "checkpoint ends" => Some(Event::Checkpointed(tokens.eat("done"))),
            "operator" => {
                self.requests += 1;
                Some(Event::Request(self.requests, self.request(&mut tokens)))
            }
            "failsafe request" => {
                self.requests += 1;
                Some(Event::Request(self.requests, Request::Failsafe(parse::failsafe_request(&mut tokens))))
            }
            "settings" => {
                self.fixture.apply(line);
                Some(Event::Setup(Box::new(self.setup())))
            }
            "writes" => {
                let outcome = parse::outcome(&mut tokens);
                self.writes = (outcome != WriteOutcome::Done).then_some(outcome);
                None
            }
            "reloads" => {
                self.reload_is_lost = tokens.eat("do nothing");
                None
            }
            "the probe ends" => {
                let seen = self.delayed_probes.as_mut().and_then(VecDeque::pop_front);
                if seen.is_none() {
                    self.emit("NO PROBE IS IN FLIGHT");
                }
                seen
            }
            "the member write ends" => self.delayed_member_writes.take().and_then(|mut writes| writes.pop_front()),
            "the write ends" => self.delayed_write.take().and_then(|mut writes| writes.pop_front()),
            "a peer requests the status" => {
                let now = self.fixture.now;
                let mut report = self.agent().report(now);
                report.update_postgres(Arc::new(self.fixture.postgres()));
                self.emit(format!("reports the state {}", report.state.text()));
                None
            }
            "the answers come" => {
                let answers = self.delayed_answers.as_mut().and_then(VecDeque::pop_front);
                if answers.is_none() {
                    self.emit("NO QUERY IS IN FLIGHT");
                }
                answers
            }
            _ if line.ends_with(" s pass") => None,
            _ if line.starts_with("frozen for ") => {
                let mut tokens = Tokens::new(line.trim_start_matches("frozen for "));
                self.set_clock(self.fixture.now.mono + tokens.seconds());
                None
            }
            _ => {
                self.change_fixture(line);
                None
            }
        }
    }

    fn change_fixture(&mut self, line: &str) {
        match line {
            "show explanations" => self.shows_explanations = true,
            "show stop reasons" => self.shows_stop_reasons = true,
            "show guard commands" => self.shows_guard_commands = true,
            "show member writes" => self.shows_member_writes = true,
            "show the last key write" => self.shows_last_key_write = true,
            "show reports" => self.reports = Some(None),
            "the voters are silent" => self.voters_answer = false,
            "probes are slow" => self.delayed_probes = Some(VecDeque::new()),
            "member writes are slow" => self.delayed_member_writes = Some(VecDeque::new()),
            "the next write is slow" => self.delayed_write = Some(VecDeque::new()),
            "the previous agent armed the guard" => self.guarded = true,
            "show rewind timelines" => self.shows_rewind_timelines = true,
            "answers are slow" => self.delayed_answers = Some(VecDeque::new()),
            _ => self.fixture.apply(line),
        }
    }

    fn progress(&mut self, tokens: &mut Tokens<'_>) -> Option<Event> {
        let Some(id) = self.job else {
            self.emit("NO JOB IS RUNNING");
            return None;
        };
        if tokens.eat("shut down at") {
            let shut_down = Some(parse::shutdown_position(tokens));
            return Some(Event::JobProgress { id, state: None, shut_down });
        }
        let wanted = tokens.rest();
        let state = State::ALL.into_iter().find(|state| state.text() == wanted);
        assert!(state.is_some(), "no such state: {wanted}");
        Some(Event::JobProgress { id, state, shut_down: None })
    }

    fn request(&self, tokens: &mut Tokens<'_>) -> Request {
        if tokens.eat("restart") {
            Request::Restart(parse::conditions(tokens))
        } else if tokens.eat("plan restart") {
            let schedule = parse::schedule(tokens, self.fixture.now);
            Request::ScheduleRestart(parse::conditions(tokens), schedule)
        } else if tokens.eat("cancel restart") {
            Request::CancelScheduledRestart
        } else if tokens.eat("reinitialize") {
            let force = tokens.eat("by force");
            Request::Reinitialize(Reinitialize { force, from_leader: tokens.eat("from leader") })
        } else {
            tokens.unexpected()
        }
    }

    fn agent(&mut self) -> &mut Agent {
        self.agent.as_mut().expect("the scenario has started")
    }

    /// Advances the clock, and wakes the agent at each time that it asked for.
    fn advance_time(&mut self, time: Duration) {
        let until = self.fixture.now.mono + time;
        let mut repeated = Repeated::default();
        loop {
            let now = self.fixture.now;
            let wake = self.agent().next_wake(now).max(now.mono);
            if wake > until {
                break;
            }
            self.set_clock(wake);
            let before = self.output.len();
            self.deliver(Event::Tick);
            let lines = self.output.split_off(before);
            let at = wake.since(start_time().mono).as_secs_f64();
            self.output.extend(repeated.collapse(at, lines));
        }
        self.output.extend(repeated.end());
        self.set_clock(until);
    }

    fn set_clock(&mut self, mono: Mono) {
        let passed = mono.since(self.fixture.now.mono).as_micros() as i64;
        self.fixture.now.wall = tamada_model::Wall::from_micros(self.fixture.now.wall.micros() + passed);
        self.fixture.now.mono = mono;
    }

    /// Delivers the event and executes the resulting effects until the agent is idle.
    fn deliver(&mut self, event: Event) {
        let mut events = VecDeque::from([event]);
        for _ in 0..MAX_CYCLES * 10 {
            let now = self.fixture.now;
            let event = match events.pop_front() {
                Some(event) => event,
                None if self.agent().next_wake(now) <= now.mono => Event::Tick,
                None => return,
            };
            for event in self.reconfiguration(&event).into_iter().chain([event]) {
                for effect in self.agent().handle(event, now) {
                    events.extend(self.execute(effect));
                }
            }
        }
        self.emit("BUSY LOOP");
    }

    /// Like the driver, applies a changed `/config` before the observation that shows it, if the agent allows that.
    fn reconfiguration(&mut self, event: &Event) -> Option<Event> {
        let Event::Observed { cluster: Ok(cluster), postgres, .. } = event else { return None };
        let may_reconfigure = self.agent().may_reconfigure(cluster, postgres);
        let settings = self.unread_settings.take_if(|_| may_reconfigure)?;
        self.emit("applies /config");
        self.event(&settings)
    }

    fn emit(&mut self, line: impl Into<String>) {
        self.output.push(line.into());
    }

    fn execute(&mut self, effect: Effect) -> Option<Event> {
        match effect {
            Effect::Observe { .. } => {
                let seen = self.observed();
                return unless_delayed(&mut self.delayed_probes, seen);
            }
            Effect::Gather(facts) => {
                let mut asked = Gathered::default();
                for fact in &facts {
                    self.output.push(format!("asks {}", render::fact(fact)));
                }
                match self.fixture.answer(&facts, &mut asked) {
                    Ok(()) => return unless_delayed(&mut self.delayed_answers, Event::Gathered(Box::new(asked))),
                    Err(unanswered) => self.emit(format!("NO ANSWER: {}", unanswered.join("; "))),
                }
            }
            // A member that the fixture gives no response is silent.
            Effect::Ask(query) => {
                return self.fixture.answers.get(&query.name).map(|it| Event::Answered(query.name, it.clone()));
            }
            Effect::Dcs { write, .. } => {
                let outcome = self.write(&write);
                self.emit(format!("dcs: {}: {}", render::write(&write), render::outcome(&outcome)));
                return unless_delayed(&mut self.delayed_write, Event::WriteDone(outcome));
            }
            Effect::Command(command) => {
                self.command(&command);
                return Some(Event::CommandDone);
            }
            Effect::Start(id, job) => {
                assert!(self.job.is_none(), "only one job runs at a time");
                self.job = Some(id);
                if job.makes_primary() && !self.may_lead() {
                    self.emit("WITHOUT A LEASE");
                }
                if job.makes_primary() && !self.guarded && !self.fixture.settings.pause {
                    self.emit("WITHOUT A GUARD");
                }
                self.running_job = Some(job.clone());
                self.emit(format!("job: {}", render::job(&job)));
                if let (Job::Rewind { timeline: Some(timeline), .. }, true) = (&job, self.shows_rewind_timelines) {
                    self.emit(format!("only if the source is still on timeline {timeline}"));
                }
            }
            Effect::Cancel(_) => {
                self.cancelling = true;
                self.emit("cancels the job");
            }
            Effect::Fence => {
                self.emit("KILLS PostgreSQL at once");
                if self.is_random && !self.is_down() {
                    self.crash();
                }
            }
            Effect::Guard(arm) => self.command_guard(arm),
            Effect::GuardAtMost(lease) if self.shows_guard_commands => {
                self.emit(format!("the previous agent's guard deadline is capped at {:?}", lease.ttl));
            }
            Effect::Watch(hosts) => self.emit(format!("watches [{}]", render::names(hosts.iter().map(|it| &it.name)))),
            Effect::GuardAtMost(_) => {}
            Effect::StartTask(_, task) => self.emit(format!("begins the {}", task.text())),
            Effect::DismissLostLock(_) => self.emit("stops waiting for the vanished lock".to_owned()),
            Effect::ExtendLease(lease) => return self.extend(lease),
            Effect::GiveUpLease => self.emit("gives up the rest of its lease".to_owned()),
            Effect::Reply(_, reply) => {
                self.emit(format!("replies {}: {}", reply.status, body(reply.body)));
                reply.warnings.iter().for_each(|warning| self.emit(format!("with the warning: {warning}")));
            }
            Effect::Log(note) => self.emit(render::note(&note)),
            Effect::LogStatus { message, .. } => self.emit(format!("status: {message}")),
            Effect::LogExplanation(_, lines) if self.shows_explanations => {
                lines.lines().for_each(|line| self.emit(line))
            }
            Effect::LogExplanation(..) => {}
            Effect::PublishReport(report) => self.check_report(&report),
            Effect::PublishMember { record, .. } => {
                let text = render::member(&record) + &self.stop_reason(&record);
                if self.record != text || self.shows_member_writes {
                    self.emit(format!("member key: {text}"));
                    self.record = text;
                }
                let name = self.fixture.me.name.clone();
                self.fixture.cluster.members.insert(name, Arc::from(record));
                return unless_delayed(&mut self.delayed_member_writes, Event::MemberPublished);
            }
            Effect::Exit(how) => {
                self.exited = true;
                self.emit(format!("exit {how:?}"));
                self.show_last_key_write();
            }
        }
        None
    }

    fn extend(&mut self, lease: crate::HeldLease) -> Option<Event> {
        let is_granted = self.voters_answer && self.fixture.cluster.leader_name() == Some(&self.fixture.me.name);
        self.emit(format!("extends the lease: {}", if is_granted { "done" } else { "no majority" }));
        is_granted.then_some(Event::LeaseExtended(lease))
    }

    fn check_report(&mut self, report: &tamada_model::Report) {
        self.reported(report.lease_until);
        let since = report.diagnosis.since;
        use tamada_model::Code::{CrashRecovery, Promoting, Restarting, Starting};
        if report.lease_until.is_none()
            || [Starting, CrashRecovery, Restarting, Promoting].contains(&report.diagnosis.code)
        {
            self.leading_since = None;
        } else if report.diagnosis.code == tamada_model::Code::Leading {
            assert_eq!(*self.leading_since.get_or_insert(since), since, "a warning in between begins no new term");
        }
    }

    fn stop_reason(&self, record: &tamada_model::Member) -> String {
        let Some(stop) = record.agent_stop.as_ref().filter(|_| self.shows_stop_reasons) else { return String::new() };
        let since = tamada_model::Wall::from_micros(stop.since).seconds_from(start_time().wall);
        format!(", stopped ({:?}: {}), no writes since {since:.1} s", stop.kind, stop.reason)
    }

    fn show_last_key_write(&mut self) {
        let line = match self.agent().last_key_write() {
            Some(LastKeyWrite::Publish(record)) => format!("last member key: {}", render::member(&record)),
            Some(LastKeyWrite::Delete) => "deletes its member key".to_owned(),
            None => "leaves the member key alone".to_owned(),
        };
        self.output.extend(self.shows_last_key_write.then_some(line));
    }

    fn may_lead(&mut self) -> bool {
        let now = self.fixture.now.mono;
        self.agent().state().valid_lease(now).is_some()
    }

    fn command_guard(&mut self, arm: Arm) {
        let armed = match arm {
            Arm::Until { .. } => true,
            Arm::Off => false,
        };
        if !armed && self.is_primary() && !self.fixture.settings.pause && !self.has_released_lock() {
            self.emit("NO GUARD FOR A PRIMARY");
        }
        if self.shows_guard_commands && armed != self.guarded {
            self.emit(if armed { "the guard is armed" } else { "the guard is disarmed" });
        }
        self.guarded = armed;
    }

    /// The lock may be released once the shutdown checkpoint is written, while PostgreSQL is still archiving.
    fn has_released_lock(&mut self) -> bool {
        self.agent().state().has_released()
    }

    fn reported(&mut self, lease_until: Option<Mono>) {
        if self.reports.is_none_or(|told| told == lease_until) {
            return;
        }
        self.reports = Some(lease_until);
        let left = |until: Mono| format!("for {} s", until.since(self.fixture.now.mono).as_secs_f64());
        self.emit(format!("reports a lease {}", lease_until.map_or("no more".into(), left)));
    }

    fn observed(&self) -> Event {
        let cluster = match &self.fixture.dcs_error {
            Some(reason) => Err(reason.clone()),
            None => Ok(Arc::new(self.fixture.cluster.clone())),
        };
        let postgres = Arc::new(self.fixture.postgres());
        Event::Observed { asked_at: self.fixture.now.mono, cluster, postgres }
    }

    fn command(&mut self, command: &Command) {
        let text = render::command(command);
        match command {
            Command::SetRole(role) => self.fixture.facts.role = *role,
            Command::FireOnStart | Command::FireRoleChange(_) => self.fixture.facts.callback_called = true,
            Command::Repoint { upstream, .. } if !self.reload_is_lost => {
                let detaches = *upstream == Upstream::None;
                self.fixture.recovery =
                    Some(if detaches { RecoveryMatch::Reload(ConfiguredUpstream::None) } else { RecoveryMatch::Same });
            }
            Command::SetSyncNames(names) => parse::live(&mut self.fixture.facts).synchronous.names = names.clone(),
            Command::SyncSlots(_) if self.slots == text => return,
            Command::SyncSlots(_) => self.slots = text.clone(),
            Command::Repoint { .. }
            | Command::ResumeReplay
            | Command::ForgetReplacement
            | Command::TerminateConflicts
            | Command::ReconnectNow
            | Command::MoveHistoryFilesAside
            | Command::CheckpointAfterPromote => {}
        }
        self.emit(text);
    }

    /// Applies a write to the fixture's DCS.
    fn write(&mut self, write: &DcsWrite) -> WriteOutcome {
        if let Some(reason) = &self.fixture.dcs_error {
            return WriteOutcome::Failed(reason.clone());
        }
        if let Some(outcome) = &self.writes {
            return outcome.clone();
        }
        let me = self.fixture.me.name.clone();
        let cluster = &mut self.fixture.cluster;
        let ours = cluster.leader_name() == Some(&me);
        let accepted = match write {
            DcsWrite::Acquire => cluster.is_unlocked(),
            DcsWrite::Renew { .. } => cluster.is_unlocked() || ours,
            DcsWrite::TakeOver(takeover) => takeover.applies_to(cluster),
            DcsWrite::Release { .. } => ours,
            DcsWrite::BeginBootstrap => cluster.initialize.is_none(),
            DcsWrite::SetInitialize { expected_version, .. } => {
                cluster.initialize.as_ref().map(|key| &key.version) == expected_version.as_ref()
            }
            DcsWrite::DeleteInitialize(expected_version) => {
                cluster.initialize.as_ref().is_some_and(|key| key.version == *expected_version)
            }
            DcsWrite::SetFailover { expected_version, .. } => {
                let request = cluster.failover.as_ref().map(|request| &request.version);
                request.or(cluster.cleared_failover.as_ref()) == expected_version.as_ref()
            }
            DcsWrite::ClearFailover(expected_version) => {
                cluster.failover.as_ref().is_some_and(|request| request.version == *expected_version)
            }
            DcsWrite::SetSync { expected_version, .. } => {
                cluster.sync.as_ref().map(|sync| &sync.version) == expected_version.as_ref()
            }
            DcsWrite::DeleteSync(expected_version) => {
                cluster.sync.as_ref().is_some_and(|sync| sync.version == *expected_version)
            }
            DcsWrite::SetOperation { operation, expected_version } => {
                operation.version_in(cluster) == Some(expected_version)
            }
            DcsWrite::Take | DcsWrite::SetConfig(_) | DcsWrite::SetHistory(_) => true,
        };
        if !accepted {
            return WriteOutcome::Conflict;
        }
        match write {
            DcsWrite::Acquire | DcsWrite::Take => cluster.leader = Some(versioned(me)),
            DcsWrite::TakeOver(takeover) => {
                (cluster.leader, cluster.sync) = (Some(versioned(me)), Some(versioned(takeover.sync.clone())));
            }
            DcsWrite::Renew { status, failsafe } => {
                cluster.failsafe = failsafe.clone().or(cluster.failsafe.take());
                cluster.leader = Some(versioned(me));
                cluster.status = status.clone().unwrap_or(cluster.status.clone());
            }
            DcsWrite::Release { last } => {
                cluster.leader = None;
                if let Some(last) = last {
                    cluster.status = std::mem::take(&mut cluster.status).ended(*last);
                }
            }
            DcsWrite::BeginBootstrap => cluster.initialize = Some(versioned(Initialize::InProgress)),
            DcsWrite::SetInitialize { id, .. } => cluster.initialize = Some(versioned(Initialize::Done(*id))),
            DcsWrite::DeleteInitialize(_) => cluster.initialize = None,
            DcsWrite::SetConfig(config) => cluster.config = Some(versioned(config.clone().into())),
            DcsWrite::ClearFailover(_) => cluster.failover = None,
            DcsWrite::SetFailover { request, .. } => cluster.failover = Some(versioned(request.clone())),
            DcsWrite::SetSync { sync, .. } => cluster.sync = Some(versioned(sync.clone())),
            DcsWrite::DeleteSync(_) => cluster.sync = None,
            DcsWrite::SetOperation { operation: Operation::Upgrade(upgrade), .. } => {
                cluster.upgrade = Some(versioned((**upgrade).clone()))
            }
            DcsWrite::SetOperation { operation: Operation::Pitr(pitr), .. } => {
                cluster.pitr = Some(versioned((**pitr).clone()))
            }
            DcsWrite::SetHistory(entries) => cluster.history = Some(versioned(entries.clone())),
        }
        WriteOutcome::Done
    }
}

/// Collapses output that repeats while time passes into one copy and a count.
#[derive(Default)]
struct Repeated {
    lines: Vec<String>,
    times: usize,
    last: f64,
}

impl Repeated {
    fn collapse(&mut self, at: f64, lines: Vec<String>) -> Vec<String> {
        if lines.is_empty() {
            return lines;
        }
        if lines == self.lines {
            self.times += 1;
            self.last = at;
            return Vec::new();
        }
        let mut output: Vec<String> = self.end().into_iter().collect();
        self.lines = lines.clone();
        output.push(format!("[{at:.1} s]"));
        output.extend(lines);
        output
    }

    fn end(&mut self) -> Option<String> {
        let times = std::mem::take(&mut self.times);
        (times > 0).then(|| format!("[{times} times more until {:.1} s]", self.last))
    }
}

fn unless_delayed(delayed: &mut Option<VecDeque<Event>>, event: Event) -> Option<Event> {
    let Some(delayed) = delayed else { return Some(event) };
    delayed.push_back(event);
    None
}

fn job_end(tokens: &mut Tokens<'_>) -> JobEnd {
    if tokens.eat("done") {
        JobEnd::Done
    } else if tokens.eat("still starting") {
        JobEnd::StillStarting
    } else if tokens.eat("stopped at") {
        JobEnd::Stopped(Some(parse::shutdown_position(tokens)))
    } else if tokens.eat("stopped") {
        JobEnd::Stopped(None)
    } else if tokens.eat("pre_promote refused") {
        JobEnd::PrePromoteRefused
    } else if tokens.eat("archive unread because") {
        let unread = Some(tokens.rest().to_owned());
        JobEnd::ArchiveRead(Box::new(tamada_model::ArchiveAnswer { unread, ..Default::default() }))
    } else if tokens.eat("archive read") {
        let replayed_to = tokens.eat("replayed to").then(|| tokens.lsn());
        let lacks = tokens.eat("lacks commits after").then(|| tamada_model::ArchivedCommits {
            after: (tokens.timeline(), tokens.lsn()).into(),
            timeline: tokens.eat("up to").then(|| tokens.timeline()).expect("the last commit follows"),
            last: Some(tokens.lsn()),
            obstacle: Some("it has WAL of its own after that".to_owned()),
        });
        JobEnd::ArchiveRead(Box::new(tamada_model::ArchiveAnswer { unread: None, replayed_to, lacks }))
    } else if tokens.eat("cancelled") {
        JobEnd::Cancelled
    } else if tokens.eat("deferred because") {
        JobEnd::Deferred(tokens.rest().to_owned())
    } else if tokens.eat("holds kept commits") {
        JobEnd::HoldsKeptCommits
    } else if tokens.eat("failed because") {
        JobEnd::Failed(tokens.rest().to_owned())
    } else {
        tokens.unexpected()
    }
}

fn body(body: ReplyBody) -> String {
    match body {
        ReplyBody::Text(text) => text,
        ReplyBody::Json(value) => value.to_string(),
        ReplyBody::Accepted(position) => {
            format!("Accepted, at {}", position.map_or("unknown".into(), |at| at.to_string()))
        }
        ReplyBody::Page => "(page)".into(),
    }
}
