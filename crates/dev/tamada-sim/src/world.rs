//! The simulation's event loop: it runs events in time order until the script ends.

mod agents;
pub(crate) mod backup;
mod clients;
mod consumer;
mod dcs_requests;
mod detectors;
mod faults;
mod gather;
mod guards;
mod leadership;
mod membership;
mod names;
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
    detectors: detectors::Detectors,
    pub(crate) remote_site: remote_site::RemoteSite,
    pub(crate) operator: rescue::Operator,
    pub(crate) leadership: leadership::Leadership,
    membership: membership::Membership,
    /// By the number of the fault that reverts to it.
    snapshots: std::collections::BTreeMap<usize, crate::postgres::DiskSnapshot>,
    /// The time by which the cluster must have recovered.
    deadline: Moment,
    /// Taken out during a check, so that the invariants can borrow the `World`.
    invariants: Option<Box<Invariants>>,
    events: u64,
    fingerprint: Fingerprint,
}

/// An event in the queue.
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
    /// SIGHUP after a change of the agent's configuration file.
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
    /// The watchdog expires, unless it was fed in the meantime.
    Watchdog {
        host: Host,
        at: Moment,
    },
    LeaseExpiry,
    ProbeHosts,
    Client(usize, ClientEvent),
    Consume,
    BackUp,
    /// A fault's planned time has come. It may still wait for its cue.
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
    /// The deadline has passed without a renewal, and the guard checks for new servers.
    Recheck,
    /// The agent notices that its guard has died, and starts a new one.
    Respawn,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientEvent {
    Write,
    /// No reply has come, so the outcome of the write is unknown.
    Timeout(u64),
    Reply(u64),
}

/// A component that comes back after a blackout or a watchdog reset.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Resume {
    Host(Host),
    Dcs,
}

/// The active DCS faults. The counters count overlapping faults.
#[derive(Clone, Debug, Default)]
pub struct DcsFaults {
    pub down: u32,
    pub stalled: u32,
    pub drops_replies: u32,
    pub slow: Duration,
    /// The backups that will be restored, each with the number of its fault.
    pub backups: Vec<(usize, crate::dcs::Snapshot)>,
}

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    pub violation: Option<Violation>,
    /// The simulated time that the run covered.
    pub simulated: Duration,
    pub events: u64,
    /// A hash of the agents' actions, without their log messages.
    pub fingerprint: u64,
    pub acknowledged: u64,
    pub lost: u64,
    /// The longest time between two acknowledgements, from the first fault on.
    pub longest_gap: Duration,
    pub promotions: u64,
    pub takeovers: u64,
    /// The longest time for which a former leader stayed writable after a takeover.
    pub longest_overlap: Duration,
    /// How often the simulated operator had to intervene.
    pub operator_actions: u64,
    pub trace: Trace,
}

/// More events than this at one instant mean an endless loop.
const MAX_EVENTS_PER_INSTANT: u64 = 100_000;

impl World {
    pub fn new(script: Script, mutation: Mutation, trace: Trace) -> Self {
        let mut rng = Rng::new(script.seed);
        let (remote_site, twins) = (script.remote_site(), script.twins());
        assert!(twins.is_none() || script.has_agent_ids && remote_site.is_none(), "this script cannot have a clone");
        let hosts = script.members + usize::from(remote_site.is_some() || twins.is_some());
        let pg = PgModel::new(
            hosts,
            rng.fork(1),
            PgConfig {
                mutation,
                has_consumer: script.has_consumer,
                recycles_wal: script.has_backup,
                has_unlogged_tables: script.has_unlogged_tables,
                commands_may_be_late: true,
                follows_promotion_at_once: script.fast_failover,
                remote_site,
                twins,
                nostream_hosts: script.nostream_hosts(),
                ..PgConfig::default()
            },
        );
        let net = Network::new(rng.fork(2));
        let mut world = Self {
            now: Moment::default(),
            members: Vec::new(),
            pg,
            dcs: DcsModel::new(mutation, script.ttl_limit),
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
            detectors: detectors::Detectors::default(),
            remote_site: remote_site::RemoteSite::new(&script),
            operator: rescue::Operator::default(),
            leadership: leadership::Leadership::default(),
            membership: membership::Membership::new(script.members, twins),
            snapshots: Default::default(),
            deadline: Moment::new(script.faults_end + script.recovery_timeout),
            invariants: Some(Box::new(Invariants::new(&script))),
            events: 0,
            fingerprint: Fingerprint::default(),
            script,
        };
        world.schedule_start();
        world
    }

    /// Creates the members, and schedules their starts, the clients and the faults.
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
        if let Some(twins) = self.membership.twins {
            let clone = self.new_member(twins.clone);
            self.members.push(Member { host_state: RunState::Off, ..clone });
            self.pg.power_off(twins.clone, self.now);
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
        agents::new_member(host, self.pg.member_of(host), clock, tags, &self.script)
    }

    /// Runs until the cluster has recovered, the deadline passes or an invariant is violated. Each intervention of the
    /// operator extends the deadline.
    /// For tests of a time limit: each server applies a new configuration at once.
    pub fn without_late_reloads(mut self) -> Self {
        self.pg.reload_promptly();
        self
    }

    pub fn run(mut self) -> Outcome {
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
                None if done.is_err() => Some(Violation::new("no panic", panic_message(done))),
                None if same_instant >= MAX_EVENTS_PER_INSTANT => {
                    Some(Violation::new("time advances", "an endless loop of events at one instant"))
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
            self.trace.record(self.now, None, || format!("VIOLATION: {violation}"));
        }
        let first_fault = self.script.faults.iter().map(|planned| planned.at).min();
        Outcome {
            violation,
            simulated: self.now.since(Moment::default()),
            events: self.events,
            fingerprint: self.fingerprint.value(),
            acknowledged: self.ledger.acknowledged(),
            lost: self.ledger.lost(),
            longest_gap: self.ledger.longest_gap(Moment::new(first_fault.unwrap_or_default())),
            promotions: self.ledger.promotions,
            takeovers: self.ledger.takeovers,
            longest_overlap: self.ledger.longest_overlap,
            operator_actions: self.operator.actions,
            trace: self.trace,
        }
    }

    fn dispatch(&mut self, event: SimEvent) {
        // Events for a frozen process are deferred, and events for a host without power are dropped.
        match self.recipient(&event) {
            Some((_, RunState::Running)) | None => {}
            Some((host, RunState::Frozen)) => return self.members[host.0].deferred.push(event),
            Some((_, RunState::Off)) => return,
        }
        match event {
            SimEvent::Tick { host, epoch, at } => self.tick(host, epoch, at),
            SimEvent::Deliver(host, event) => self.deliver_if_current(host, event),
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
            SimEvent::ProbeHosts => self.probe_hosts(),
            SimEvent::Consume => self.consume(),
            SimEvent::BackUp => self.back_up(),
            SimEvent::Fault(number) => self.fault_is_due(number),
            SimEvent::FaultStart(number) => self.fault_begins(number),
            SimEvent::FaultEnd(number) => self.fault_ends(number),
            SimEvent::Resume(what) => self.resume(what),
            SimEvent::Check => self.every_second(),
        }
    }

    /// The host that the event is for, and the state of the process that handles it. `None` if no member's state
    /// affects it.
    fn recipient(&self, event: &SimEvent) -> Option<(Host, RunState)> {
        let (host, agents) = match event {
            SimEvent::Tick { host, .. }
            | SimEvent::Deliver(host, _)
            | SimEvent::DcsResponse { to: host, .. }
            | SimEvent::DcsTimeout { host, .. }
            | SimEvent::StartAgent { host, .. }
            | SimEvent::Reload { host, .. } => (*host, true),
            SimEvent::Postgres(host, _) | SimEvent::Guard { host, .. } => (*host, false),
            // The watchdog must fire on a frozen host too.
            SimEvent::Watchdog { .. }
            | SimEvent::DcsRequest { .. }
            | SimEvent::LeaseExpiry
            | SimEvent::Client(..)
            | SimEvent::ProbeHosts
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

    /// Queues the steps that the PostgreSQL model has scheduled, and handles its events.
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

    /// Checks the invariants and runs the periodic tasks.
    fn every_second(&mut self) {
        self.with_invariants(|invariants, world| invariants.check(world));
        self.manage_membership();
        self.intervene_if_needed();
        self.manage_remote_site();
        self.run_archive();
        self.queue.put(self.now + Duration::from_secs(1), SimEvent::Check);
    }

    /// Every ten seconds, primaries archive their WAL and `nostream` standbys restore it.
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

    /// The hosts that exist: a clone once it is made, and a member until it has left.
    pub fn hosts(&self) -> impl Iterator<Item = Host> + use<> {
        let present = self.membership.present;
        (0..self.members.len()).filter(move |index| present >> index & 1 == 1).map(Host)
    }

    /// The true holder of the lock, whatever the members believe. Of twins, it is the one under whose lease the lock is.
    pub fn lock_holder(&self) -> Option<Host> {
        let named = Host::named(self.dcs.leader()?.0.as_str())?;
        let writer = self.pg.twin_of(named).and(self.dcs.lock_client()).map(agents::host_of_client);
        writer.or(Some(named)).filter(|host| host.0 < self.members.len())
    }

    // Queries for the invariants.

    pub fn is_paused(&self) -> bool {
        self.hosts().any(|host| self.sees_pause(host))
    }

    /// Whether the host has just resumed from suspend. Work in progress can complete before the guard gets the CPU and
    /// the postmaster handles its signal.
    pub fn just_resumed(&self, host: Host) -> bool {
        self.members[host.0].resumed_at.is_some_and(|at| self.now.since(at) < Duration::from_millis(50))
    }

    /// In pause no primary is stopped and no guard is armed. That continues if the agent dies before it reads that the
    /// pause has ended.
    pub fn is_unfenced_for_pause(&self, host: Host) -> bool {
        self.sees_pause(host) || self.members[host.0].guard.disarmed_for_pause
    }

    /// Whether the member's own configuration says that the cluster is paused.
    pub fn sees_pause(&self, host: Host) -> bool {
        self.members[host.0].setup.settings.pause
    }

    /// The position that a leader last published in `/status`.
    pub fn published(&self) -> tamada_model::Lsn {
        let text = self.dcs.raw(keys::STATUS).unwrap_or_default();
        keys::parse_status(text.as_bytes()).optime
    }

    /// The number of queued and deferred events and of pending DCS requests.
    pub fn pending_events(&self) -> usize {
        self.queue.len()
            + self.members.iter().map(|member| member.deferred.len() + member.pending_requests.len()).sum::<usize>()
    }

    /// Whether the member streams or restores WAL, and has not diverged from the leader.
    pub fn follows(&self, host: Host, leader: Host) -> bool {
        let facts = self.pg.facts(host, self.members[host.0].now(self.now), None);
        let Some((here, there)) = self.pg.data(host).zip(self.pg.data(leader)) else { return false };
        let restores = self.pg.restores(host) && self.pg.has_restored(host, there);
        let is_fed = |live: &tamada_model::Live| live.is_streaming() || restores && !live.is_primary();
        facts.probe.live().is_some_and(is_fed) && self.pg.wal().is_ancestor(here, there)
    }

    /// The bytes from the oldest slot's `restart_lsn` to the end of the WAL.
    pub fn retained_wal(&self, host: Host) -> u64 {
        let facts = self.pg.facts(host, self.members[host.0].now(self.now), None);
        let Some((live, (_, end))) = facts.probe.live().zip(self.pg.data(host)) else {
            return 0;
        };
        let oldest = live.slots.iter().filter_map(|slot| slot.restart_lsn).min();
        oldest.map_or(0, |oldest| end.bytes().saturating_sub(oldest.bytes()))
    }

    /// The `/sync` key, if it names a leader.
    pub fn sync_key(&self) -> Option<SyncState> {
        let sync = self.dcs.raw(keys::SYNC).map(|text| keys::parse_sync(text.as_bytes()));
        sync.filter(|sync| sync.leader.is_some())
    }

    /// Whether `/config` currently enables synchronous mode.
    pub fn is_synchronous(&self) -> bool {
        let config = self.dcs.raw(keys::CONFIG).and_then(|text| serde_json::from_str::<Document>(text).ok());
        config.is_some_and(|config| agents::settings(&config).synchronous_mode != SynchronousMode::Off)
    }

    /// Whether the member has applied the current `/config`.
    pub fn has_newest_config(&self, host: Host) -> bool {
        self.members[host.0].config == self.dcs.version(keys::CONFIG)
    }

    /// Whether the member's position counts in a leader race. In synchronous mode it must be listed in `/sync`.
    pub fn counts_in_race(&self, host: Host) -> bool {
        self.sync_key().is_none_or(|sync| sync.lists(&self.members[host.0].setup.me.name))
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
    /// Advances the simulation by `time`, and ignores violations.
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
    /// Whether a panic on this thread is currently caught.
    static CAUGHT: Cell<bool> = const { Cell::new(false) };
}

fn catch_panic(action: impl FnOnce()) -> std::thread::Result<()> {
    CAUGHT.set(true);
    let done = catch_unwind(AssertUnwindSafe(action));
    CAUGHT.set(false);
    done
}

/// Suppresses the output of panics in simulated code. They are reported as violations, and their backtraces would fill
/// pages.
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

/// The network as the PostgreSQL model sees it.
struct PgNetwork<'a> {
    net: &'a mut Network,
    members: &'a [Member],
}

impl Net for PgNetwork<'_> {
    fn delay(&mut self, from: Host, to: Host) -> Option<Duration> {
        // The remote site is not a member. The PostgreSQL model tracks its power state.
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
