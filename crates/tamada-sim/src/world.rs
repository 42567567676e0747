//! The world: what is due happens, one thing after the other, until the script has come to its end.

mod agents;
mod asking;
pub(crate) mod backup;
mod clients;
mod consumer;
mod faults;
mod guards;
mod looks;
mod operators;
mod other_site;
mod rescue;
mod succession;
mod watchdogs;

pub use watchdogs::Watchdog;

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;
use std::time::Duration;

use tamada_model::{Document, SyncState, SynchronousMode};
use tamada_wire::keys;

use crate::chance::Chance;
use crate::diary::Diary;
use crate::fingerprint::Fingerprint;
use crate::invariant::{Promises, Violation};
use crate::ledger::Ledger;
use crate::member::{Heard, Member, Runs};
use crate::net::{Network, Passage, Place, Road};
use crate::plant::Plants;
use crate::postgres::{Fleet, Net, News, Step, Traits};
use crate::queue::Queue;
use crate::script::{Script, Starts};
use crate::store::{Answer, Request, Store};
use crate::{Host, Moment};

pub struct World {
    pub now: Moment,
    pub script: Script,
    pub members: Vec<Member>,
    pub fleet: Fleet,
    pub store: Store,
    pub net: Network,
    pub ledger: Ledger,
    pub diary: Diary,
    pub plants: Plants,
    pub(crate) queue: Queue<Due>,
    pub(crate) chance: Chance,
    pub(crate) store_is: StoreIs,
    pub(crate) leases_due: Option<Moment>,
    /// Faults that wait for their cue.
    pub(crate) awaiting: Vec<usize>,
    pub(crate) clients: Vec<clients::Client>,
    pub(crate) consumer: consumer::Consumer,
    backup: backup::Backup,
    pub(crate) other_site: other_site::OtherSite,
    pub(crate) operator: rescue::Operator,
    pub(crate) succession: succession::Succession,
    /// Until when it may take to be whole.
    ends: Moment,
    /// Not here while it looks at the world.
    promises: Option<Box<Promises>>,
    happened: u64,
    fingerprint: Fingerprint,
}

/// Something that happens at its moment.
#[derive(Debug)]
pub enum Due {
    Tick {
        host: Host,
        epoch: u32,
        at: Moment,
    },
    Hear(Host, Heard),
    StoreHears {
        from: Host,
        epoch: u32,
        ask: u64,
        request: Request,
    },
    StoreAnswers {
        to: Host,
        epoch: u32,
        ask: u64,
        answer: Answer,
    },
    GiveUp {
        host: Host,
        epoch: u32,
        ask: u64,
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
        act: GuardAct,
    },
    /// Unless it has been told since.
    Watchdog {
        host: Host,
        at: Moment,
    },
    Leases,
    Client(usize, ClientDue),
    Consume,
    BackUp,
    /// Its time has come; it may still wait for its cue.
    Fault(usize),
    Begins(usize),
    Over(usize),
    Resume(Resume),
    Look,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GuardAct {
    Fence,
    Kill,
    /// The instant has passed, and nobody has moved it on.
    LookAgain,
    /// The agent has noticed that its guard is gone, and has started another.
    Return,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientDue {
    Write,
    /// No answer so far: whether it was written nobody can say.
    GivesUp(u64),
    Hears(u64),
}

/// Parts of the world that come back one by one after a blackout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Resume {
    Host(Host),
    Store,
}

/// How the store is, by how many faults say so.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StoreIs {
    pub away: u32,
    pub mute: u32,
    pub slow: Duration,
}

/// How a run ended.
#[derive(Debug)]
pub struct Outcome {
    pub violation: Option<Violation>,
    /// Until when it went.
    pub simulated: Duration,
    pub happened: u64,
    /// A hash of the agents' actions, without their log messages.
    pub fingerprint: u64,
    pub acknowledged: u64,
    pub lost: u64,
    pub promotions: u64,
    /// How often an operator had to help.
    pub helped: u64,
    pub diary: Diary,
}

/// More happenings at one moment of time than any world has: somebody spins.
const ENDLESS: u64 = 100_000;

impl World {
    pub fn new(script: Script, plants: Plants, diary: Diary) -> Self {
        let mut chance = Chance::new(script.seed);
        let outside = script.other_site();
        let hosts = script.members + usize::from(outside.is_some());
        let fleet = Fleet::new(
            hosts,
            chance.fork(1),
            Traits {
                plants,
                has_consumer: script.has_consumer,
                recycles_wal: script.has_backup,
                may_be_late: true,
                outside,
                without_streams: script.without_streams(),
                ..Traits::default()
            },
        );
        let net = Network::new(chance.fork(2));
        let mut world = Self {
            now: Moment::default(),
            members: Vec::new(),
            fleet,
            store: Store::with(plants),
            net,
            ledger: Ledger::default(),
            diary,
            plants,
            queue: Queue::default(),
            chance,
            store_is: StoreIs::default(),
            leases_due: None,
            awaiting: Vec::new(),
            clients: Vec::new(),
            consumer: consumer::Consumer::default(),
            backup: backup::Backup::default(),
            other_site: other_site::OtherSite::new(&script),
            operator: rescue::Operator::default(),
            succession: succession::Succession::default(),
            ends: Moment::new(script.faults_end + script.heals_within),
            promises: Some(Box::new(Promises::new(&script))),
            happened: 0,
            fingerprint: Fingerprint::default(),
            script,
        };
        world.settle();
        world
    }

    /// Members are there and started one after the other; clients knock; the faults are in the calendar.
    fn settle(&mut self) {
        for index in 0..self.script.members {
            let host = Host(index);
            let member = self.new_member(host);
            self.members.push(member);
            let later = match self.script.starts {
                Starts::FirstAlone if index > 0 => Duration::from_secs(8),
                Starts::FirstAlone | Starts::Together => Duration::ZERO,
            };
            let at = self.now + later + self.chance.between(Duration::from_millis(50), Duration::from_millis(800));
            self.queue.put(at, Due::StartAgent { host, epoch: 0 });
        }
        self.begin_clients();
        self.consume_later();
        self.back_up_later();
        for (number, planned) in self.script.faults.iter().enumerate() {
            self.queue.put(Moment::new(planned.at), Due::Fault(number));
        }
        self.queue.put(self.now, Due::Look);
    }

    fn new_member(&mut self, host: Host) -> Member {
        let drift = self.script.drift;
        let clock = crate::Clock {
            booted: Duration::from_millis(1_000_000 + self.chance.below(9_000_000)),
            drift: self.chance.below(2 * drift + 1) as i64 - drift as i64,
            wall_error: self.chance.below(2_000_000) as i64 - 1_000_000,
        };
        let tags = self.tags_of(host, self.usual_tag(host));
        agents::new_member(host, clock, tags, &self.script)
    }

    /// To the end of the script, longer if an operator had to help, or to the first broken promise.
    pub fn run(mut self) -> Outcome {
        self.plants.sow();
        let mut violation = None;
        let mut at_once = 0;
        while let Some((at, due)) = self.queue.next() {
            if at > self.ends {
                break;
            }
            at_once = if at == self.now { at_once + 1 } else { 0 };
            self.now = at;
            self.happened += 1;
            let done = caught(|| {
                self.happens(due);
                self.follow_up();
            });
            let broken = self.promises.as_mut().and_then(|promises| promises.broken.take());
            violation = match broken {
                Some(broken) => Some(broken),
                None if done.is_err() => Some(Violation::new("no assertion fails", words_of(done))),
                None if at_once >= ENDLESS => Some(Violation::new("the world goes on", "one thing is done for ever")),
                None => None,
            };
            if violation.is_some() || self.promises.as_ref().is_some_and(|promises| promises.fulfilled) {
                break;
            }
        }
        let violation = violation.or_else(|| {
            let mut promises = self.promises.take()?;
            promises.at_the_end(&self);
            promises.broken.take()
        });
        if let Some(violation) = &violation {
            self.note_why();
            self.diary.note(self.now, None, || format!("BROKEN: {violation}"));
        }
        Outcome {
            violation,
            simulated: self.now.since(Moment::default()),
            happened: self.happened,
            fingerprint: self.fingerprint.value(),
            acknowledged: self.ledger.acknowledged(),
            lost: self.ledger.lost(),
            promotions: self.ledger.promotions,
            helped: self.operator.acts,
            diary: self.diary,
        }
    }

    fn happens(&mut self, due: Due) {
        // What reaches somebody who stands still waits; what reaches one without power is gone.
        match self.reached(&due) {
            Some((_, Runs::On)) | None => {}
            Some((host, Runs::Still)) => return self.members[host.0].held.push(due),
            Some((_, Runs::Off)) => return,
        }
        match due {
            Due::Tick { host, epoch, at } => self.tick(host, epoch, at),
            Due::Hear(host, heard) => self.hear_if_same(host, heard),
            Due::StoreHears { from, epoch, ask, request } => self.store_hears(from, epoch, ask, &request),
            Due::StoreAnswers { to, epoch, ask, answer } => self.store_answers(to, epoch, ask, answer),
            Due::GiveUp { host, epoch, ask } => self.give_up(host, epoch, ask),
            Due::StartAgent { host, epoch } => self.start_agent(host, epoch),
            Due::Reload { host, epoch } => self.reload(host, epoch),
            Due::Postgres(_, step) => self.with_fleet(|fleet, now, net| fleet.happen(step, now, net)),
            Due::Guard { host, version, act } => self.guard_acts(host, version, act),
            Due::Watchdog { host, at } => self.watchdog_is_due(host, at),
            Due::Leases => self.leases_run_out(),
            Due::Client(number, due) => self.client(number, due),
            Due::Consume => self.consume(),
            Due::BackUp => self.back_up(),
            Due::Fault(number) => self.fault_is_due(number),
            Due::Begins(number) => self.fault_begins(number),
            Due::Over(number) => self.fault_ends(number),
            Due::Resume(what) => self.resume(what),
            Due::Look => self.look(),
        }
    }

    /// Which host hears of it, and whether whoever it is for runs there. `None`: it happens on no host of ours.
    fn reached(&self, due: &Due) -> Option<(Host, Runs)> {
        let (host, agents) = match due {
            Due::Tick { host, .. }
            | Due::Hear(host, _)
            | Due::StoreAnswers { to: host, .. }
            | Due::GiveUp { host, .. }
            | Due::StartAgent { host, .. }
            | Due::Reload { host, .. } => (*host, true),
            Due::Postgres(host, _) | Due::Guard { host, .. } => (*host, false),
            // A host that stands still is what it is for.
            Due::Watchdog { .. }
            | Due::StoreHears { .. }
            | Due::Leases
            | Due::Client(..)
            | Due::Consume
            | Due::BackUp
            | Due::Fault(_)
            | Due::Begins(_)
            | Due::Over(_)
            | Due::Resume(_)
            | Due::Look => return None,
        };
        let member = self.members.get(host.0)?;
        match (member.host_runs, agents) {
            (Runs::On, true) => Some((host, member.agent_runs)),
            (runs, _) => Some((host, runs)),
        }
    }

    /// What the happening has set in motion: PostgreSQL's next steps and news, and what the promises say to it.
    fn follow_up(&mut self) {
        for (at, host, step) in self.fleet.take_agenda() {
            self.queue.put(at, Due::Postgres(host, step));
        }
        for news in self.fleet.take_news() {
            self.postgres_says(news);
        }
    }

    fn postgres_says(&mut self, news: News) {
        if self.is_of_other_site(&news) {
            return self.other_site_says(news);
        }
        self.watch(|promises, world| promises.news(&news, world));
        self.is_succeeded_by(&news);
        self.tell_of(news);
    }

    pub(crate) fn watch(&mut self, see: impl FnOnce(&mut Promises, &World)) {
        if let Some(mut promises) = self.promises.take() {
            see(&mut promises, self);
            self.promises = Some(promises);
        }
    }

    /// Once a second somebody looks at everything, whether or not anything happens.
    fn look(&mut self) {
        self.watch(|promises, world| promises.look(world));
        self.look_after();
        self.tend_other_site();
        self.tend_archive();
        self.queue.put(self.now + Duration::from_secs(1), Due::Look);
    }

    /// Every ten seconds primaries archive, and standbys look for more.
    fn tend_archive(&mut self) {
        let is_due = self.now.since(Moment::default()).as_secs().is_multiple_of(10);
        if !is_due || !self.hosts().any(|host| self.fleet.restores(host)) {
            return;
        }
        let leader = self.lock_holder();
        self.fleet.next_archive_round();
        self.hosts().for_each(|host| self.fleet.archive(host, leader == Some(host)));
        for host in self.hosts() {
            self.with_fleet(|fleet, now, net| fleet.restore(host, now, net));
        }
    }

    pub(crate) fn with_fleet<T>(&mut self, work: impl FnOnce(&mut Fleet, Moment, &mut dyn Net) -> T) -> T {
        let mut roads = Roads { net: &mut self.net, members: &self.members };
        work(&mut self.fleet, self.now, &mut roads)
    }

    pub fn hosts(&self) -> impl Iterator<Item = Host> + use<> {
        (0..self.script.members).map(Host)
    }

    pub fn host(&self, name: &str) -> Option<Host> {
        self.hosts().find(|host| host.name() == name)
    }

    /// Who has the lock, whatever members believe.
    pub fn lock_holder(&self) -> Option<Host> {
        self.store.leader().and_then(|(name, _)| self.host(name.as_str()))
    }

    // --- what the promises ask

    pub fn is_paused(&self) -> bool {
        self.members.iter().any(|member| member.setup.settings.pause)
    }

    /// It has slept, and what was under way then ends in these instants, before its guard, first thing, stops it: that
    /// needs the processor, and the postmaster has to hear the signal.
    pub fn just_woke(&self, host: Host) -> bool {
        self.members[host.0].woke.is_some_and(|at| self.now.since(at) < Duration::from_millis(50))
    }

    /// In pause nobody is stopped, and no guard is armed; nor is it when the agent is lost before it hears of the end.
    pub fn is_left_alone(&self, host: Host) -> bool {
        self.pauses(host) || self.members[host.0].guard.rests_in_pause
    }

    /// What the member holds to be the case.
    pub fn pauses(&self, host: Host) -> bool {
        self.members[host.0].setup.settings.pause
    }

    /// The position that a leader published last.
    pub fn published(&self) -> tamada_model::Lsn {
        let text = self.store.raw(keys::STATUS).unwrap_or_default();
        keys::parse_status(text.as_bytes()).optime
    }

    /// How much waits to happen.
    pub fn waiting(&self) -> usize {
        self.queue.len() + self.members.iter().map(|member| member.held.len() + member.asks.len()).sum::<usize>()
    }

    /// It streams, or gets its WAL from the archive, and has nothing that the leader has not.
    pub fn follows(&self, host: Host, leader: Host) -> bool {
        let facts = self.fleet.facts(host, self.members[host.0].now(self.now), None);
        let Some((here, there)) = self.fleet.data(host).zip(self.fleet.data(leader)) else { return false };
        let restores = self.fleet.restores(host) && self.fleet.has_restored(host, there);
        let is_fed = |live: &tamada_model::Live| live.is_streaming() || restores && !live.is_primary();
        facts.answers.live().is_some_and(is_fed) && self.fleet.wal().is_ancestor(here, there)
    }

    /// From the oldest position that a slot holds to the end of what is there.
    pub fn kept_wal(&self, host: Host) -> u64 {
        let facts = self.fleet.facts(host, self.members[host.0].now(self.now), None);
        let Some((live, (_, end))) = facts.answers.live().zip(self.fleet.data(host)) else {
            return 0;
        };
        let oldest = live.slots.iter().filter_map(|slot| slot.restart_lsn).min();
        oldest.map_or(0, |oldest| end.bytes().saturating_sub(oldest.bytes()))
    }

    /// The `sync` key, where commits are to wait for standbys and somebody has begun with it.
    pub fn sync_key(&self) -> Option<SyncState> {
        let sync = self.store.raw(keys::SYNC).map(|text| keys::parse_sync(text.as_bytes()));
        sync.filter(|sync| sync.leader.is_some())
    }

    /// By the configuration as it is now.
    pub fn is_synchronous(&self) -> bool {
        let config = self.store.raw(keys::CONFIG).and_then(|text| serde_json::from_str::<Document>(text).ok());
        config.is_some_and(|config| agents::settings(&config).synchronous_mode != SynchronousMode::Off)
    }

    /// What is in force in the cluster is in force there.
    pub fn has_newest_config(&self, host: Host) -> bool {
        self.members[host.0].config == self.store.stamp(keys::CONFIG)
    }

    /// Its word counts in a race: commits may have waited for it.
    pub fn has_say(&self, host: Host) -> bool {
        self.sync_key().is_none_or(|sync| sync.lists(&host.name().into()))
    }
}

fn words_of(panicked: std::thread::Result<()>) -> String {
    let Err(payload) = panicked else {
        return String::new();
    };
    let literal = payload.downcast_ref::<&str>().map(|text| (*text).to_owned());
    literal.or_else(|| payload.downcast_ref::<String>().cloned()).unwrap_or_default()
}

#[cfg(test)]
impl World {
    /// So much time, whatever the promises say to what happens in it.
    pub(crate) fn passes(&mut self, time: Duration) {
        let until = self.now + time;
        while let Some((at, due)) = self.queue.next() {
            if at > until {
                self.queue.put(at, due);
                break;
            }
            self.now = at;
            self.happens(due);
            self.follow_up();
        }
        self.now = until;
    }
}

thread_local! {
    /// What panics on this thread now is caught.
    static CAUGHT: Cell<bool> = const { Cell::new(false) };
}

fn caught(act: impl FnOnce()) -> std::thread::Result<()> {
    CAUGHT.set(true);
    let done = catch_unwind(AssertUnwindSafe(act));
    CAUGHT.set(false);
    done
}

/// Failed assertions of the simulated are told as what they are; their backtraces would fill pages.
pub fn be_quiet_about_panics() {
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
struct Roads<'a> {
    net: &'a mut Network,
    members: &'a [Member],
}

impl Net for Roads<'_> {
    fn delay(&mut self, from: Host, to: Host) -> Option<Duration> {
        // Of the other site its PostgreSQL tells.
        let on = |host: Host| self.members.get(host.0).is_none_or(|member| member.host_runs == Runs::On);
        if !on(from) || !on(to) {
            return None;
        }
        match self.net.send(Place::Host(from), Place::Host(to), Road::Postgres) {
            Passage::Lost => None,
            Passage::After(takes) | Passage::Twice(takes, _) => Some(takes),
        }
    }
}
