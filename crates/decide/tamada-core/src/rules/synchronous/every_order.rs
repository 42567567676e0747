//! An exhaustive check of synchronous replication: one commit, three standbys, and every order in which they receive
//! it, connect and disconnect, while an operator changes the mode, the count, the priorities and
//! `synchronous_cross_site`. The leader and b share a site, and c and d share another.
//!
//! In every reachable state, each electable standby has the commit if it was acknowledged, and the leader converges to
//! the configuration. The leader runs the production [`next_step`]. The search starts from a new cluster and from each
//! promotion in `every_promotion.rs`.

#![expect(clippy::disallowed_types, reason = "the hash set is never iterated")]
#![expect(clippy::disallowed_methods, reason = "this test spreads its search over several threads")]

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::{Arc, RwLock};
use std::thread;

use tamada_model::{
    Cluster, CrossSite, Lsn, MemberName, PostgresFacts, RecoveryStatus, SyncMethod, SyncNames, SyncState,
    SynchronousMode, Tags, Timeline, WalSender,
};

use crate::cases::fixture::{Fixture, versioned};
use crate::cases::parse::live;
use crate::types::state::sync_proof::Proof;
use crate::types::view::{DcsRead, Gathered, JobView, Observation, View};

use super::every_promotion::promotions;
use super::{Write, next_step};

pub const STANDBYS: [&str; 3] = ["b", "c", "d"];
/// The end of the WAL before and after the commit.
pub const BEFORE: Lsn = Lsn::new(1);
pub const AFTER: Lsn = Lsn::new(2);

/// A set of standbys, one bit each.
type StandbySet = usize;

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct State {
    pub key: Option<SyncState>,
    pub parameter: SyncNames,
    /// The previous parameter, while some sessions may still use it.
    pub former: Option<SyncNames>,
    pub proof: Proof,
    pub wal: Lsn,
    /// The WAL position of each standby.
    pub has: [Lsn; 3],
    pub acknowledged: bool,
}

/// The operator's settings.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    pub mode: SynchronousMode,
    pub count: u32,
    /// The standby with a higher `sync_priority`.
    preferred: Option<usize>,
    pub strict: bool,
    cross_site: CrossSite,
}

const LOCAL: StandbySet = 0b001;
const REMOTE: StandbySet = 0b110;

impl Config {
    /// The connected standbys that may be synchronous, and whether only `count` of them are listed.
    fn choice(self, connected: StandbySet) -> (StandbySet, bool) {
        let preferring = |site: StandbySet| match (connected & site).count_ones() >= self.count {
            true => (connected & site, false),
            false => (connected, true),
        };
        let (standbys, is_exact) = match self.cross_site {
            CrossSite::Any => (connected, false),
            CrossSite::LocalOnly => (connected & LOCAL, false),
            CrossSite::RemoteOnly => (connected & REMOTE, false),
            CrossSite::PreferLocal => preferring(LOCAL),
            CrossSite::PreferRemote => preferring(REMOTE),
            CrossSite::Balanced => (connected, true),
        };
        (standbys, is_exact || self.mode == SynchronousMode::On)
    }

    /// In strict mode, every commit waits for a standby in an allowed site.
    pub fn is_enforced_by(self, parameter: &SyncNames) -> bool {
        !self.strict || parameter.holds_commits() && listed_in(parameter) & !self.choice(LOCAL | REMOTE).0 == 0
    }
}

fn listed_in(parameter: &SyncNames) -> StandbySet {
    (0..3).filter(|index| parameter.names.contains(&STANDBYS[*index].into())).map(|index| 1 << index).sum()
}

fn all_configs() -> Vec<Config> {
    let config = |mode, preferred| {
        (1..=3).map(move |count| Config { mode, count, preferred, strict: false, cross_site: CrossSite::Any })
    };
    let by_name = [None, Some(0), Some(1), Some(2)].into_iter().flat_map(|peer| config(SynchronousMode::On, peer));
    let in_both_modes = [
        (CrossSite::Any, 1, true),
        (CrossSite::RemoteOnly, 1, true),
        (CrossSite::LocalOnly, 1, true),
        (CrossSite::RemoteOnly, 2, false),
        (CrossSite::PreferRemote, 1, false),
        (CrossSite::PreferLocal, 2, false),
        (CrossSite::Balanced, 2, false),
    ];
    let others = in_both_modes.into_iter().flat_map(|(cross_site, count, strict)| {
        [SynchronousMode::Quorum, SynchronousMode::On].map(|mode| Config {
            mode,
            count,
            preferred: None,
            strict,
            cross_site,
        })
    });
    config(SynchronousMode::Quorum, None).chain(by_name).chain(others).collect()
}

impl State {
    pub fn first() -> Self {
        Self {
            key: None,
            parameter: SyncNames::off(),
            former: None,
            proof: Proof::default(),
            wal: BEFORE,
            has: [BEFORE; 3],
            acknowledged: false,
        }
    }

    /// Only a standby can lack the commit.
    fn lacks_commit(&self, name: &MemberName) -> bool {
        STANDBYS.iter().zip(self.has).any(|(standby, has)| *standby == name.as_str() && has != AFTER)
    }

    /// Enough of the listed standbys have the commit.
    fn is_confirmed_by(&self, names: &SyncNames) -> bool {
        !names.holds_commits()
            || names.names.iter().filter(|name| !self.lacks_commit(name)).count() >= names.count as usize
    }

    /// Acknowledges the commit as early as PostgreSQL could.
    fn acknowledge(mut self) -> Self {
        let is_confirmed =
            self.is_confirmed_by(&self.parameter) || self.former.as_ref().is_some_and(|it| self.is_confirmed_by(it));
        self.acknowledged |= self.wal == AFTER && is_confirmed;
        self
    }

    pub fn apply(&mut self, write: Option<Write>) {
        match write {
            None => {}
            Some(Write::Key { sync, .. }) => self.key = Some(sync),
            Some(Write::DeleteKey(_)) => self.key = None,
            Some(Write::Parameter(names)) => self.former = Some(std::mem::replace(&mut self.parameter, names)),
        }
    }

    /// The transitions outside the agent's HA cycles: the commit is written, or a standby receives it.
    fn events(&self) -> impl Iterator<Item = State> {
        let written = State { wal: AFTER, ..self.clone() };
        let received = (0..3).filter(|_| self.wal == AFTER).map(|index| {
            let mut further = self.clone();
            further.has[index] = AFTER;
            further
        });
        received.chain([written]).map(State::acknowledge).collect::<Vec<State>>().into_iter()
    }

    /// A standby that lacks the acknowledged commit and could be elected if the leader failed now.
    pub fn unsafe_candidate(&self) -> Option<MemberName> {
        let key = self.key.as_ref().filter(|_| self.acknowledged)?;
        let voters = || key.standbys.iter().chain(&key.leader).filter(|voter| self.lacks_commit(voter));
        STANDBYS.iter().map(MemberName::new).filter(|name| self.lacks_commit(name)).find(|candidate| {
            let votes = voters().filter(|voter| *voter != candidate).count();
            key.leader.as_ref() == Some(candidate) || votes >= key.quorum as usize + usize::from(!key.lists(candidate))
        })
    }

    fn sender(&self, index: usize) -> WalSender {
        let is_named = self.parameter.names.contains(&MemberName::new(STANDBYS[index]));
        let sync_state = match self.parameter.method {
            SyncMethod::Quorum if is_named => "quorum",
            SyncMethod::Priority if is_named => "sync",
            SyncMethod::Quorum | SyncMethod::Priority | SyncMethod::Off => "async",
        };
        let at = Some(self.has[index]);
        WalSender {
            application_name: STANDBYS[index].into(),
            state: "streaming".into(),
            sync_state: sync_state.into(),
            written: at,
            flushed: at,
            replayed: at,
            ..WalSender::default()
        }
    }
}

/// One HA cycle under every configuration: a probe, and at most one write.
#[derive(PartialEq, Debug)]
struct Cycle {
    proof: Proof,
    /// The distinct writes.
    writes: Vec<Option<Write>>,
    /// For each of the configurations, its index in `writes`.
    by_config: Vec<usize>,
}

type CycleCache = RwLock<HashMap<(State, StandbySet), Arc<Cycle>>>;

/// The settings among which the operator switches, and the cycles that have been computed for them.
struct Search {
    configs: Vec<Config>,
    cycles: CycleCache,
}

impl Cycle {
    fn outcome(&self, before: &State, write: usize) -> State {
        let mut after = State {
            key: before.key.clone(),
            parameter: before.parameter.clone(),
            former: if self.proof.is_in_force() { None } else { before.former.clone() },
            proof: self.proof.clone(),
            ..*before
        };
        after.apply(self.writes[write].clone());
        after.acknowledge()
    }
}

/// The leader, member a.
pub struct Leader {
    pub fixture: Fixture,
    facts: Arc<PostgresFacts>,
    /// The cluster without a preferred standby, and with each one preferred.
    clusters: [Cluster; 4],
}

impl Leader {
    pub fn new() -> Self {
        let mut fixture = Fixture::default();
        ["me a: primary tl 1 at 0/1 site x", "leader: a"].iter().for_each(|line| fixture.apply(line));
        for (name, site) in STANDBYS.iter().zip(["x", "y", "y"]) {
            fixture.apply(&format!("peer {name}: standby tl 1 at 0/1 site {site}"));
        }
        let clusters = [None, Some("b"), Some("c"), Some("d")].map(|preferred| {
            let mut cluster = fixture.cluster.clone();
            if let Some(member) = preferred.and_then(|name| cluster.members.get_mut(&MemberName::new(name))) {
                Arc::make_mut(member).tags = Tags([("sync_priority".to_owned(), 2.into())].into_iter().collect());
            }
            cluster
        });
        Self { facts: Arc::new(fixture.facts.clone()), fixture, clusters }
    }

    /// Probes PostgreSQL once, and decides for each configuration.
    fn run_cycle(&mut self, configs: &[Config], state: &State, connected: StandbySet) -> Cycle {
        let mut probed = state.clone();
        live(Arc::make_mut(&mut self.facts)).replication =
            members(connected).map(|index| state.sender(index)).collect();
        self.probe(&mut probed, RecoveryStatus::Primary { timeline: Timeline::FIRST, flushed: state.wal }, true);
        let (mut writes, mut by_config) = (Vec::new(), Vec::new());
        for &config in configs {
            let write = self.ask(&probed, config, |view, cluster| next_step(view, cluster).write);
            if let Some(Write::Parameter(names)) = &write {
                assert!(config.is_enforced_by(names), "{names} with {config:?}: {state:?}");
            }
            let index = writes.iter().position(|known| *known == write).unwrap_or(writes.len());
            if index == writes.len() {
                writes.push(write);
            }
            by_config.push(index);
        }
        Cycle { proof: probed.proof, writes, by_config }
    }

    /// The same, computed once for all states that differ only in what the leader cannot observe.
    fn cycle(&mut self, search: &Search, state: &State, connected: StandbySet) -> Arc<Cycle> {
        let mut observable = State { former: None, acknowledged: false, ..state.clone() };
        members(!connected).for_each(|index| observable.has[index] = BEFORE);
        let key = (observable, connected);
        if let Some(cycle) = search.cycles.read().expect("no worker has panicked").get(&key) {
            return Arc::clone(cycle);
        }
        let cycle = Arc::new(self.run_cycle(&search.configs, &key.0, connected));
        search.cycles.write().expect("no worker has panicked").insert(key, Arc::clone(&cycle));
        cycle
    }

    /// Probes PostgreSQL, and updates the proof.
    pub fn probe(&mut self, state: &mut State, recovery: RecoveryStatus, checkpointer_idle: bool) {
        let live = live(Arc::make_mut(&mut self.facts));
        live.synchronous.names = state.parameter.clone();
        live.synchronous.checkpointer_idle = checkpointer_idle;
        live.recovery = recovery;
        state.proof.observe(live);
        if state.proof.is_in_force() {
            state.former = None;
        }
    }

    pub fn ask<T>(&mut self, state: &State, config: Config, ask: impl FnOnce(&View<'_>, &Cluster) -> T) -> T {
        let cluster = &mut self.clusters[config.preferred.map_or(0, |index| index + 1)];
        cluster.sync = state.key.clone().map(versioned);
        self.fixture.state.sync.proof = state.proof.clone();
        let seen = Observation {
            cluster: DcsRead::Unreachable { since: self.fixture.now.mono, error: String::new() },
            postgres: Arc::clone(&self.facts),
            job: JobView::Idle,
            gathered: Gathered::default(),
        };
        let settings = &mut self.fixture.settings;
        settings.synchronous_mode = config.mode;
        settings.synchronous_node_count = config.count;
        settings.synchronous_mode_strict = config.strict;
        settings.synchronous_cross_site = config.cross_site;
        let view = View {
            me: &self.fixture.me,
            settings,
            dynamic: &self.fixture.dynamic,
            observed: &seen,
            state: &self.fixture.state,
            now: self.fixture.now,
        };
        ask(&view, cluster)
    }

    /// Runs HA cycles until nothing changes, with fixed connections and settings. The `lagging` standbys receive no
    /// more WAL.
    fn settle(
        &mut self,
        search: &Search,
        from: &State,
        connected: StandbySet,
        lagging: StandbySet,
        config: usize,
    ) -> Option<State> {
        let mut state = State { wal: AFTER, ..from.clone() };
        for _ in 0..12 {
            members(connected & !lagging).for_each(|index| state.has[index] = AFTER);
            let cycle = self.cycle(search, &state, connected);
            let next = cycle.outcome(&state, cycle.by_config[config]);
            if next == state {
                return Some(state);
            }
            state = next;
        }
        None
    }
}

fn members(bits: StandbySet) -> impl Iterator<Item = usize> {
    (0..3).filter(move |index| bits & 1 << index != 0)
}

/// All reachable states, each with the index of its predecessor. An initial state is its own predecessor.
fn reachable_states(search: &Search) -> Vec<(State, usize)> {
    let mut known = HashSet::new();
    let first =
        [State::first()].into_iter().chain(promotions(&search.configs)).filter(|state| known.insert(state.clone()));
    let mut states: Vec<(State, usize)> = first.enumerate().map(|(at, state)| (state, at)).collect();
    let mut visited = 0;
    while visited < states.len() {
        let found = on_all_cores(visited..states.len(), |leader, at| {
            let state = &states[at].0;
            let mut next: Vec<State> = state.events().collect();
            for connected in 0..8 {
                let cycle = leader.cycle(search, state, connected);
                if at % 100 == 0 {
                    let uncached = leader.run_cycle(&search.configs, state, connected);
                    assert_eq!(*cycle, uncached, "the cache hides an input: {state:?}");
                }
                next.extend((0..cycle.writes.len()).map(|write| cycle.outcome(state, write)));
            }
            next.into_iter().filter(|next| !known.contains(next)).map(|next| (next, at)).collect()
        });
        visited = states.len();
        states.extend(found.into_iter().filter(|(state, _)| known.insert(state.clone())));
    }
    states
}

/// Visits the states in parallel, and returns the results in order.
fn on_all_cores<T: Send>(states: Range<usize>, visit: impl Fn(&mut Leader, usize) -> Vec<T> + Sync) -> Vec<T> {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let share = states.len().div_ceil(cores);
    thread::scope(|scope| {
        let work = |from: usize| {
            let (part, visit) = (from..states.end.min(from + share), &visit);
            scope.spawn(move || {
                let mut leader = Leader::new();
                part.flat_map(|at| visit(&mut leader, at)).collect::<Vec<T>>()
            })
        };
        let threads: Vec<_> = states.clone().step_by(share).map(work).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("a worker thread panicked")).collect()
    })
}

fn path_to(states: &[(State, usize)], mut to: usize) -> String {
    let mut path = Vec::new();
    loop {
        path.push(format!("{:?}", states[to].0));
        match states[to].1 {
            from if from == to => break,
            from => to = from,
        }
    }
    path.reverse();
    path.join("\n")
}

#[test]
fn no_acknowledged_commit_is_lost_in_quorum_mode_without_sites() {
    let is_plain = |config: &Config| config.mode == SynchronousMode::Quorum && config.cross_site == CrossSite::Any;
    check_every_state(all_configs().into_iter().filter(is_plain).collect(), 1000);
}

#[test]
#[ignore = "make test-all"]
fn no_acknowledged_commit_is_lost_and_every_state_converges() {
    check_every_state(all_configs(), 50_000);
}

fn check_every_state(configs: Vec<Config>, fewest_states: usize) {
    let search = Search { configs, cycles: CycleCache::default() };
    let states = reachable_states(&search);
    assert!(states.len() > fewest_states, "{}", states.len());
    for (at, (state, _)) in states.iter().enumerate() {
        assert_eq!(state.unsafe_candidate(), None, "electable without the commit:\n{}", path_to(&states, at));
    }
    let configs = &search.configs;
    on_all_cores(0..states.len(), |leader, at| {
        // Each state gets five combinations, rotating through all of them.
        for turn in at * 5..at * 5 + 5 {
            let (connected, index) = (turn % 8, turn / 8 % configs.len());
            let config = configs[index];
            // If commits wait for all listed standbys, a lagging one blocks commits by design.
            let lagging = if config.choice(connected).1 { 0 } else { turn / 8 / configs.len() % 8 };
            let context = || format!("{connected:03b} without {lagging:03b}, {config:?}:\n{}", path_to(&states, at));
            let end = leader.settle(&search, &states[at].0, connected, lagging, index);
            let end = end.unwrap_or_else(|| panic!("does not converge: {}", context()));
            check_converged(&end, connected, lagging, config)
                .unwrap_or_else(|why| panic!("{why}: {end:?}\n{}", context()));
        }
        Vec::<()>::new()
    });
}

fn check_converged(
    end: &State,
    connected: StandbySet,
    lagging: StandbySet,
    config: Config,
) -> Result<(), &'static str> {
    let (connected, is_exact) = config.choice(connected);
    let (all, healthy) = (connected.count_ones(), (connected & !lagging).count_ones());
    if config.strict && all == 0 {
        let waits = config.is_enforced_by(&end.parameter);
        return if waits { Ok(()) } else { Err("strict mode does not block commits") };
    }
    let count = config.count.min(all);
    if healthy >= count && !end.is_confirmed_by(&end.parameter) {
        return Err("a lagging standby blocks commits");
    }
    if healthy < all {
        return Ok(());
    }
    let (named, votes) = if is_exact { (count, 0) } else { (all, all - count) };
    let key = end.key.clone().unwrap_or_default();
    let is_as_configured = (end.parameter.count, end.parameter.names.len() as u32, key.quorum) == (count, named, votes);
    let key_matches = key.standbys.iter().eq(&end.parameter.names) && listed_in(&end.parameter) & !connected == 0;
    if is_as_configured && key_matches { Ok(()) } else { Err("the final state does not match the settings") }
}
