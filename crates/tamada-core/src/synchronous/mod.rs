//! Synchronous replication (postgres.md 16, 17): whom commits wait for, which is a parameter of the primary, and who may
//! therefore lead next, which is the `sync` key.
//!
//! The two are written one after the other, and whoever writes them may die in between. So at each moment whoever could be
//! elected by the key, or somebody who has to be asked for it, is among those who confirm each commit. Each pass makes at
//! most one of the two writes, and looks again: what is to be done next follows from what both places say then.

mod candidates;
pub mod election;
#[cfg(test)]
mod every_order;
#[cfg(test)]
mod every_promotion;
mod priority;
mod proof;
pub mod quorum;

use std::time::Duration;

use tamada_model::{
    Cluster, FailsafeMode, KeyVersion, LeaderTimeline, MemberName, Settings, SyncMethod, SyncNames, SyncState,
    SynchronousMode, Versioned,
};

use crate::agent_state::StateUpdate;
use crate::decision::{Decision, Housekeeping, Note, Reason};
use crate::plant::{Plant, is_planted};
use crate::{View, failsafe};

pub use proof::Proof;

use candidates::Candidate;
use quorum::{Names, Quorum};

/// What is to be done now about synchronous replication.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct SyncStep {
    pub write: Option<Write>,
    pub notes: Vec<Note>,
}

/// The next write.
#[derive(Clone, PartialEq, Debug)]
pub enum Write {
    Key {
        sync: SyncState,
        expected_version: Option<KeyVersion>,
    },
    Parameter(SyncNames),
    /// Nothing is synchronous any more.
    DeleteKey(KeyVersion),
}

impl From<Write> for Housekeeping {
    fn from(write: Write) -> Self {
        match write {
            Write::Key { sync, expected_version } => Housekeeping::SetSync { sync, expected_version },
            Write::Parameter(names) => Housekeeping::SetSyncNames(names),
            Write::DeleteKey(expected_version) => Housekeeping::DeleteSync(expected_version),
        }
    }
}

/// The mode in force: a standby cluster has none (ha-loop.md 29.1).
pub fn mode(settings: &Settings) -> SynchronousMode {
    match settings.standby_cluster {
        Some(_) => SynchronousMode::Off,
        None => settings.synchronous_mode,
    }
}

/// The `sync` key, if synchronous replication is switched on and has begun.
pub fn active<'c>(settings: &Settings, cluster: &'c Cluster) -> Option<&'c SyncState> {
    let sync = cluster.sync.as_ref().map(|sync| &sync.value).filter(|sync| sync.leader.is_some());
    sync.filter(|_| mode(settings) != SynchronousMode::Off)
}

/// Both places, and who could be synchronous, as this pass sees them.
struct SyncView<'a> {
    view: &'a View<'a>,
    key: &'a SyncState,
    version: Option<&'a KeyVersion>,
    parameter: &'a SyncNames,
    candidates: Vec<Candidate<'a>>,
    /// How many standbys a commit shall wait for.
    wanted: usize,
    /// Whether the key is to say that who lets its leader go on without the store gives no vote.
    binds_voters: bool,
    /// As the key is to tell it.
    course: Option<LeaderTimeline>,
}

/// Where everybody who is there keeps to it.
fn should_bind(view: &View<'_>, cluster: &Cluster) -> bool {
    let by_quorum = mode(view.settings) == SynchronousMode::Quorum;
    by_quorum && view.settings.failsafe_mode == FailsafeMode::Quorum && failsafe::all_support_quorum_failsafe(cluster)
}

/// For a running primary that holds the lock.
pub fn next_step(view: &View<'_>, cluster: &Cluster) -> SyncStep {
    let Some(live) = view.live().filter(|live| live.is_primary()) else { return SyncStep::default() };
    let way = match mode(view.settings) {
        SynchronousMode::Off => return disable(cluster),
        SynchronousMode::On => SyncMethod::Priority,
        SynchronousMode::Quorum => SyncMethod::Quorum,
    };
    let nothing = SyncState::default();
    let state = SyncView {
        view,
        key: cluster.sync.as_ref().map_or(&nothing, |sync| &sync.value),
        version: cluster.sync.as_ref().map(|sync| &sync.version),
        parameter: &live.synchronous.names,
        candidates: candidates::of(view, cluster),
        wanted: view.settings.synchronous_node_count as usize,
        binds_voters: should_bind(view, cluster),
        course: view
            .timeline()
            .filter(|_| way == SyncMethod::Quorum)
            .map(|timeline| LeaderTimeline { timeline, promoted_from: None }),
    };
    let may_change = live.synchronous.may_change() && !is_planted(Plant::LateParameterForgotten);
    if (may_change || state.parameter_not_applied()) && !state.key_is_safe() {
        return state.exclude_all_standbys().unwrap_or_default();
    }
    if may_change {
        return state.await_pending_parameter().rate_limited(view);
    }
    // What follows from the parameter follows when it is in force.
    if !view.state.sync_proof.is_in_force() {
        return SyncStep::default();
    }
    state.after_key_is_certain(state.reconcile(way)).rate_limited(view)
}

/// What is to be written before a standby that holds the lock may be promoted (ha-loop.md 27.4); `None`: nothing, or
/// nothing that would help.
///
/// Commits of the new primary wait from the first one on. By quorum: for as many of the others as it takes to be found in
/// any election by the key as it is; then the key becomes ours. By priority the key becomes ours first.
///
/// 1. The parameter is set, and we are promoted. The checkpointer, busy with files, has not heard of it.
/// 2. Commits are acknowledged at once. We are lost before that ends, and b is elected by the key as it was.
///
/// Therefore the promotion waits for that, too, but not for long: a checkpointer may be busy for minutes. Then the key says
/// first that nobody else may lead, as it does when the parameter cannot be set. (The original promotes at once.) Where commits
/// are rather to wait than to be lost, the promotion waits for the checkpointer, and a loop for a parameter that does not take.
pub fn before_promotion(view: &View<'_>, cluster: &Cluster) -> Option<SyncStep> {
    let nothing = SyncState::default();
    let key = cluster.sync.as_ref().map_or(&nothing, |sync| &sync.value);
    let shown = &view.live()?.synchronous;
    let state = SyncView {
        view,
        key,
        version: cluster.sync.as_ref().map(|sync| &sync.version),
        parameter: &shown.names,
        candidates: Vec::new(),
        wanted: 0,
        binds_voters: should_bind(view, cluster),
        course: course_before(view, key),
    };
    let so_far = view.state.preparing_since.map_or(Duration::ZERO, |since| view.now.mono.since(since));
    let is_pending = shown.may_change() || !view.state.sync_proof.is_in_force();
    let is_strict = view.settings.synchronous_mode_strict;
    let step = match mode(view.settings) {
        SynchronousMode::Off => return None,
        _ if is_planted(Plant::PromotedUnprepared) => return None,
        // It is asked for once more after a loop: a disk may have been slow.
        _ if is_strict && state.parameter_not_applied() && so_far < view.settings.loop_wait => {
            return Some(SyncStep::default());
        }
        _ if state.parameter_not_applied() || is_pending && so_far >= PREPARE_TIMEOUT && !is_strict => {
            return state.exclude_all_standbys().or_else(|| state.is_key_indeterminate().then(|| state.rewrite_key()));
        }
        _ if shown.may_change() => return Some(SyncStep::default()),
        SynchronousMode::On if !key.needs_votes() => state.preset_for_priority(),
        SynchronousMode::Quorum | SynchronousMode::On => state.preset_for_quorum(),
    };
    match step.write {
        // What PostgreSQL was made to wait for before it was a standby is forgotten, like a parameter that is set anew.
        None if state.is_key_indeterminate() => Some(state.rewrite_key()),
        None if view.state.sync_proof.is_in_force() => None,
        // The key is written next.
        Some(Write::Parameter(_)) if key.leader.as_ref() != Some(&view.me.name) => Some(step),
        Some(_) | None => Some(state.after_key_is_certain(step)),
    }
}

/// Before we are promoted: from here we go on, on whatever timeline that will be.
///
/// What the key has told of this timeline stays: we replay meanwhile, and have come no less far. Nor is it known whether
/// another was promoted from there who wrote it.
fn course_before(view: &View<'_>, key: &SyncState) -> Option<LeaderTimeline> {
    let timeline = view.timeline()?;
    let replayed = view.live()?.standby()?.replayed?;
    let by_quorum = mode(view.settings) == SynchronousMode::Quorum || key.needs_votes();
    let recorded = key
        .leader_timeline
        .filter(|recorded| recorded.timeline == timeline)
        .and_then(|recorded| recorded.promoted_from);
    let from = recorded.map_or(replayed, |recorded| recorded.min(replayed));
    by_quorum.then_some(LeaderTimeline { timeline, promoted_from: Some(from) })
}

/// The same for a new cluster, which has a primary and no lock yet: strictly, commits wait from the first one on, for whoever
/// comes. (ha-loop.md 7.9 d)
pub fn before_first_commits(view: &View<'_>) -> Option<SyncStep> {
    let way = match mode(view.settings) {
        SynchronousMode::Off => return None,
        SynchronousMode::On => SyncMethod::Priority,
        SynchronousMode::Quorum => SyncMethod::Quorum,
    };
    let shown = view.live().map(|live| &live.synchronous);
    let any_standby = SyncNames::new(way, 1, Names::new());
    let waits_for_any = shown.is_some_and(|shown| shown.names == any_standby);
    let is_settled = waits_for_any && view.state.sync_proof.is_in_force();
    // Something else may be stronger than what we set.
    let is_long = view.state.preparing_since.is_some_and(|since| view.now.mono.since(since) >= view.settings.loop_wait);
    if !view.settings.synchronous_mode_strict || !view.is_running() || is_settled || is_long {
        return None;
    }
    let write = (shown.is_some() && !waits_for_any).then_some(Write::Parameter(any_standby));
    Some(SyncStep { write, notes: Vec::new() }.rate_limited(view))
}

/// Usually it takes some milliseconds.
pub const PREPARE_TIMEOUT: Duration = Duration::from_secs(3);

fn disable(cluster: &Cluster) -> SyncStep {
    let Some(Versioned { version, .. }) = &cluster.sync else { return SyncStep::default() };
    let notes = vec![Note::info("Disabled synchronous replication")];
    SyncStep { write: Some(Write::DeleteKey(version.clone())), notes }
}

impl SyncStep {
    pub fn before_leading(self) -> Decision {
        let decision = Decision::stay(Reason::PreparingSyncReplication)
            .update(StateUpdate::PreparingSyncReplication)
            .notes(self.notes);
        self.write.into_iter().fold(decision, Decision::write_sync)
    }

    /// A parameter that does not take (the operator's `ALTER SYSTEM` is stronger than our file) is not set again and
    /// again.
    fn rate_limited(self, view: &View<'_>) -> Self {
        let asked = view.state.sync_names_asked.as_ref();
        let repeats = |names: &SyncNames| {
            asked.is_some_and(|(last, at)| last == names && view.now.mono.since(*at) < view.settings.loop_wait)
        };
        match &self.write {
            Some(Write::Parameter(names)) if repeats(names) => SyncStep { write: None, notes: Vec::new() },
            Some(_) | None => self,
        }
    }
}

impl SyncView<'_> {
    /// The parameter was to be another one, a moment ago, and is not: its file could not be written, or something is
    /// stronger.
    fn parameter_not_applied(&self) -> bool {
        let asked = self.view.state.sync_names_asked.as_ref();
        asked.is_some_and(|(names, at)| {
            names != self.parameter && self.view.now.mono.since(*at) < self.view.settings.loop_wait
        })
    }

    /// 1. b is lost. The key names nobody any more, and commits are to wait for nobody. Clients storm the server, or its disk
    ///    is slow: that is not written yet.
    /// 2. b is back. Commits wait for it, as we see, and it has everything: we name it in the key.
    /// 3. What was asked for is written. Commits wait for nobody. We are lost, and b leads without them.
    ///
    /// Therefore nothing follows from the parameter as long as another may come. Who is about to write it will end; what has
    /// stood in the file for a loop, and was not read, is written over.
    fn await_pending_parameter(&self) -> SyncStep {
        let since = self.view.state.sync_names_unread;
        let is_long = since.is_some_and(|since| self.view.now.mono.since(since) >= self.view.settings.loop_wait);
        SyncStep { write: is_long.then(|| Write::Parameter(self.parameter.clone())), notes: Vec::new() }
    }

    /// Of those who can elect by the key, one confirms each commit.
    fn key_is_safe(&self) -> bool {
        let parameter = self.parameter;
        quorum::sets_overlap(self.key.quorum as usize, &self.key_standbys(), parameter.count as usize, &parameter.names)
    }

    /// Whom the key lists.
    fn key_standbys(&self) -> Names {
        self.key.standbys.iter().cloned().collect()
    }

    /// Commits will wait for nobody, and that holds up no promotion: so nobody else may lead next. `None`: it is written.
    fn exclude_all_standbys(&self) -> Option<SyncStep> {
        let note = Note::warning("synchronous_standby_names is not in force: nobody else is synchronous");
        (*self.key != self.ours(0, Names::new())).then(|| self.key(0, Names::new(), note))
    }

    /// 1. c is synchronous, and is written into the key. No answer comes: the request is held up somewhere.
    /// 2. c is lost, and the key does not name it: commits are to wait for nobody any more.
    /// 3. The request arrives, and nothing has changed the key meanwhile. We are lost; c leads without those commits.
    ///
    /// Therefore the key is written again as it is before the parameter follows it: then what was held up comes too late.
    fn after_key_is_certain(&self, step: SyncStep) -> SyncStep {
        match &step.write {
            Some(Write::Parameter(_)) if self.is_key_indeterminate() => self.rewrite_key(),
            Some(_) | None => step,
        }
    }

    fn is_key_indeterminate(&self) -> bool {
        self.view.state.sync_key_indeterminate && self.version.is_some()
    }

    fn rewrite_key(&self) -> SyncStep {
        SyncStep {
            write: Some(Write::Key { sync: self.key.clone(), expected_version: self.version.cloned() }),
            notes: Vec::new(),
        }
    }

    fn reconcile(&self, way: SyncMethod) -> SyncStep {
        let me = &self.view.me.name;
        let key = self.key;
        let Some(leader) = &key.leader else {
            let note = Note::info("Enabled synchronous replication");
            return self.key(0, Names::new(), note);
        };
        // An operator has promoted us, or named one who was left running: nobody else is known to have what we acknowledged.
        if leader != me {
            let note = Note::warning(format!(
                "Inconsistent state of /sync key detected, leader = {leader} doesn't match {me}, updating synchronous \
                 replication key"
            ));
            return self.key(0, Names::new(), note);
        }
        if let Some(step) = self.strict(way) {
            return step;
        }
        if way == SyncMethod::Quorum {
            return self.quorum(&self.active_in_quorum());
        }
        // 1. By quorum commits wait for b or c. c lags; b confirms them.
        // 2. The mode is changed to `on`, in which everybody in the key may lead, and c is in it. We and b are lost.
        // Therefore such a key goes by quorum until it needs no votes. (Found by the simulator, seed 9903504915076.)
        if self.key.needs_votes() {
            return self.quorum(&self.picked());
        }
        self.priority()
    }

    /// 16.9: nobody is left to wait for, and commits shall rather wait than be lost.
    fn strict(&self, way: SyncMethod) -> Option<SyncStep> {
        if !self.view.settings.synchronous_mode_strict || !self.candidates.is_empty() {
            return None;
        }
        let names = self.key_standbys();
        let count = match way {
            SyncMethod::Quorum => names.len().saturating_sub(self.key.quorum as usize),
            SyncMethod::Priority | SyncMethod::Off => names.len(),
        };
        let wanted = SyncNames::new(way, count.max(1), names);
        let kept = match wanted.names.is_empty() {
            true => String::new(),
            false => format!("Continue using old value of synchronous_standby_names=\"{wanted}\". "),
        };
        let note = Note::warning(format!(
            "No active replication connections from Patroni members and synchronous_mode_strict is requested. {kept}\
             Commits will be delayed."
        ));
        let write = (wanted != *self.parameter).then_some(Write::Parameter(wanted));
        Some(SyncStep { write, notes: vec![note] })
    }

    fn quorum(&self, active: &[&Candidate<'_>]) -> SyncStep {
        let state = Quorum {
            quorum: self.key.quorum as usize,
            voters: self.key_standbys(),
            count: (self.parameter.count as usize).min(self.parameter.names.len()),
            sync: self.parameter.names.clone(),
            active: active.iter().map(|candidate| candidate.name.clone()).collect(),
            wanted: self.wanted,
            ready: active.iter().filter(|candidate| candidate.ready).map(|candidate| candidate.name.clone()).collect(),
        };
        let mut step = match state.next() {
            Some(quorum::Change::Key { quorum, voters }) => self.quorum_key(quorum, voters),
            Some(quorum::Change::Parameter { count, sync }) => {
                self.parameter(SyncNames::new(SyncMethod::Quorum, count, sync))
            }
            None => self.normalize_for_quorum(&state),
        };
        if !state.is_safe() {
            let (voters, names) = (listed(&state.voters), self.parameter);
            step.notes.push(Note::warning(format!(
                "Quorum and sync not guaranteed to overlap: of {voters} {} elect, and commits wait for {names}",
                state.quorum
            )));
        }
        step
    }

    /// Whoever must not lead votes only where the others are too few.
    fn active_in_quorum(&self) -> Vec<&Candidate<'_>> {
        let mut active: Vec<&Candidate<'_>> = Vec::new();
        for candidate in &self.candidates {
            if !candidate.nofailover || active.len() < self.wanted {
                active.push(candidate);
            }
        }
        active
    }

    /// 17.3: all is well but for the form (the mode was `on` before).
    fn normalize_for_quorum(&self, state: &Quorum) -> SyncStep {
        // An unanswered write leaves the leader without knowing who could elect another, until the key is written again.
        let is_unsure = self.binds_voters && self.view.state.sync_key_indeterminate;
        let sync = SyncState { binds_voters: self.binds_voters, leader_timeline: self.course, ..self.key.clone() };
        if sync != *self.key || is_unsure {
            let notes = self.note_of_binding().into_iter().collect();
            return SyncStep { write: Some(Write::Key { sync, expected_version: self.version.cloned() }), notes };
        }
        // Nobody was there, and commits waited for whoever might come: that was strict, and is not any more.
        self.parameter(SyncNames::new(SyncMethod::Quorum, state.count, state.sync.clone()))
    }

    /// 1. c leads and is lost. a is elected by the key in which c leads, makes commits wait for b or c, and is promoted. b
    ///    confirms some; before a has written the key, it is lost, too.
    /// 2. c is back alone. It is the leader by the key, which has everything and needs no vote.
    ///
    /// Therefore the key is ours before we are promoted. (In the original it becomes ours afterwards.)
    fn preset_for_quorum(&self) -> SyncStep {
        let (electing, others) = self.predecessors();
        // We are found without being asked.
        let ourselves = usize::from(electing.len() > others.len());
        let count = electing.len().saturating_sub(self.key.quorum as usize + ourselves);
        let least = usize::from(self.view.settings.synchronous_mode_strict);
        let parameter = SyncNames::new(SyncMethod::Quorum, count.max(least), others.clone());
        if parameter != *self.parameter || !self.view.state.sync_proof.is_in_force() {
            return self.parameter(parameter);
        }
        if self.key.leader.as_ref() == Some(&self.view.me.name) && self.key.leader_timeline == self.course {
            return SyncStep::default();
        }
        self.quorum_key(self.key.quorum as usize, others)
    }

    fn quorum_key(&self, quorum: usize, voters: Names) -> SyncStep {
        let (leader, count, listed) = (&self.view.me.name, voters.len(), listed(&voters));
        let note = Note::info(format!("Setting leader to {leader}, quorum to {quorum} of {count} ({listed})"));
        self.key(quorum, voters, note)
    }

    /// Commits wait for all of them until we know who is there; the original leaves the key to us alone.
    ///
    /// 1. a is lost, b wins. It writes that nobody else may lead; then pre_promote refuses, or b dies.
    /// 2. c was synchronous, and has everything. It may not lead.
    fn preset_for_priority(&self) -> SyncStep {
        let kept = self.predecessors().1;
        if *self.key != self.ours(0, kept.clone()) {
            let note = Note::info(format!("Synchronous standby status assigned to [{}]", listed(&kept)));
            return self.key(0, kept, note);
        }
        let least = usize::from(self.view.settings.synchronous_mode_strict);
        self.parameter(SyncNames::new(SyncMethod::Priority, kept.len().max(least), kept))
    }

    /// Those who could have elected us, and the same without us.
    fn predecessors(&self) -> (Names, Names) {
        let electing: Names = self.key.standbys.iter().chain(&self.key.leader).cloned().collect();
        let mut others = electing.clone();
        others.remove(&self.view.me.name);
        (electing, others)
    }

    fn ours(&self, quorum: usize, standbys: Names) -> SyncState {
        SyncState {
            leader: Some(self.view.me.name.clone()),
            quorum: u32::try_from(quorum).unwrap_or(u32::MAX),
            standbys: standbys.into_iter().collect(),
            binds_voters: self.binds_voters,
            leader_timeline: self.course,
        }
    }

    fn key(&self, quorum: usize, standbys: Names, note: Note) -> SyncStep {
        let sync = self.ours(quorum, standbys);
        let notes = [Some(note), self.note_of_binding()].into_iter().flatten().collect();
        SyncStep { write: Some(Write::Key { sync, expected_version: self.version.cloned() }), notes }
    }

    fn note_of_binding(&self) -> Option<Note> {
        let text = match (self.key.binds_voters, self.binds_voters) {
            (false, true) => "A quorum may let this leader go on without the store",
            (true, false) => "All members have to agree if this leader is to go on without the store",
            (true, true) | (false, false) => return None,
        };
        Some(Note::info(text))
    }

    fn parameter(&self, names: SyncNames) -> SyncStep {
        if names == *self.parameter {
            return SyncStep::default();
        }
        let note = match names.holds_commits() {
            true => Note::info(format!("Assigning synchronous_standby_names to {names}")),
            false => Note::info("Assigning synchronous_standby_names to None"),
        };
        SyncStep { write: Some(Write::Parameter(names)), notes: vec![note] }
    }
}

fn listed(names: &Names) -> String {
    names.iter().map(MemberName::as_str).collect::<Vec<&str>>().join(", ")
}
