//! The world: what is due happens, one thing after the other, until the script has come to its end.

mod agents;
pub(crate) mod backup;
mod clients;
mod consumer;
mod dcs_requests;
mod faults;
mod gather;
mod guards;
mod leadership;
mod operators;
mod remote_site;
mod rescue;
mod watchdogs;

pub use watchdogs::Watchdog;

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;
use std::time::Duration;

use tamada_model::{Document, SyncState, SynchronousMode};
use tamada_wire::keys;

use crate::dcs::{DcsModel, Request, Response};
use crate::fingerprint::Fingerprint;
use crate::invariant::{Invariants, Violation};
use crate::ledger::Ledger;
use crate::member::{AgentEvent, Member, RunState};
use crate::mutant::Mutation;
use crate::net::{Delivery, Endpoint, Network, Traffic};
use crate::postgres::{Net, PgConfig, PgEvent, PgModel, Step};
use crate::queue::Queue;
use crate::rng::Rng;
use crate::script::{Script, StartOrder};
use crate::trace::Trace;
use crate::{Host, Moment};

pub struct World {
    pub now: Moment,
    pub script: Script,
    pub members: Vec<Member>,
    pub pg: PgModel,
    pub dcs: DcsModel,
    pub net: Network,
    pub ledger: Ledger,
    pub trace: Trace,
    pub mutation: Mutation,
    pub(crate) queue: Queue<SimEvent>,
    pub(crate) rng: Rng,
    pub(crate) dcs_faults: DcsFaults,
    pub(crate) next_lease_expiry: Option<Moment>,
    /// Faults that wait for their cue.
    pub(crate) awaiting_cue: Vec<usize>,
    pub(crate) clients: Vec<clients::Client>,
    pub(crate) consumer: consumer::Consumer,
    backup: backup::Backup,
    pub(crate) remote_site: remote_site::RemoteSite,
    pub(crate) operator: rescue::Operator,
    pub(crate) leadership: leadership::Leadership,
    /// Until when it may take to be whole.
    deadline: Moment,
    /// Not here while it looks at the world.
    invariants: Option<Box<Invariants>>,
    events: u64,
    fingerprint: Fingerprint,
}

/// Something that happens at its moment.
#[derive(Debug)]
pub enum SimEvent {
    Tick {
        host: Host,
        epoch: u32,
        at: Moment,
    },
    Deliver(Host, AgentEvent),
    DcsRequest {
        from: Host,
        epoch: u32,
        request_id: u64,
        request: Request,
    },
    DcsResponse {
        to: Host,
        epoch: u32,
        request_id: u64,
        answer: Response,
    },
    DcsTimeout {
        host: Host,
        epoch: u32,
        request_id: u64,
    },
    StartAgent {
        host: Host,
        epoch: u32,
    },
    /// SIGHUP: its file has changed.
    Reload {
        host: Host,
        epoch: u32,
    },
    Postgres(Host, Step),
    Guard {
        host: Host,
        version: u32,
        action: GuardAction,
    },
    /// Unless it has been told since.
    Watchdog {
        host: Host,
        at: Moment,
    },
    LeaseExpiry,
    Client(usize, ClientEvent),
    Consume,
    BackUp,
    /// Its time has come; it may still wait for its cue.
    Fault(usize),
    FaultStart(usize),
    FaultEnd(usize),
    Resume(Resume),
    Check,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GuardAction {
    Fence,
    Kill,
    /// The instant has passed, and nobody has moved it on.
    Recheck,
    /// The agent has noticed that its guard is gone, and has started another.
    Respawn,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientEvent {
    Write,
    /// No answer so far: whether it was written nobody can say.
    Timeout(u64),
    Reply(u64),
}

/// Parts of the world that come back one by one after a blackout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Resume {
    Host(Host),
    Dcs,
}

/// How the store is, by how many faults say so.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DcsFaults {
    pub down: u32,
    pub drops_replies: u32,
    pub slow: Duration,
}

/// How a run ended.
#[derive(Debug)]
pub struct Outcome {
    pub violation: Option<Violation>,
    /// Until when it went.
    pub simulated: Duration,
    pub events: u64,
    /// A hash of the agents' actions, without their log messages.
    pub fingerprint: u64,
    pub acknowledged: u64,
    pub lost: u64,
    pub promotions: u64,
    /// How often an operator had to help.
    pub operator_actions: u64,
    pub trace: Trace,
}

/// More happenings at one moment of time than any world has: somebody spins.
const MAX_EVENTS_PER_INSTANT: u64 = 100_000;

impl World {
    pub fn new(script: Script, mutation: Mutation, trace: Trace) -> Self {
        let mut rng = Rng::new(script.seed);
        let remote_site = script.remote_site();
        let hosts = script.members + usize::from(remote_site.is_some());
        let pg = PgModel::new(
            hosts,
            rng.fork(1),
            PgConfig {
                mutation,
                has_consumer: script.has_consumer,
                recycles_wal: script.has_backup,
                commands_may_be_late: true,
                remote_site,
                nostream_hosts: script.nostream_hosts(),
                ..PgConfig::default()
            },
        );
        let net = Network::new(rng.fork(2));
        let mut world = Self {
            now: Moment::default(),
            members: Vec::new(),
            pg,
            dcs: DcsModel::with_mutation(mutation),
            net,
            ledger: Ledger::default(),
            trace,
            mutation,
            queue: Queue::default(),
            rng,
            dcs_faults: DcsFaults::default(),
            next_lease_expiry: None,
            awaiting_cue: Vec::new(),
            clients: Vec::new(),
            consumer: consumer::Consumer::default(),
            backup: backup::Backup::default(),
            remote_site: remote_site::RemoteSite::new(&script),
            operator: rescue::Operator::default(),
            leadership: leadership::Leadership::default(),
            deadline: Moment::new(script.faults_end + script.recovery_timeout),
            invariants: Some(Box::new(Invariants::new(&script))),
            events: 0,
            fingerprint: Fingerprint::default(),
            script,
        };
        world.schedule_start();
        world
    }

    /// Members are there and started one after the other; clients knock; the faults are in the calendar.
    fn schedule_start(&mut self) {
        for index in 0..self.script.members {
            let host = Host(index);
            let member = self.new_member(host);
            self.members.push(member);
            let later = match self.script.starts {
                StartOrder::FirstAlone if index > 0 => Duration::from_secs(8),
                StartOrder::FirstAlone | StartOrder::Together => Duration::ZERO,
            };
            let at = self.now + later + self.rng.between(Duration::from_millis(50), Duration::from_millis(800));
            self.queue.put(at, SimEvent::StartAgent { host, epoch: 0 });
        }
        self.begin_clients();
        self.consume_later();
        self.back_up_later();
        for (number, planned) in self.script.faults.iter().enumerate() {
            self.queue.put(Moment::new(planned.at), SimEvent::Fault(number));
        }
        self.queue.put(self.now, SimEvent::Check);
    }

    fn new_member(&mut self, host: Host) -> Member {
        let drift = self.script.drift;
        let clock = crate::Clock {
            booted: Duration::from_millis(1_000_000 + self.rng.below(9_000_000)),
            drift: self.rng.below(2 * drift + 1) as i64 - drift as i64,
            wall_error: self.rng.below(2_000_000) as i64 - 1_000_000,
        };
        let tags = self.tags_of(host, self.initial_tag(host));
        agents::new_member(host, clock, tags, &self.script)
    }

    /// To the end of the script, longer if an operator had to help, or to the first broken promise.
    pub fn run(mut self) -> Outcome {
        self.mutation.sow();
        let mut violation = None;
        let mut same_instant = 0;
        while let Some((at, event)) = self.queue.next() {
            if at > self.deadline {
                break;
            }
            same_instant = if at == self.now { same_instant + 1 } else { 0 };
            self.now = at;
            self.events += 1;
            let done = catch_panic(|| {
                self.dispatch(event);
                self.drain_postgres();
            });
            let broken = self.invariants.as_mut().and_then(|invariants| invariants.violation.take());
            violation = match broken {
                Some(broken) => Some(broken),
                None if done.is_err() => Some(Violation::new("no assertion fails", panic_message(done))),
                None if same_instant >= MAX_EVENTS_PER_INSTANT => {
                    Some(Violation::new("the world goes on", "one thing is done for ever"))
                }
                None => None,
            };
            if violation.is_some() || self.invariants.as_ref().is_some_and(|invariants| invariants.recovered) {
                break;
            }
        }
        let violation = violation.or_else(|| {
            let mut invariants = self.invariants.take()?;
            invariants.at_the_end(&self);
            invariants.violation.take()
        });
        if let Some(violation) = &violation {
            self.trace_reasons();
            self.trace.record(self.now, None, || format!("BROKEN: {violation}"));
        }
        Outcome {
            violation,
            simulated: self.now.since(Moment::default()),
            events: self.events,
            fingerprint: self.fingerprint.value(),
            acknowledged: self.ledger.acknowledged(),
            lost: self.ledger.lost(),
            promotions: self.ledger.promotions,
            operator_actions: self.operator.actions,
            trace: self.trace,
        }
    }

    fn dispatch(&mut self, event: SimEvent) {
        // What reaches somebody who stands still waits; what reaches one without power is gone.
        match self.recipient(&event) {
            Some((_, RunState::Running)) | None => {}
            Some((host, RunState::Frozen)) => return self.members[host.0].deferred.push(event),
            Some((_, RunState::Off)) => return,
        }
        match event {
            SimEvent::Tick { host, epoch, at } => self.tick(host, epoch, at),
            SimEvent::Deliver(host, heard) => self.deliver_if_current(host, heard),
            SimEvent::DcsRequest { from, epoch, request_id, request } => {
                self.on_dcs_request(from, epoch, request_id, &request)
            }
            SimEvent::DcsResponse { to, epoch, request_id, answer } => {
                self.on_dcs_response(to, epoch, request_id, answer)
            }
            SimEvent::DcsTimeout { host, epoch, request_id } => self.on_dcs_timeout(host, epoch, request_id),
            SimEvent::StartAgent { host, epoch } => self.start_agent(host, epoch),
            SimEvent::Reload { host, epoch } => self.reload(host, epoch),
            SimEvent::Postgres(_, step) => self.with_pg(|pg, now, net| pg.run_step(step, now, net)),
            SimEvent::Guard { host, version, action } => self.run_guard(host, version, action),
            SimEvent::Watchdog { host, at } => self.watchdog_is_due(host, at),
            SimEvent::LeaseExpiry => self.expire_leases(),
            SimEvent::Client(number, event) => self.client(number, event),
            SimEvent::Consume => self.consume(),
            SimEvent::BackUp => self.back_up(),
            SimEvent::Fault(number) => self.fault_is_due(number),
            SimEvent::FaultStart(number) => self.fault_begins(number),
            SimEvent::FaultEnd(number) => self.fault_ends(number),
            SimEvent::Resume(what) => self.resume(what),
            SimEvent::Check => self.every_second(),
        }
    }

    /// Which host hears of it, and whether whoever it is for runs there. `None`: it happens on no host of ours.
    fn recipient(&self, event: &SimEvent) -> Option<(Host, RunState)> {
        let (host, agents) = match event {
            SimEvent::Tick { host, .. }
            | SimEvent::Deliver(host, _)
            | SimEvent::DcsResponse { to: host, .. }
            | SimEvent::DcsTimeout { host, .. }
            | SimEvent::StartAgent { host, .. }
            | SimEvent::Reload { host, .. } => (*host, true),
            SimEvent::Postgres(host, _) | SimEvent::Guard { host, .. } => (*host, false),
            // A host that stands still is what it is for.
            SimEvent::Watchdog { .. }
            | SimEvent::DcsRequest { .. }
            | SimEvent::LeaseExpiry
            | SimEvent::Client(..)
            | SimEvent::Consume
            | SimEvent::BackUp
            | SimEvent::Fault(_)
            | SimEvent::FaultStart(_)
            | SimEvent::FaultEnd(_)
            | SimEvent::Resume(_)
            | SimEvent::Check => return None,
        };
        let member = self.members.get(host.0)?;
        match (member.host_state, agents) {
            (RunState::Running, true) => Some((host, member.agent_state)),
            (runs, _) => Some((host, runs)),
        }
    }

    /// What the happening has set in motion: PostgreSQL's next steps and news, and what the promises say to it.
    fn drain_postgres(&mut self) {
        for (at, host, step) in self.pg.take_scheduled() {
            self.queue.put(at, SimEvent::Postgres(host, step));
        }
        for event in self.pg.take_events() {
            self.on_pg_event(event);
        }
    }

    fn on_pg_event(&mut self, event: PgEvent) {
        if self.is_remote_event(&event) {
            return self.on_remote_event(event);
        }
        self.with_invariants(|invariants, world| invariants.on_pg_event(&event, world));
        self.track_leader_branch(&event);
        self.deliver_pg_event(event);
    }

    pub(crate) fn with_invariants(&mut self, check: impl FnOnce(&mut Invariants, &World)) {
        if let Some(mut invariants) = self.invariants.take() {
            check(&mut invariants, self);
            self.invariants = Some(invariants);
        }
    }

    /// Once a second somebody looks at everything, whether or not anything happens.
    fn every_second(&mut self) {
        self.with_invariants(|invariants, world| invariants.check(world));
        self.intervene_if_needed();
        self.manage_remote_site();
        self.run_archive();
        self.queue.put(self.now + Duration::from_secs(1), SimEvent::Check);
    }

    /// Every ten seconds primaries archive, and standbys look for more.
    fn run_archive(&mut self) {
        let is_due = self.now.since(Moment::default()).as_secs().is_multiple_of(10);
        if !is_due || !self.hosts().any(|host| self.pg.restores(host)) {
            return;
        }
        let leader = self.lock_holder();
        self.pg.next_archive_round();
        self.hosts().for_each(|host| self.pg.archive(host, leader == Some(host)));
        for host in self.hosts() {
            self.with_pg(|pg, now, net| pg.restore(host, now, net));
        }
    }

    pub(crate) fn with_pg<T>(&mut self, work: impl FnOnce(&mut PgModel, Moment, &mut dyn Net) -> T) -> T {
        let mut network = PgNetwork { net: &mut self.net, members: &self.members };
        work(&mut self.pg, self.now, &mut network)
    }

    pub fn hosts(&self) -> impl Iterator<Item = Host> + use<> {
        (0..self.script.members).map(Host)
    }

    pub fn host(&self, name: &str) -> Option<Host> {
        self.hosts().find(|host| host.name() == name)
    }

    /// Who has the lock, whatever members believe.
    pub fn lock_holder(&self) -> Option<Host> {
        self.dcs.leader().and_then(|(name, _)| self.host(name.as_str()))
    }

    // --- what the promises ask

    pub fn is_paused(&self) -> bool {
        self.members.iter().any(|member| member.setup.settings.pause)
    }

    /// It has slept, and what was under way then ends in these instants, before its guard, first thing, stops it: that
    /// needs the processor, and the postmaster has to hear the signal.
    pub fn just_resumed(&self, host: Host) -> bool {
        self.members[host.0].resumed_at.is_some_and(|at| self.now.since(at) < Duration::from_millis(50))
    }

    /// In pause nobody is stopped, and no guard is armed; nor is it when the agent is lost before it hears of the end.
    pub fn is_unfenced_for_pause(&self, host: Host) -> bool {
        self.sees_pause(host) || self.members[host.0].guard.disarmed_for_pause
    }

    /// What the member holds to be the case.
    pub fn sees_pause(&self, host: Host) -> bool {
        self.members[host.0].setup.settings.pause
    }

    /// The position that a leader published last.
    pub fn published(&self) -> tamada_model::Lsn {
        let text = self.dcs.raw(keys::STATUS).unwrap_or_default();
        keys::parse_status(text.as_bytes()).optime
    }

    /// How much waits to happen.
    pub fn pending_events(&self) -> usize {
        self.queue.len()
            + self.members.iter().map(|member| member.deferred.len() + member.pending_requests.len()).sum::<usize>()
    }

    /// It streams, or gets its WAL from the archive, and has nothing that the leader has not.
    pub fn follows(&self, host: Host, leader: Host) -> bool {
        let facts = self.pg.facts(host, self.members[host.0].now(self.now), None);
        let Some((here, there)) = self.pg.data(host).zip(self.pg.data(leader)) else { return false };
        let restores = self.pg.restores(host) && self.pg.has_restored(host, there);
        let is_fed = |live: &tamada_model::Live| live.is_streaming() || restores && !live.is_primary();
        facts.probe.live().is_some_and(is_fed) && self.pg.wal().is_ancestor(here, there)
    }

    /// From the oldest position that a slot holds to the end of what is there.
    pub fn retained_wal(&self, host: Host) -> u64 {
        let facts = self.pg.facts(host, self.members[host.0].now(self.now), None);
        let Some((live, (_, end))) = facts.probe.live().zip(self.pg.data(host)) else {
            return 0;
        };
        let oldest = live.slots.iter().filter_map(|slot| slot.restart_lsn).min();
        oldest.map_or(0, |oldest| end.bytes().saturating_sub(oldest.bytes()))
    }

    /// The `sync` key, where commits are to wait for standbys and somebody has begun with it.
    pub fn sync_key(&self) -> Option<SyncState> {
        let sync = self.dcs.raw(keys::SYNC).map(|text| keys::parse_sync(text.as_bytes()));
        sync.filter(|sync| sync.leader.is_some())
    }

    /// By the configuration as it is now.
    pub fn is_synchronous(&self) -> bool {
        let config = self.dcs.raw(keys::CONFIG).and_then(|text| serde_json::from_str::<Document>(text).ok());
        config.is_some_and(|config| agents::settings(&config).synchronous_mode != SynchronousMode::Off)
    }

    /// What is in force in the cluster is in force there.
    pub fn has_newest_config(&self, host: Host) -> bool {
        self.members[host.0].config == self.dcs.version(keys::CONFIG)
    }

    /// Its word counts in a race: commits may have waited for it.
    pub fn counts_in_race(&self, host: Host) -> bool {
        self.sync_key().is_none_or(|sync| sync.lists(&host.name().into()))
    }
}

fn panic_message(panicked: std::thread::Result<()>) -> String {
    let Err(payload) = panicked else {
        return String::new();
    };
    let literal = payload.downcast_ref::<&str>().map(|text| (*text).to_owned());
    literal.or_else(|| payload.downcast_ref::<String>().cloned()).unwrap_or_default()
}

#[cfg(test)]
impl World {
    /// So much time, whatever the promises say to what happens in it.
    pub(crate) fn advance(&mut self, time: Duration) {
        let until = self.now + time;
        while let Some((at, event)) = self.queue.next() {
            if at > until {
                self.queue.put(at, event);
                break;
            }
            self.now = at;
            self.dispatch(event);
            self.drain_postgres();
        }
        self.now = until;
    }
}

thread_local! {
    /// What panics on this thread now is caught.
    static CAUGHT: Cell<bool> = const { Cell::new(false) };
}

fn catch_panic(action: impl FnOnce()) -> std::thread::Result<()> {
    CAUGHT.set(true);
    let done = catch_unwind(AssertUnwindSafe(action));
    CAUGHT.set(false);
    done
}

/// Failed assertions of the simulated are told as what they are; their backtraces would fill pages.
pub fn silence_simulated_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if !CAUGHT.get() {
                usual(panic);
            }
        }));
    });
}

/// How PostgreSQLs reach each other.
struct PgNetwork<'a> {
    net: &'a mut Network,
    members: &'a [Member],
}

impl Net for PgNetwork<'_> {
    fn delay(&mut self, from: Host, to: Host) -> Option<Duration> {
        // Of the other site its PostgreSQL tells.
        let on = |host: Host| self.members.get(host.0).is_none_or(|member| member.host_state == RunState::Running);
        if !on(from) || !on(to) {
            return None;
        }
        match self.net.send(Endpoint::Host(from), Endpoint::Host(to), Traffic::Postgres) {
            Delivery::Lost => None,
            Delivery::After(delay) | Delivery::Duplicated(delay, _) => Some(delay),
        }
    }
}
