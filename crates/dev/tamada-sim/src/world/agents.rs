//! The simulated driver: starts and stops agents, delivers their events and executes their effects.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tamada_core::rules::removal;
use tamada_core::{Agent, Arm, Departure, Effect, Event, Exit, Grantor, HeldLease, LastKeyWrite, Setup};
use tamada_model::{
    CheckpointFirst, Cluster, CrossSite, Document, FailsafeMode, Job, Me, Mono, Now, PermanentSlot, RemoteMember,
    Settings, Site, Stop, StopMode, SynchronousMode, Tags, WalBytes,
};

use super::{SimEvent, World, backup, consumer};
use crate::dcs::Client;
use crate::fault::Cue;
use crate::member::{
    AgentEvent, AgentProcess, Guard, Member, ORPHAN, PendingObservation, PendingProbe, RequestKind, RunState, Starting,
};
use crate::script::{Script, Sites, Synchronous};
use crate::{Clock, Host, Moment};

/// As in the real driver, PostgreSQL counts as unresponsive after this time.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a command to a running PostgreSQL takes.
const COMMAND_LATENCY: (Duration, Duration) = (Duration::from_micros(300), Duration::from_millis(5));
/// systemd restarts a failed agent after this delay.
const RESTART_DELAY: Duration = Duration::from_secs(5);

/// A client's ID is unique, and its remainder by this number shows the host.
const CLIENT_IDS_PER_EPOCH: u64 = 16;

pub(super) fn host_of_client(id: u64) -> Host {
    Host(((id - 1) % CLIENT_IDS_PER_EPOCH) as usize)
}

/// `host` gives the addresses, and `named_after` the rest.
pub(super) fn new_member(host: Host, named_after: Host, clock: Clock, tags: Tags, script: &Script) -> Member {
    let (name, address) = (named_after.name(), host.name());
    let me = Me {
        name: name.into(),
        scope: "sim".into(),
        group: None,
        tags,
        site: script.sites.and(Site::new(Sites::of(named_after))),
        conn_url: format!("postgres://{address}:5432/postgres"),
        api_url: format!("http://{address}:8008/patroni"),
        proxy_url: None,
        may_bootstrap: true,
        has_leaderless_method: false,
        has_backups: false,
        is_voter: script.has_extensions,
    };
    let dynamic = initial_config(script);
    let settings = settings(&dynamic);
    let ttl = settings.lock_ttl();
    Member {
        host,
        clock,
        setup: Setup { me, settings, dynamic },
        process: AgentProcess::Dead,
        epoch: 0,
        reboots: 0,
        claimant: None,
        ownership: None,
        dcs: Client::new(name.into(), ttl, host.0 as u64 + 1),
        pending_requests: Default::default(),
        next_request_id: 0,
        config: None,
        report: None,
        held_down: 0,
        agent_state: RunState::Running,
        host_state: RunState::Running,
        deferred: Vec::new(),
        tick: None,
        guard: Guard { arm: Arm::Off, alive: true, disarmed_for_pause: false, version: 0 },
        watchdog: None,
        resumed_at: None,
        renewed: None,
        failsafe_reply: None,
        cycles: 0,
    }
}

pub(super) fn initial_config(script: &Script) -> Document {
    let times = script.settings;
    [
        ("ttl".to_owned(), times.ttl.into()),
        ("loop_wait".to_owned(), times.loop_wait.into()),
        ("retry_timeout".to_owned(), times.retry_timeout.into()),
        ("maximum_lag_on_failover".to_owned(), script.maximum_lag.into()),
        ("check_timeline".to_owned(), script.check_timeline.into()),
        ("auto_reinitialize".to_owned(), script.auto_reinitialize.into()),
        ("failsafe_mode".to_owned(), failsafe(script.failsafe)),
        ("maximum_lag_on_syncnode".to_owned(), script.maximum_lag_on_syncnode.into()),
    ]
    .into_iter()
    .chain(synchronous(script.synchronous).into_iter().map(|(key, value)| (key.to_owned(), value)))
    .chain(script.has_remote_site.then(|| ("standby_cluster".to_owned(), super::remote_site::source(script))))
    .chain(script.fast_failover.then(|| ("fast_failover".to_owned(), true.into())))
    .chain(script.sites.into_iter().flat_map(sites))
    .chain(permanent_slots(script).map(|slots| ("slots".to_owned(), slots)))
    .collect()
}

fn sites(sites: Sites) -> [(String, Value); 3] {
    [
        ("synchronous_cross_site".to_owned(), sites.cross_site.text().into()),
        ("preferred_leader".to_owned(), sites.preferred_leader.map(Host::name).into()),
        ("switchback_after".to_owned(), sites.switchback_after.into()),
    ]
}

fn permanent_slots(script: &Script) -> Option<Value> {
    let consumer = script.has_consumer.then(|| (consumer::SLOT, json!({"database": "shop", "plugin": "pgoutput"})));
    let backup = script.has_backup.then(|| (backup::SLOT, json!({"type": "physical"})));
    let slots: Document = consumer.into_iter().chain(backup).map(|(name, slot)| (name.to_owned(), slot)).collect();
    (!slots.is_empty()).then_some(Value::Object(slots))
}

pub(super) fn failsafe(mode: FailsafeMode) -> Value {
    match mode {
        FailsafeMode::Off => false.into(),
        FailsafeMode::All => true.into(),
        FailsafeMode::Quorum => "quorum".into(),
    }
}

pub(super) fn synchronous(synchronous: Synchronous) -> Vec<(&'static str, Value)> {
    let (mode, strict, count) = match synchronous {
        Synchronous::Off => return vec![("synchronous_mode", false.into())],
        Synchronous::On { strict, count } => (true.into(), strict, count),
        Synchronous::Quorum { strict, count } => ("quorum".into(), strict, count),
    };
    vec![
        ("synchronous_mode", mode),
        ("synchronous_mode_strict", strict.into()),
        ("synchronous_node_count", count.into()),
    ]
}

/// Parses `/config`. The validation in `tamada-config` is not simulated, because simulated operators write only valid
/// values.
pub(super) fn settings(dynamic: &Document) -> Settings {
    let seconds = |key: &str, default_seconds: f64| {
        Duration::from_secs_f64(dynamic.get(key).and_then(Value::as_f64).unwrap_or(default_seconds))
    };
    let flag = |key: &str| dynamic.get(key).and_then(Value::as_bool).unwrap_or(false);
    let text = |key: &str| dynamic.get(key).and_then(Value::as_str);
    let slots = dynamic.get("slots").and_then(Value::as_object);
    let lag_on_syncnode = dynamic.get("maximum_lag_on_syncnode").and_then(Value::as_i64);
    let lag = dynamic.get("maximum_lag_on_failover").and_then(Value::as_u64).unwrap_or(1_048_576);
    Settings {
        ttl: seconds("ttl", 30.0),
        loop_wait: seconds("loop_wait", 10.0),
        retry_timeout: seconds("retry_timeout", 10.0),
        // Shorter than the default for a short `ttl`, so that faults of a few leases reach it.
        primary_stall_timeout: seconds("ttl", 30.0),
        maximum_lag_on_failover: WalBytes::new(lag),
        check_timeline: flag("check_timeline"),
        failsafe_mode: match dynamic.get("failsafe_mode") {
            Some(mode) if mode.as_bool() == Some(true) => FailsafeMode::All,
            Some(mode) if mode.as_str() == Some("quorum") => FailsafeMode::Quorum,
            Some(_) | None => FailsafeMode::Off,
        },
        pause: flag("pause"),
        fast_failover: flag("fast_failover"),
        synchronous_cross_site: text("synchronous_cross_site").and_then(CrossSite::parse).unwrap_or_default(),
        preferred_leader: text("preferred_leader").map(Into::into),
        switchback_after: seconds("switchback_after", 0.0),
        synchronous_mode: match dynamic.get("synchronous_mode") {
            Some(mode) if mode.as_bool() == Some(true) => SynchronousMode::On,
            Some(mode) if mode.as_str() == Some("quorum") => SynchronousMode::Quorum,
            Some(_) | None => SynchronousMode::Off,
        },
        maximum_lag_on_syncnode: lag_on_syncnode.unwrap_or(-1),
        synchronous_mode_strict: flag("synchronous_mode_strict"),
        synchronous_node_count: dynamic.get("synchronous_node_count").and_then(Value::as_u64).unwrap_or(1) as u32,
        use_pg_rewind: true,
        auto_reinitialize: flag("auto_reinitialize"),
        permanent_slots: slots.into_iter().flatten().map(|(name, slot)| (name.clone(), permanent_slot(slot))).collect(),
        standby_cluster: dynamic.get("standby_cluster").map(|source| RemoteMember {
            host: source.get("host").and_then(Value::as_str).map(str::to_owned),
            port: Some(5432),
            ..RemoteMember::default()
        }),
        ..Settings::default()
    }
}

fn permanent_slot(slot: &Value) -> PermanentSlot {
    let text = |key: &str| Some(slot.get(key)?.as_str()?.to_owned());
    match text("database").zip(text("plugin")) {
        Some((database, plugin)) => PermanentSlot::Logical { database, plugin },
        None => PermanentSlot::Physical { cluster_type: None },
    }
}

impl World {
    // Processes.

    pub(super) fn start_agent(&mut self, host: Host, epoch: u32) {
        let member = &mut self.members[host.0];
        let dead = match member.process {
            AgentProcess::Dead => true,
            AgentProcess::Starting(_) | AgentProcess::Up(_) => false,
        };
        if !dead || member.epoch != epoch || member.held_down > 0 {
            return;
        }
        self.trace.record(self.now, Some(host), || "the agent starts".into());
        // A new epoch keeps responses to the previous agent's last requests from reaching this one.
        member.epoch += 1;
        let since = member.clock.mono(self.now);
        member.process = AgentProcess::Starting(Starting { since, stopping: false });
        let id = u64::from(member.epoch) * CLIENT_IDS_PER_EPOCH + host.0 as u64 + 1;
        member.dcs = Client::new(member.setup.me.name.clone(), member.setup.settings.lock_ttl(), id);
        member.dcs.use_extensions(self.script.has_extensions);
        member.dcs.set_times(member.setup.settings.dcs_timeouts());
        // The guard is still running, or starts with the agent.
        member.guard.alive = true;
        member.claimant = self.script.has_agent_ids.then(|| super::names::claimant(member));
        self.send_initial_read(host);
    }

    fn send_initial_read(&mut self, host: Host) {
        let member = &mut self.members[host.0];
        // A claimant makes one attempt at a time.
        let is_attempt = |kind: &RequestKind| matches!(kind, RequestKind::InitialRead | RequestKind::MemberKey(..));
        if member.claimant.is_some() && member.pending_requests.values().any(|pending| is_attempt(&pending.kind)) {
            return;
        }
        let (request, timeout) = (member.dcs.read(member.clock.mono(self.now)), member.startup_timeout(self.now));
        self.send(host, request, RequestKind::InitialRead, timeout);
    }

    /// Like the real driver, stops a primary that the previous agent left running before its lease can expire.
    pub(super) fn on_initial_read_failed(&mut self, host: Host) {
        let member = &self.members[host.0];
        let is_late = Mono::new(member.waited(self.now)) >= member.orphans_lease().demote_at();
        self.retry_start(host, is_late.then_some("the DCS is unreachable"));
    }

    /// With a `cause`, a running primary is stopped first.
    pub(super) fn retry_start(&mut self, host: Host, cause: Option<&str>) {
        let now = self.now;
        let member = &mut self.members[host.0];
        let (waited, lease) = (Mono::new(member.waited(now)), member.orphans_lease());
        let cause = cause.filter(|_| !member.setup.settings.pause);
        let AgentProcess::Starting(starting) = &mut member.process else {
            return;
        };
        let facts = self.pg.facts(host, member.clock.now(now), None);
        if let Some(cause) = cause.filter(|_| facts.may_be_writable() && !starting.stopping) {
            starting.stopping = true;
            self.trace.record(now, Some(host), || format!("stops the running primary, because {cause}"));
            let stop = Stop {
                mode: StopMode::Fast,
                checkpoint: CheckpointFirst::No,
                timeout: Some(waited.until(lease.fence_at())),
                report_shutdown: false,
                purpose: "demotion".into(),
            };
            return self.with_pg(|pg, now, net| pg.begin(host, ORPHAN, &Job::Stop(stop), now, net));
        }
        let again = Duration::from_secs(1).min(member.setup.settings.retry_timeout);
        let epoch = member.epoch;
        self.queue.put(now + again, SimEvent::Deliver(host, AgentEvent { epoch, event: Box::new(Event::Wake) }));
    }

    pub(super) fn orphan_stopped(&mut self, host: Host) {
        if let AgentProcess::Starting(starting) = &mut self.members[host.0].process {
            starting.stopping = false;
            self.send_initial_read(host);
        }
    }

    pub(super) fn on_initial_read(&mut self, host: Host, cluster: &Arc<Cluster>) {
        match self.members[host.0].process {
            AgentProcess::Starting(starting) if !starting.stopping => {}
            AgentProcess::Starting(_) | AgentProcess::Dead | AgentProcess::Up(_) => return,
        }
        let setup = &self.members[host.0].setup;
        if removal::due(&setup.settings, cluster, &setup.me.name).is_some() {
            self.retire(host, "is refused, because the member was removed");
        } else if self.script.has_agent_ids {
            self.read_configuration(host, cluster);
            self.claim_name(host, cluster);
        } else {
            self.join(host, cluster, false);
        }
    }

    /// The agent has its name, and begins its HA cycles.
    pub(super) fn join(&mut self, host: Host, cluster: &Cluster, may_be_outdated: bool) {
        self.with_pg(|pg, now, _| pg.adopt(host, now));
        let member = &mut self.members[host.0];
        let setup = member.setup.clone();
        let agent = Agent::new(setup).with_outdated_data(may_be_outdated);
        member.report = Some(Arc::new(agent.report(member.clock.now(self.now))));
        member.process = AgentProcess::Up(Box::new(agent));
        member.config = None;
        self.configure_postgres(host);
        self.cue(Cue::Starts(host));
        self.follow_configuration(host, cluster);
        self.update_watchdog(host, Arm::Off);
        self.deliver(host, Event::Wake);
    }

    pub(super) fn kill_agent(&mut self, host: Host, how: &str) {
        let now = self.now;
        let member = &mut self.members[host.0];
        self.trace.record(now, Some(host), || format!("the agent {how}"));
        member.process = AgentProcess::Dead;
        member.epoch += 1;
        (member.claimant, member.ownership) = (None, None);
        member.pending_requests.clear();
        member.deferred.retain(|event| matches!(event, SimEvent::Postgres(..) | SimEvent::Guard { .. }));
        member.tick = None;
        member.report = None;
        member.renewed = None;
        self.pg.agent_dies(host, now);
        self.watch_hosts(host, &[]);
        self.with_invariants(|invariants, _| invariants.on_agent_exit(host));
    }

    pub(super) fn exit_agent(&mut self, host: Host, exit_agent: Exit) {
        let agent = self.members[host.0].agent();
        let last_write = agent.and_then(Agent::last_key_write);
        let is_removed = last_write == Some(LastKeyWrite::Delete)
            || agent.is_some_and(|agent| matches!(agent.state().exit.departure, Some(Departure::Removed(_))));
        self.leave_name(host, last_write);
        if is_removed {
            return self.retire(host, "exits, because the member was removed");
        }
        self.kill_agent(host, "exits");
        let epoch = self.members[host.0].epoch;
        let again = match exit_agent {
            Exit::Requested => Duration::ZERO,
            Exit::Failure => RESTART_DELAY,
        };
        self.queue.put(self.now + again, SimEvent::StartAgent { host, epoch });
    }

    // Events.

    pub(super) fn tick(&mut self, host: Host, epoch: u32, at: Moment) {
        let member = &mut self.members[host.0];
        if member.epoch != epoch || member.tick != Some(at) {
            return;
        }
        member.tick = None;
        self.deliver(host, Event::Tick);
    }

    pub(super) fn deliver_if_current(&mut self, host: Host, event: AgentEvent) {
        let member = &self.members[host.0];
        if member.epoch != event.epoch {
            return;
        }
        match &member.process {
            AgentProcess::Dead => {}
            AgentProcess::Starting(starting) if starting.stopping => {}
            AgentProcess::Starting(_) => self.send_initial_read(host),
            AgentProcess::Up(_) => self.deliver(host, *event.event),
        }
    }

    pub(super) fn deliver_later(&mut self, host: Host, after: Duration, event: Event) {
        let epoch = self.members[host.0].epoch;
        self.queue.put(self.now + after, SimEvent::Deliver(host, AgentEvent { epoch, event: Box::new(event) }));
    }

    pub(super) fn deliver(&mut self, host: Host, mut event: Event) {
        self.mutation.falsify(&mut event, self.members[host.0].cluster().map(Arc::as_ref));
        if let Event::Observed { cluster: Ok(cluster), postgres, .. } = &event
            && self.members[host.0].agent().is_some_and(|agent| agent.may_reconfigure(cluster, postgres))
        {
            let cluster = cluster.clone();
            self.follow_configuration(host, &cluster);
        }
        let now = self.now;
        let member = &mut self.members[host.0];
        let at = member.now(now);
        let Some(agent) = member.agent_mut() else {
            return;
        };
        let before = agent.state().lease;
        let effects = agent.handle(event, at);
        let granted = agent.state().lease.filter(|lease| lease.by != Grantor::Dcs && before != Some(*lease));
        if let Some(lease) = granted {
            member.renewed = Some((member.clock.moment(lease.requested_at), lease.ttl));
        }
        for effect in effects {
            self.execute(host, effect);
        }
        self.plan_tick(host, at);
    }

    fn follow_configuration(&mut self, host: Host, cluster: &Cluster) {
        if self.read_configuration(host, cluster) {
            self.configure_postgres(host);
            self.set_up(host);
        }
    }

    /// Returns whether the configuration has changed.
    fn read_configuration(&mut self, host: Host, cluster: &Cluster) -> bool {
        let member = &mut self.members[host.0];
        let Some(config) = cluster.config.as_ref().filter(|config| member.config.as_ref() != Some(&config.version))
        else {
            return false;
        };
        member.config = Some(config.version.clone());
        if member.setup.dynamic == *config.value || config.value.is_empty() {
            return false;
        }
        member.setup.dynamic = (*config.value).clone();
        let paused = std::mem::replace(&mut member.setup.settings, settings(&config.value)).pause;
        // A primary that was left running during the pause can only be demoted from now on.
        if paused && !member.setup.settings.pause {
            self.with_invariants(|invariants, world| invariants.operator_intervened(world));
        }
        let member = &mut self.members[host.0];
        member.dcs.set_times(member.setup.settings.dcs_timeouts());
        true
    }

    fn configure_postgres(&mut self, host: Host) {
        let mode = self.members[host.0].setup.settings.synchronous_mode;
        self.pg.manage_sync_names(host, mode != SynchronousMode::Off, self.now);
    }

    /// Applies the configuration that is current when the signal is handled. A frozen agent handles it late.
    pub(super) fn reload(&mut self, host: Host, epoch: u32) {
        if self.members[host.0].epoch == epoch {
            self.set_up(host);
        }
    }

    fn set_up(&mut self, host: Host) {
        let setup = Box::new(self.members[host.0].setup.clone());
        self.deliver(host, Event::Setup(setup));
    }

    fn plan_tick(&mut self, host: Host, now: Now) {
        let member = &mut self.members[host.0];
        let Some(agent) = member.agent() else {
            return;
        };
        let wake = agent.next_wake(now);
        let at = member.clock.moment(wake).max(self.now);
        // An early tick is harmless, and schedules the next one.
        if member.tick.is_none_or(|planned| at < planned) {
            member.tick = Some(at);
            let epoch = member.epoch;
            self.queue.put(at, SimEvent::Tick { host, epoch, at });
        }
    }

    // Effects.

    fn execute(&mut self, host: Host, effect: Effect) {
        self.fingerprint.add(self.now, host, &effect);
        match effect {
            Effect::Observe { timeout, leader_timeline } => self.observe(host, timeout, leader_timeline),
            Effect::Gather(facts) => self.gather(host, &facts),
            Effect::Dcs { write, timeout } => {
                self.trace.record(self.now, Some(host), || format!("DCS write: {write:?}"));
                self.write(host, &write, timeout);
            }
            Effect::PublishMember { record, timeout } if self.script.has_agent_ids => {
                self.publish(host, *record, timeout)
            }
            Effect::PublishMember { record, timeout } => self.touch(host, &Arc::from(record), timeout),
            Effect::Command(command) => {
                self.trace.record(self.now, Some(host), || format!("command: {command:?}"));
                self.with_pg(|pg, now, net| pg.command(host, &command, now, net));
                let after = self.rng.between(COMMAND_LATENCY.0, COMMAND_LATENCY.1);
                self.deliver_later(host, after, Event::CommandDone);
            }
            Effect::Start(id, job) => {
                self.trace.record(self.now, Some(host), || format!("starts job: {}", job.text()));
                self.cue(cue_of(host, &job));
                self.with_invariants(|invariants, world| invariants.on_job_start(host, &job, world));
                self.with_pg(|pg, now, net| pg.begin(host, id, &job, now, net));
            }
            Effect::Cancel(id) => {
                self.trace.record(self.now, Some(host), || "cancels its job".into());
                self.with_pg(|pg, now, _| pg.cancel(host, id, now));
            }
            Effect::Fence => {
                self.trace.record(self.now, Some(host), || "SIGQUIT to PostgreSQL".into());
                self.with_pg(|pg, now, _| pg.fence(host, now));
            }
            Effect::Guard(arm) => {
                self.arm_guard(host, arm);
                self.update_watchdog(host, arm);
            }
            Effect::StartTask(..) => unreachable!("no simulated operator requests a major upgrade"),
            Effect::Ask(query) => {
                let (took, response) = self.ask_peer(host, &query);
                self.deliver_later(host, took, Event::Answered(query.name, response));
            }
            Effect::Watch(hosts) => self.watch_hosts(host, &hosts),
            Effect::DismissLostLock(lost) => {
                let member = &mut self.members[host.0];
                member.dcs.dismiss(&lost, member.clock.mono(self.now));
            }
            Effect::ExtendLease(lease) => self.extend(host, lease),
            Effect::GiveUpLease => self.members[host.0].dcs.give_up_lease(),
            Effect::GuardAtMost(lease) => self.bound_guard(host, lease),
            Effect::Reply(_, reply) => {
                self.trace.record(self.now, Some(host), || format!("replies {}", reply.status));
                self.members[host.0].failsafe_reply = Some(reply);
            }
            Effect::Log(note) => {
                self.on_agent_log(&note.text);
                self.trace.record(self.now, Some(host), || format!("logs: {}", note.text));
            }
            Effect::LogStatus { message, .. } => {
                self.trace.record(self.now, Some(host), || format!("status: {message}"))
            }
            Effect::LogExplanation(_, text) => self.trace.record(self.now, Some(host), || text.replace('\n', " ")),
            Effect::PublishReport(report) => {
                let member = &mut self.members[host.0];
                member.cycles += 1;
                member.report = Some(report);
                self.with_invariants(|invariants, world| invariants.on_report(host, world));
            }
            Effect::Exit(how) => self.exit_agent(host, how),
        }
    }

    fn observe(&mut self, host: Host, timeout: Duration, leader_timeline: Option<tamada_model::Timeline>) {
        self.cue(Cue::ReadsDcs(host));
        let early = self.rng.ratio(1, 2);
        let member = &mut self.members[host.0];
        let now = member.now(self.now);
        self.pg.set_time(self.now);
        let facts = match early {
            true => PendingProbe::Early(Arc::new(self.pg.probe(host, now, leader_timeline))),
            false => PendingProbe::Late { leader_timeline },
        };
        let request = member.dcs.read(now.mono);
        let until = now.mono + PROBE_TIMEOUT.min(timeout);
        self.send(
            host,
            request,
            RequestKind::Observe(PendingObservation { asked_at: now.mono, until, facts }),
            timeout,
        );
    }
}

fn cue_of(host: Host, job: &Job) -> Cue {
    match job {
        Job::Promote { .. } => Cue::Promotes(host),
        Job::Stop(_) => Cue::Stops(host),
        Job::Detach => Cue::Detaches,
        Job::Bootstrap
        | Job::PostBootstrap
        | Job::Clone { .. }
        | Job::Reinitialize { .. }
        | Job::StartPrimary { .. }
        | Job::StartStandby { .. }
        | Job::ChangeUpstream { .. }
        | Job::Restart { .. }
        | Job::CopySlots { .. }
        | Job::ReadArchive { .. }
        | Job::CrashRecovery
        | Job::Rewind { .. }
        | Job::AbandonBootstrap
        | Job::Pitr(_)
        | Job::Upgrade(_) => Cue::StartsJob(host),
    }
}

impl Member {
    /// A request of a starting agent must not delay the stop of a running primary.
    pub(super) fn startup_timeout(&self, at: Moment) -> Duration {
        let retry = self.setup.settings.retry_timeout;
        let left = self.orphans_lease().demote_at().since_boot().saturating_sub(self.waited(at));
        if left.is_zero() { retry } else { left.min(retry) }
    }

    fn waited(&self, at: Moment) -> Duration {
        match &self.process {
            AgentProcess::Starting(starting) => self.clock.mono(at).since(starting.since),
            AgentProcess::Dead | AgentProcess::Up(_) => Duration::ZERO,
        }
    }

    /// The lease of a primary that the previous agent left running, counted from this agent's start.
    fn orphans_lease(&self) -> HeldLease {
        HeldLease::from_dcs(Mono::default(), self.setup.settings.lock_ttl())
    }
}
