//! An exhaustive check of fast failover: leader a, standbys b and c, one commit, and any number of attempts.
//!
//! The members run the production rules. The detector may say anything in any cycle. Every write of the DCS, change of
//! the parameter, detachment and new upstream takes effect at any later time, and no response is needed. Agents and
//! standbys restart, an operator changes the mode, the winner may lose the lock, and a never stops. c has the tag
//! `replicatefrom: a`.
//!
//! Two reductions keep the model finite. Versions are only compared for equality, so each is either current or old.
//! All writes are conditional on `/sync`, so at most one of those in flight succeeds, and the model keeps only that.

#![expect(clippy::disallowed_types, reason = "the hash tables are never iterated")]

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use tamada_model::{
    Cluster, Job, KeyVersion, MemberName, PeerResponse, SyncMethod, SyncNames, SyncState, SynchronousMode, Upstream,
};

use crate::cases::fixture::{Fixture, versioned};
use crate::cases::parse::live;
use crate::rules::synchronous::{Write, next_step};
use crate::rules::upstream;
use crate::types::decision::{Housekeeping, Step, Verdict};
use crate::types::fast_failover::{Attempt, Detachment};
use crate::types::view::{DcsRead, Gathered, JobView, Observation, View};

use super::{leader, standby};

const STANDBYS: [&str; 2] = ["b", "c"];
/// `synchronous_mode`, `synchronous_node_count` and `synchronous_mode_strict`.
const CONFIGS: [(SynchronousMode, u32, bool); 4] = [
    (SynchronousMode::Quorum, 1, false),
    (SynchronousMode::Off, 1, false),
    (SynchronousMode::Quorum, 2, true),
    (SynchronousMode::On, 1, false),
];

/// A part of the protocol that the model leaves out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Without {
    Nothing,
    WaitForReceiver,
    VotersDetachment,
    VersionOfVote,
    ComparisonOfPositions,
    MarkAtStart,
    RevokedLeaders,
    ConditionOnSync,
    ConditionOnConfig,
    ConfigVersionInKey,
    CheckForSuccessor,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Version {
    Current,
    Old,
}

impl Version {
    fn of_key(self) -> KeyVersion {
        if self == Version::Current { versioned(()).version } else { KeyVersion::new("old") }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
struct Standby {
    streams: bool,
    has_commit: bool,
    detached_at: Option<Version>,
    job: Option<LocalJob>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum LocalJob {
    Detach(Version),
    FollowA,
}

/// Keys and parameters are indices into the tables of [`Model`]. Index 0 is the absent key and the empty parameter.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
struct State {
    config: u8,
    key: u8,
    /// The winner has failed, and a has not got the lock back yet.
    unlocked: bool,
    /// The new key, and for a takeover whether the winner has the commit.
    in_flight: Option<(u8, Option<bool>)>,
    parameter: u8,
    /// The parameter was emptied for `synchronous_mode: off`.
    switched_off: bool,
    /// The next values of the last two fields.
    next_parameter: Option<(u8, bool)>,
    standbys: [Standby; 2],
    written: bool,
    acknowledged: bool,
    winner_has_commit: Option<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Action {
    Send(u8, Option<bool>),
    SetParameter(u8),
    Start(LocalJob),
}

struct Model {
    without: Without,
    /// How many of [`CONFIGS`] the operator uses.
    configs: u8,
    keys: Vec<SyncState>,
    parameters: Vec<SyncNames>,
    /// What the leader (`None`) or a standby may do, by the part of the state that it can observe.
    actions: HashMap<(Option<usize>, State), Vec<Action>>,
}

fn index_of<T: PartialEq>(table: &mut Vec<T>, value: T) -> u8 {
    let index = table.iter().position(|known| *known == value).unwrap_or(table.len());
    if index == table.len() {
        table.push(value);
    }
    u8::try_from(index).expect("the model has few distinct values")
}

fn position(has_commit: bool) -> &'static str {
    if has_commit { "0/2" } else { "0/1" }
}

fn ask<T>(fixture: &Fixture, rule: impl FnOnce(&View<'_>, &Cluster) -> T) -> T {
    let observed = Observation {
        cluster: DcsRead::Fresh { at: fixture.now.mono, fact: Arc::new(fixture.cluster.clone()) },
        postgres: Arc::new(fixture.postgres()),
        job: JobView::Idle,
        gathered: Gathered { peers: Some(fixture.answers.clone()), ..Gathered::default() },
    };
    let Fixture { me, settings, dynamic, state, now, cluster, .. } = fixture;
    rule(&View { me, settings, dynamic, observed: &observed, state, now: *now }, cluster)
}

/// The members' decisions.
impl Model {
    fn fixture(&self, state: &State, me: &str) -> Fixture {
        let mut fixture = Fixture::default();
        let lock = if state.unlocked { "leader: none" } else { "leader: a" };
        [me, lock, "member a: primary tl 1 fast", "settings: fast_failover"]
            .iter()
            .for_each(|line| fixture.apply(line));
        for (name, standby) in STANDBYS.iter().zip(state.standbys) {
            let at = position(standby.has_commit && self.without != Without::ComparisonOfPositions);
            fixture.apply(&format!("peer {name}: standby tl 1 at {at} fast"));
            let detached_at = match self.without {
                Without::VotersDetachment => Some(Version::Current),
                Without::VersionOfVote => standby.detached_at.and(Some(Version::Current)),
                _ => standby.detached_at,
            };
            if let Some(PeerResponse::Answered(status)) = fixture.answers.get_mut(&MemberName::new(name)) {
                status.detached_at = detached_at.map(Version::of_key);
            }
        }
        let settings = &mut fixture.settings;
        (settings.synchronous_mode, settings.synchronous_node_count, settings.synchronous_mode_strict) =
            CONFIGS[usize::from(state.config)];
        fixture.cluster.sync = (state.key != 0).then(|| versioned(self.keys[usize::from(state.key)].clone()));
        fixture
    }

    /// One HA cycle for each set of standbys that a may see. A WAL sender can outlive its receiver, and the reverse.
    fn leader_actions(&mut self, state: &State) -> Vec<Action> {
        let (mut actions, names) = (Vec::new(), self.parameters[usize::from(state.parameter)].clone());
        for connected in 0..4 {
            let mut fixture = self.fixture(state, &format!("me a: primary tl 1 at {}", position(state.written)));
            for (index, name) in STANDBYS.iter().enumerate().filter(|(index, _)| connected & 1 << index != 0) {
                let kind = if names.method == SyncMethod::Quorum { "quorum" } else { "sync" };
                let kind = if names.names.contains(&MemberName::new(name)) { kind } else { "async" };
                fixture.apply(&format!("sender {name}: {kind} at {}", position(state.standbys[index].has_commit)));
            }
            let live = live(&mut fixture.facts);
            (live.synchronous.names, live.synchronous.checkpointer_idle) = (names.clone(), true);
            (0..2).for_each(|_| fixture.state.sync.proof.observe(live));
            let is_replaced = ask(&fixture, |view, cluster| leader::successor(view, cluster).is_some());
            if is_replaced && self.without != Without::CheckForSuccessor {
                continue;
            }
            if fixture.settings.synchronous_mode == SynchronousMode::Off {
                actions.push(Action::SetParameter(0));
            }
            actions.extend(ask(&fixture, next_step).write.map(|write| match write {
                Write::Key { sync, .. } => Action::Send(index_of(&mut self.keys, sync), None),
                Write::DeleteKey(_) => Action::Send(0, None),
                Write::Parameter(names) => Action::SetParameter(index_of(&mut self.parameters, names)),
            }));
        }
        actions
    }

    /// An HA cycle with and without suspicion and the peer's response, and a start of PostgreSQL.
    fn standby_actions(&mut self, state: &State, index: usize) -> Vec<Action> {
        let (me, tag) = (state.standbys[index], ["", " replicates from a"][index]);
        let line = format!("me {}: standby tl 1 at {}{tag}", STANDBYS[index], position(me.has_commit));
        let mut actions = Vec::new();
        for (suspects, peer_answers) in [(false, true), (true, true), (true, false)] {
            let mut fixture = self.fixture(state, &line);
            fixture.answers.retain(|_, _| peer_answers);
            let (own, since) = (&mut fixture.state.fast_failover, fixture.now.mono - Duration::from_secs(5));
            own.silent.extend(suspects.then(|| ("a".into(), since)));
            own.attempt = me.detached_at.map(|version| Attempt {
                version: version.of_key(),
                leader: Some("a".into()),
                since,
                detachment: Detachment::Done(since),
                takeover_sent: false,
            });
            own.observe(&fixture.cluster, since);
            let Some(Step::Decided(decision)) = ask(&fixture, standby::step) else { continue };
            actions.extend(match (decision.verdict, decision.housekeeping.into_iter().next()) {
                (Verdict::Run(Job::Detach), _) => Some(Action::Start(LocalJob::Detach(Version::Current))),
                (Verdict::TakeOver(takeover), _) => {
                    assert!(takeover.applies_to(&fixture.cluster));
                    Some(Action::Send(index_of(&mut self.keys, takeover.sync), Some(me.has_commit)))
                }
                (_, Some(Housekeeping::SetSync { sync, .. })) => {
                    Some(Action::Send(index_of(&mut self.keys, sync), None))
                }
                (_, _) => None,
            });
        }
        let mut fixture = self.fixture(state, &line);
        if let Some(key) = &mut fixture.cluster.sync {
            key.value.fast_failover.revoking &= self.without != Without::MarkAtStart;
            key.value.fast_failover.revoked.retain(|_| self.without != Without::RevokedLeaders);
        }
        actions.extend((ask(&fixture, upstream::wanted) != Upstream::None).then_some(Action::Start(LocalJob::FollowA)));
        actions
    }

    fn cycles(&mut self, state: &State, member: Option<usize>, next: &mut Vec<State>) {
        let shown = |it: Standby| Standby { streams: false, job: None, detached_at: member.and(it.detached_at), ..it };
        let State { config, key, unlocked, parameter, written, .. } = *state;
        let seen = State { config, key, unlocked, standbys: state.standbys.map(shown), ..State::default() };
        let seen = if member.is_some() { seen } else { State { parameter, written, ..seen } };
        if !self.actions.contains_key(&(member, seen)) {
            let mut actions = match member {
                Some(index) => self.standby_actions(&seen, index),
                None => self.leader_actions(&seen),
            };
            actions.dedup();
            self.actions.insert((member, seen), actions);
        }
        let (mode, ..) = CONFIGS[usize::from(config)];
        for action in &self.actions[&(member, seen)] {
            let mut after = *state;
            match *action {
                Action::Send(key, winner) => after.in_flight = Some((key, winner)),
                // With its own write of the key in flight, the leader rewrites the key first.
                Action::SetParameter(_) if self.changes_voters(state) && mode != SynchronousMode::Off => {}
                Action::SetParameter(names) => after.next_parameter = Some((names, mode == SynchronousMode::Off)),
                Action::Start(LocalJob::FollowA) if member.is_some_and(|index| state.standbys[index].streams) => {}
                Action::Start(job) => after.standbys[member.expect("only a standby runs jobs")].job = Some(job),
            }
            next.push(after);
            // A takeover that no other write can defeat must not compete for the place of the write in flight.
            if let (Without::ConditionOnSync, Action::Send(key, None)) = (self.without, *action) {
                next.push(State {
                    in_flight: state.in_flight.filter(|write| write.1.is_some()),
                    ..state.with_key(key)
                });
            }
        }
    }

    fn changes_voters(&self, state: &State) -> bool {
        let Some((new, None)) = state.in_flight else { return false };
        let [old, new] = [state.key, new].map(|key| &self.keys[usize::from(key)]);
        (old.quorum, &old.standbys) != (new.quorum, &new.standbys)
    }
}

impl State {
    fn with_key(mut self, key: u8) -> Self {
        for standby in &mut self.standbys {
            standby.detached_at = standby.detached_at.and(Some(Version::Old));
            if let Some(LocalJob::Detach(version)) = &mut standby.job {
                *version = Version::Old;
            }
        }
        Self { key, in_flight: None, ..self }
    }
}

/// What happens outside the HA cycles, and the search.
impl Model {
    fn with_config(&mut self, state: &State, config: u8) -> State {
        let without = self.without;
        let mut outdated = |key: u8| {
            let mut sync = self.keys[usize::from(key)].clone();
            if without != Without::ConfigVersionInKey {
                sync.fast_failover.config = sync.fast_failover.config.and(Some(Version::Old.of_key()));
            }
            index_of(&mut self.keys, sync)
        };
        let in_flight = state.in_flight.filter(|(_, winner)| winner.is_none() || without == Without::ConditionOnConfig);
        let in_flight = in_flight.map(|(key, winner)| (outdated(key), winner));
        State { config, key: outdated(state.key), in_flight, ..*state }
    }

    fn successors(&mut self, state: &State) -> Vec<State> {
        let candidate = state.winner_has_commit.or(state.in_flight.and_then(|(_, winner)| winner));
        let all_have_it = state.standbys.iter().all(|standby| standby.has_commit) && candidate != Some(false);
        if all_have_it || state.winner_has_commit == Some(true) {
            return Vec::new();
        }
        let mut next = vec![State { written: true, ..*state }, State { unlocked: false, ..*state }];
        match state.next_parameter {
            Some((parameter, switched_off)) => {
                next.push(State { parameter, switched_off, next_parameter: None, ..*state })
            }
            None if state.unlocked => {}
            None => self.cycles(state, None, &mut next),
        }
        // No standby is offered a as its upstream while the winner holds the lock, so the winner fails at once.
        next.extend(state.in_flight.map(|(key, winner)| State {
            unlocked: state.unlocked || winner.is_some(),
            winner_has_commit: state.winner_has_commit.or(winner),
            ..state.with_key(key)
        }));
        if state.winner_has_commit.is_none() {
            let changed = self.with_config(state, 0);
            next.extend((0..self.configs).map(|config| State { config, ..changed }));
        }
        for (index, standby) in state.standbys.into_iter().enumerate() {
            let after_job = match standby.job {
                Some(LocalJob::FollowA) => Standby { streams: true, job: None, ..standby },
                Some(LocalJob::Detach(version)) => {
                    let streams = standby.streams && self.without == Without::WaitForReceiver;
                    Standby { streams, detached_at: Some(version), job: None, ..standby }
                }
                None => {
                    self.cycles(state, Some(index), &mut next);
                    standby
                }
            };
            let after_receipt =
                Standby { has_commit: standby.has_commit || standby.streams && state.written, ..standby };
            let after_agent_restart = Standby { detached_at: None, job: None, ..standby };
            for changed in [after_job, after_receipt, after_agent_restart] {
                let mut after = *state;
                after.standbys[index] = changed;
                next.push(after);
            }
        }
        next
    }

    /// PostgreSQL acknowledges the commit as early as it can. `None` if it does so before any takeover because the mode
    /// was switched off, which gives up the guarantee for that commit.
    fn acknowledge(&self, mut state: State) -> Option<State> {
        let parameter = &self.parameters[usize::from(state.parameter)];
        let confirms = |name: &&MemberName| state.standbys[usize::from(name.as_str() == "c")].has_commit;
        let is_confirmed = state.written && parameter.names.iter().filter(confirms).count() >= parameter.count as usize;
        let is_waived = is_confirmed && !state.acknowledged && state.switched_off && state.winner_has_commit.is_none();
        state.acknowledged |= is_confirmed;
        (!is_waived).then_some(state)
    }

    fn path(&self, states: &[(State, usize)], last: usize) -> String {
        let indices = std::iter::successors(Some(last), |at| (*at > 0).then(|| states[*at].1));
        indices.map(|at| states[at].0).fold(String::new(), |later, state| {
            let (key, parameter) = (&self.keys[usize::from(state.key)], &self.parameters[usize::from(state.parameter)]);
            format!("{state:?}\n    {key:?} '{parameter}'\n{later}")
        })
    }
}

/// All reachable states, or the shortest path to an acknowledged commit that the winner lacks.
fn search(without: Without, configs: u8) -> Result<Vec<State>, String> {
    let (keys, parameters) = (vec![SyncState::default()], vec![SyncNames::off()]);
    let mut model = Model { without, configs, keys, parameters, actions: HashMap::new() };
    let mut fixture = Fixture::default();
    fixture.apply("sync: a with b, c, quorum 1, tl 1, fast");
    let first = State {
        key: index_of(&mut model.keys, fixture.cluster.sync.expect("the key was just set").value),
        parameter: index_of(&mut model.parameters, SyncNames::parse("ANY 1 (b,c)")),
        standbys: [Standby { streams: true, ..Standby::default() }; 2],
        ..State::default()
    };
    let (mut states, mut known, mut at) = (vec![(first, 0)], HashSet::from([first]), 0);
    while let Some((state, _)) = states.get(at).copied() {
        if state.acknowledged && state.winner_has_commit == Some(false) {
            return Err(model.path(&states, at));
        }
        let next = model.successors(&state).into_iter().filter(|next| *next != state);
        states.extend(
            next.filter_map(|next| Some((model.acknowledge(next)?, at))).filter(|(next, _)| known.insert(*next)),
        );
        at += 1;
    }
    Ok(states.into_iter().map(|(state, _)| state).collect())
}

#[test]
fn the_winner_of_a_takeover_has_every_acknowledged_commit() {
    check_safety(2);
}

#[test]
#[ignore = "make test-all"]
fn the_winner_has_every_acknowledged_commit_in_every_mode() {
    check_safety(CONFIGS.len() as u8);
}

fn check_safety(configs: u8) {
    let states = search(Without::Nothing, configs).unwrap_or_else(|path| panic!("a commit is lost:\n{path}"));
    assert!(states.len() > 10_000, "{}", states.len());
    for (config, (mode, ..)) in (0..configs).zip(CONFIGS) {
        let has_winner = states.iter().any(|state| state.config == config && state.winner_has_commit.is_some());
        assert_eq!(has_winner, mode != SynchronousMode::Off, "{mode:?}");
    }
}

#[test]
fn a_commit_is_lost_without_any_one_part_of_the_protocol() {
    let parts = [
        Without::WaitForReceiver,
        Without::VotersDetachment,
        Without::VersionOfVote,
        Without::ComparisonOfPositions,
        Without::MarkAtStart,
        Without::RevokedLeaders,
        Without::ConditionOnSync,
        Without::ConditionOnConfig,
        Without::ConfigVersionInKey,
        Without::CheckForSuccessor,
    ];
    assert_eq!(parts.into_iter().filter(|part| search(*part, 2).is_ok()).collect::<Vec<_>>(), []);
}
