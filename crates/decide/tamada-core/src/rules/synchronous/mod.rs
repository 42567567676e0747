//! Synchronous replication: keeps `synchronous_standby_names` (the parameter) and `/sync` (the key) consistent. The
//! parameter decides which standbys confirm commits, and the key which members can be elected.
//!
//! The two are written separately, and the leader may fail in between. After every write, each electable member, or a
//! member whose vote it needs, confirms every commit. A "vote" is a member's status response in the leader race that
//! shows it is not ahead of the candidate. An HA cycle makes at most one of the two writes, and derives it from the
//! current values of both.

pub mod awaited_standby;
mod candidates;
pub mod election;
#[cfg(test)]
mod every_order;
#[cfg(test)]
mod every_promotion;
pub mod first_standby;
mod priority;
pub mod quorum;
pub mod sites;
pub mod without_query;

use std::time::Duration;

use tamada_model::{
    Cluster, FailsafeMode, FastFailover, KeyVersion, LeaderTimeline, Live, MemberName, PendingNames, Settings,
    SyncMethod, SyncNames, SyncState, SynchronousMode, Versioned,
};

use crate::rules::{failsafe, fast_failover, upgrade};
use crate::types::decision::{Decision, Housekeeping, Note, Reason};
use crate::types::state::{Bypass, StateUpdate};
use crate::types::view::View;

use candidates::Candidate;
use quorum::{Names, Quorum};

#[derive(Clone, PartialEq, Debug, Default)]
pub struct SyncStep {
    pub write: Option<Write>,
    pub notes: Vec<Note>,
}

#[derive(Clone, PartialEq, Debug)]
pub enum Write {
    Key {
        sync: SyncState,
        expected_version: Option<KeyVersion>,
    },
    Parameter(SyncNames),
    /// Synchronous mode is off.
    DeleteKey(KeyVersion),
}

impl Decision {
    /// Adds the write as a housekeeping task.
    pub fn write_sync(self, write: Write) -> Self {
        let asked = match &write {
            Write::Parameter(names) => Some(StateUpdate::SyncNamesRequested(names.clone())),
            Write::Key { .. } | Write::DeleteKey(_) => None,
        };
        let decision = self.with_task(write.into());
        asked.into_iter().fold(decision, Decision::update)
    }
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

/// The effective mode: always off in a standby cluster.
pub fn mode(settings: &Settings) -> SynchronousMode {
    match settings.standby_cluster {
        Some(_) => SynchronousMode::Off,
        None => settings.synchronous_mode,
    }
}

pub fn is_on(settings: &Settings) -> bool {
    mode(settings) != SynchronousMode::Off
}

/// The `/sync` key, if synchronous mode is on and a leader has written it.
pub fn active<'c>(settings: &Settings, cluster: &'c Cluster) -> Option<&'c SyncState> {
    let sync = cluster.sync.as_ref().map(|sync| &sync.value).filter(|sync| sync.leader.is_some());
    sync.filter(|_| is_on(settings))
}

struct SyncView<'a> {
    view: &'a View<'a>,
    cluster: &'a Cluster,
    key: &'a SyncState,
    version: Option<&'a KeyVersion>,
    parameter: &'a SyncNames,
    candidates: Vec<Candidate<'a>>,
    /// How many standbys a commit shall wait for.
    wanted: usize,
    /// Whether the key should enable quorum failsafe: a member that has acknowledged a failsafe leader does not vote.
    binds_voters: bool,
    /// The timeline to record in the key.
    course: Option<LeaderTimeline>,
    fast_failover: FastFailover,
}

/// Quorum failsafe is enabled only if every member supports it.
fn should_bind(view: &View<'_>, cluster: &Cluster) -> bool {
    let by_quorum = mode(view.settings) == SynchronousMode::Quorum;
    by_quorum && view.settings.failsafe_mode == FailsafeMode::Quorum && failsafe::all_support_quorum_failsafe(cluster)
}

/// The next step for a running primary that holds the lock.
pub fn next_step(view: &View<'_>, cluster: &Cluster) -> SyncStep {
    let Some(live) = view.live().filter(|live| live.is_primary()) else {
        return without_query::next_step(view, cluster).unwrap_or_default();
    };
    fast_failover::leader::with_fields(view, cluster, live, next_change(view, cluster, live))
}

fn next_change(view: &View<'_>, cluster: &Cluster, live: &Live) -> SyncStep {
    let way = match mode(view.settings) {
        SynchronousMode::Off => return disable(cluster),
        SynchronousMode::On => SyncMethod::Priority,
        SynchronousMode::Quorum => SyncMethod::Quorum,
    };
    let nothing = SyncState::default();
    let (candidates, wanted) = sites::select(view, cluster, candidates::of(view, cluster));
    let state = SyncView {
        view,
        cluster,
        key: cluster.sync.as_ref().map_or(&nothing, |sync| &sync.value),
        version: cluster.sync.as_ref().map(|sync| &sync.version),
        parameter: &live.synchronous.names,
        candidates,
        wanted,
        binds_voters: should_bind(view, cluster),
        course: view
            .timeline()
            .filter(|_| way == SyncMethod::Quorum)
            .map(|timeline| LeaderTimeline { timeline, promoted_from: None }),
        fast_failover: cluster.sync.as_ref().map(|sync| sync.value.fast_failover.clone()).unwrap_or_default(),
    };
    if cluster.is_sync_outdated() {
        return state.replace_outdated_key();
    }
    let may_change = live.synchronous.may_change();
    if (may_change || state.parameter_not_applied()) && !state.key_is_safe() {
        return state.exclude_all_standbys().unwrap_or_default();
    }
    if may_change {
        return state.await_pending_parameter().rate_limited(view);
    }
    // Nothing is derived from the parameter until it is in force.
    if !view.state.sync.proof.is_in_force() {
        return SyncStep::default();
    }
    if state.key_is_safe() && !upgrade::awaited_standbys(view, cluster).is_empty() {
        return SyncStep::default();
    }
    state.after_key_is_certain(state.reconcile(way)).rate_limited(view)
}

/// What must precede the promotion of a standby that holds the lock: a write, or a wait (a step without a write).
/// `None` if the promotion can start.
///
/// The new primary's commits must be synchronous from the first one. Under quorum commit the parameter is set first, to
/// enough standbys to overlap any election by the old key, and then the key. In priority mode the key is written first.
///
/// Unlike Patroni, Tamada then waits for the checkpointer, because sessions ignore a new parameter until it has
/// processed it. A busy checkpointer can take minutes, so after `PREPARE_TIMEOUT` the key is emptied instead, as it is
/// when the parameter cannot be set. Strict mode keeps waiting for the checkpointer, and waits one loop for a parameter
/// that was not applied.
///
/// A value that is in the file but not reloaded is overwritten first. It would otherwise replace the shown one at the
/// next reload or restart, while the key still lists standbys.
pub fn before_promotion(view: &View<'_>, cluster: &Cluster) -> Option<SyncStep> {
    let nothing = SyncState::default();
    let key = cluster.sync.as_ref().map_or(&nothing, |sync| &sync.value);
    let shown = &view.live()?.synchronous;
    let state = promotion_view(view, cluster, key, &shown.names);
    let so_far = view.state.leader.preparing_since.map_or(Duration::ZERO, |since| view.now.mono.since(since));
    let is_pending = shown.may_change() || !view.state.sync.proof.is_in_force();
    let is_strict = view.settings.synchronous_mode_strict;
    let is_unread = shown.pending == PendingNames::NotReloaded;
    let has_failed = state.parameter_not_applied() || is_unread && so_far >= PREPARE_TIMEOUT;
    let step = match mode(view.settings) {
        SynchronousMode::Off => return None,
        _ if cluster.is_sync_outdated() => return Some(state.replace_outdated_key()),
        // Retry after one loop, since the disk may have been slow.
        _ if is_strict && has_failed && so_far < view.settings.loop_wait => {
            return Some(SyncStep::default());
        }
        _ if has_failed || is_pending && so_far >= PREPARE_TIMEOUT && !is_strict => {
            return state.exclude_all_standbys().or_else(|| state.is_key_indeterminate().then(|| state.rewrite_key()));
        }
        _ if shown.may_change() => {
            let write = is_unread.then(|| Write::Parameter(shown.names.clone()));
            return Some(SyncStep { write, notes: Vec::new() }.rate_limited(view));
        }
        _ if let Some(step) = state.without_excluded_sites(key.standbys.len().saturating_sub(key.quorum as usize)) => {
            step
        }
        SynchronousMode::On if !key.needs_votes() => state.preset_for_priority(),
        SynchronousMode::Quorum | SynchronousMode::On => state.preset_for_quorum(),
    };
    match step.write {
        // After a time as a standby the parameter has to come into force again, like a new value.
        None if state.is_key_indeterminate() => Some(state.rewrite_key()),
        None if view.state.sync.proof.is_in_force() => None,
        // The key still names another leader and is written next, so it needs no extra rewrite.
        Some(Write::Parameter(_)) if key.leader.as_ref() != Some(&view.me.name) => Some(step),
        Some(_) | None => Some(state.after_key_is_certain(step)),
    }
}

fn promotion_view<'a>(
    view: &'a View<'a>,
    cluster: &'a Cluster,
    key: &'a SyncState,
    parameter: &'a SyncNames,
) -> SyncView<'a> {
    let revoked = key.fast_failover.revoked.iter().filter(|name| **name != view.me.name).cloned().collect();
    SyncView {
        view,
        cluster,
        key,
        version: cluster.sync.as_ref().map(|sync| &sync.version),
        parameter,
        candidates: Vec::new(),
        wanted: 0,
        binds_voters: should_bind(view, cluster),
        course: timeline_before_promotion(view, key),
        fast_failover: FastFailover { revoked, ..FastFailover::default() },
    }
}

/// The key that [`before_promotion`] would write. A takeover writes it together with the lock.
pub fn key_after_takeover(view: &View<'_>, cluster: &Cluster) -> Option<SyncState> {
    let state = promotion_view(view, cluster, &cluster.sync.as_ref()?.value, &view.live()?.synchronous.names);
    Some(state.ours(state.key.quorum as usize, state.predecessors().1))
}

/// The timeline and position to record before the promotion. An earlier position in the key for the same timeline is
/// kept, because another member may have been promoted from there.
fn timeline_before_promotion(view: &View<'_>, key: &SyncState) -> Option<LeaderTimeline> {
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

/// Like [`before_promotion`], for a newly bootstrapped primary that has no lock yet. In strict mode even its first
/// commit waits for a standby.
pub fn before_first_commits(view: &View<'_>) -> Option<SyncStep> {
    let way = match mode(view.settings) {
        SynchronousMode::Off => return None,
        SynchronousMode::On => SyncMethod::Priority,
        SynchronousMode::Quorum => SyncMethod::Quorum,
    };
    let shown = view.live().map(|live| &live.synchronous);
    let any_standby = SyncNames::new(way, 1, Names::new());
    let waits_for_any = shown.is_some_and(|shown| shown.names == any_standby);
    let is_settled = waits_for_any && view.state.sync.proof.is_in_force();
    // Give up after one loop: another setting may override the parameter.
    let is_long =
        view.state.leader.preparing_since.is_some_and(|since| view.now.mono.since(since) >= view.settings.loop_wait);
    if !view.settings.synchronous_mode_strict || !view.is_running() || is_settled || is_long {
        return None;
    }
    let write = (shown.is_some() && !waits_for_any).then_some(Write::Parameter(any_standby));
    Some(SyncStep { write, notes: Vec::new() }.rate_limited(view))
}

/// Like [`before_promotion`], for the leader of `/sync` while it is stopped. A delayed write of a candidate must fail, and
/// so must a fast failover that has begun.
pub fn before_start(view: &View<'_>, cluster: &Cluster) -> Option<SyncStep> {
    let key = active(view.settings, cluster)?;
    let fast_failover = FastFailover { revoked: key.fast_failover.revoked.clone(), ..FastFailover::default() };
    let sync = SyncState { fast_failover, ..key.clone() };
    let is_due = view.state.sync.key_indeterminate || sync != *key;
    let write = Write::Key { sync, expected_version: Some(cluster.sync_version()) };
    is_due.then(|| SyncStep { write: Some(write), notes: Vec::new() })
}

/// The parameter with which the leader of `/sync` can start as a primary: it overlaps every election by the key.
pub fn names_for_start(view: &View<'_>, cluster: &Cluster) -> Option<SyncNames> {
    let key = active(view.settings, cluster)?;
    let by_quorum = mode(view.settings) == SynchronousMode::Quorum || key.needs_votes();
    let method = if by_quorum { SyncMethod::Quorum } else { SyncMethod::Priority };
    let least = usize::from(view.settings.synchronous_mode_strict);
    let count = key.standbys.len().saturating_sub(key.quorum as usize).max(least);
    Some(sites::parameter(view, cluster, method, count, key.standbys.iter().cloned().collect()))
}

/// How long a promotion waits for the parameter to come into force. That usually takes milliseconds.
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

    /// Sets the same parameter value at most once per loop, since `ALTER SYSTEM` may override it for good.
    fn rate_limited(self, view: &View<'_>) -> Self {
        let asked = view.state.sync.names_requested.as_ref();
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
    /// The value requested within the last `loop_wait` is not in effect: the file could not be written, or another
    /// setting overrides it.
    fn parameter_not_applied(&self) -> bool {
        let asked = self.view.state.sync.names_requested.as_ref();
        asked.is_some_and(|(names, at)| {
            names != self.parameter && self.view.now.mono.since(*at) < self.view.settings.loop_wait
        })
    }

    /// Nothing is derived from the parameter while a change to it is pending. A delayed write that empties it could
    /// otherwise land after a standby was added to the key, and that standby could be elected without the later
    /// commits. A value that has been in the file for one loop without being reloaded is overwritten.
    fn await_pending_parameter(&self) -> SyncStep {
        let since = self.view.state.sync.names_not_reloaded_since;
        let is_long = since.is_some_and(|since| self.view.now.mono.since(since) >= self.view.settings.loop_wait);
        SyncStep { write: is_long.then(|| Write::Parameter(self.parameter.clone())), notes: Vec::new() }
    }

    /// Every set of members that can elect by the key includes one that confirms each commit.
    fn key_is_safe(&self) -> bool {
        let parameter = self.parameter;
        quorum::sets_overlap(self.key.quorum as usize, &self.key_standbys(), parameter.count as usize, &parameter.names)
    }

    fn key_standbys(&self) -> Names {
        self.key.standbys.iter().cloned().collect()
    }

    /// Empties the key's standby list, so that no other member is electable while commits may be asynchronous. `None`
    /// if it is empty already.
    fn exclude_all_standbys(&self) -> Option<SyncStep> {
        let note = Note::warning("synchronous_standby_names has not taken effect: removing all standbys from /sync");
        (*self.key != self.ours(0, Names::new())).then(|| self.key(0, Names::new(), note))
    }

    /// The standbys in a key from a backup may lack later commits. They return once they have caught up.
    fn replace_outdated_key(&self) -> SyncStep {
        self.key(0, Names::new(), Note::warning("The DCS has lost data: writing /sync again, without standbys"))
    }

    /// After a write of the key with an unknown result, rewrites the key before changing the parameter. That changes
    /// the key's version, so the delayed write fails. It could otherwise list a standby after commits have stopped
    /// waiting for it.
    fn after_key_is_certain(&self, step: SyncStep) -> SyncStep {
        match &step.write {
            Some(Write::Parameter(_)) if self.is_key_indeterminate() => self.rewrite_key(),
            Some(_) | None => step,
        }
    }

    fn is_key_indeterminate(&self) -> bool {
        self.view.state.sync.key_indeterminate && self.version.is_some()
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
        // After a manual promotion or failover, no other member is known to have this primary's commits.
        if leader != me {
            let note = Note::warning(format!(
                "Inconsistent state of /sync key detected, leader = {leader} doesn't match {me}, updating synchronous \
                 replication key"
            ));
            return self.key(0, Names::new(), note);
        }
        if let Some(step) = self.without_bypassed_standbys().or_else(|| self.strict(way)) {
            return step;
        }
        if let Some(step) = self.await_first_standby() {
            return step;
        }
        if way == SyncMethod::Quorum {
            return self.quorum(&self.active_in_quorum());
        }
        // After a change from `quorum` to `on`, a listed standby may lack commits. The quorum rules stay in effect
        // until the key needs no votes.
        if self.key.needs_votes() {
            return self.quorum(&self.picked());
        }
        self.priority()
    }

    /// Removes all standbys from the key if commits may not have waited for them. They return once they have caught up.
    ///
    /// Another client with a listed name concerns them all: PostgreSQL counts connections, so two named b satisfy even
    /// `2 (b,c)` without c.
    fn without_bypassed_standbys(&self) -> Option<SyncStep> {
        let (live, in_key) = (self.view.live()?, self.key_standbys());
        let why = match in_key.union(&self.parameter.names).find(|name| live.has_name_conflict(name)) {
            Some(name) => format!("another client streams under the name {name}"),
            None => match self.view.state.sync.bypassed? {
                Bypass::NameConflict => "another client has streamed under a listed name".to_owned(),
                Bypass::ModeOff => "synchronous mode was off".to_owned(),
            },
        };
        let text = format!("Removing [{}] from /sync: {why}", listed(&in_key));
        (!in_key.is_empty()).then(|| self.key(0, Names::new(), Note::warning(text)))
    }

    /// In strict mode without an eligible standby, commits block instead of becoming asynchronous.
    fn strict(&self, way: SyncMethod) -> Option<SyncStep> {
        if !self.view.settings.synchronous_mode_strict || !self.candidates.is_empty() {
            return None;
        }
        let names = self.key_standbys();
        let count = match way {
            SyncMethod::Quorum => names.len().saturating_sub(self.key.quorum as usize),
            SyncMethod::Priority | SyncMethod::Off => names.len(),
        };
        if let Some(step) = self.without_excluded_sites(count) {
            return Some(step);
        }
        let wanted = sites::parameter(self.view, self.cluster, way, count.max(1), names);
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
                "Quorum and sync not guaranteed to overlap: /sync has standbys [{voters}] with quorum {}, and synchronous_standby_names is {names}",
                state.quorum
            )));
        }
        step
    }

    /// A `nofailover` member is a voter only if there are too few others.
    fn active_in_quorum(&self) -> Vec<&Candidate<'_>> {
        let mut active: Vec<&Candidate<'_>> = Vec::new();
        for candidate in &self.candidates {
            if !candidate.nofailover || active.len() < self.wanted {
                active.push(candidate);
            }
        }
        active
    }

    /// The standbys are right; updates the key's other fields, or the parameter's syntax after a change from `on`.
    fn normalize_for_quorum(&self, state: &Quorum) -> SyncStep {
        // After a write with an unknown result, the leader does not know the voters until it has rewritten the key.
        let is_unsure = self.binds_voters && self.view.state.sync.key_indeterminate;
        let sync = SyncState { binds_voters: self.binds_voters, leader_timeline: self.course, ..self.key.clone() };
        if sync != *self.key || is_unsure {
            let notes = self.note_of_binding().into_iter().collect();
            return SyncStep { write: Some(Write::Key { sync, expected_version: self.version.cloned() }), notes };
        }
        // This also removes the placeholder that strict mode set while there were no standbys.
        self.parameter(SyncNames::new(SyncMethod::Quorum, state.count, state.sync.clone()))
    }

    /// Sets the parameter, then names this member as leader in the key. Patroni writes the key only after the
    /// promotion. If the new leader fails in between, the former leader can win without votes and without the new
    /// commits.
    fn preset_for_quorum(&self) -> SyncStep {
        let (electing, others) = self.predecessors();
        // This member has all its own commits, so its place in the old key needs no standby.
        let ourselves = usize::from(electing.len() > others.len());
        let count = electing.len().saturating_sub(self.key.quorum as usize + ourselves);
        let least = usize::from(self.view.settings.synchronous_mode_strict);
        let parameter = sites::parameter(self.view, self.cluster, SyncMethod::Quorum, count.max(least), others.clone());
        if parameter != *self.parameter || !self.view.state.sync.proof.is_in_force() {
            return self.parameter(parameter);
        }
        let is_current = self.key.leader_timeline == self.course && self.key.fast_failover == self.fast_failover;
        if self.key.leader.as_ref() == Some(&self.view.me.name) && is_current {
            return SyncStep::default();
        }
        self.quorum_key(self.key.quorum as usize, others)
    }

    fn quorum_key(&self, quorum: usize, voters: Names) -> SyncStep {
        let (leader, count, listed) = (&self.view.me.name, voters.len(), listed(&voters));
        let note = Note::info(format!("Setting leader to {leader}, quorum to {quorum} of {count} ({listed})"));
        self.key(quorum, voters, note)
    }

    /// Keeps the other members of the old key synchronous until it is known which are connected. Patroni empties the
    /// key, so no member is electable if the winner's pre_promote script fails or the winner crashes.
    fn preset_for_priority(&self) -> SyncStep {
        let kept = self.predecessors().1;
        if *self.key != self.ours(0, kept.clone()) {
            let note = Note::info(format!("Synchronous standby status assigned to [{}]", listed(&kept)));
            return self.key(0, kept, note);
        }
        let least = usize::from(self.view.settings.synchronous_mode_strict);
        self.parameter(SyncNames::new(SyncMethod::Priority, kept.len().max(least), kept))
    }

    /// All members of the old key including its leader, and the same set without this member.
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
            fast_failover: self.fast_failover.clone(),
        }
    }

    fn key(&self, quorum: usize, standbys: Names, note: Note) -> SyncStep {
        let sync = self.ours(quorum, standbys);
        let notes = [Some(note), self.note_of_binding()].into_iter().flatten().collect();
        SyncStep { write: Some(Write::Key { sync, expected_version: self.version.cloned() }), notes }
    }

    fn note_of_binding(&self) -> Option<Note> {
        let text = match (self.key.binds_voters, self.binds_voters) {
            (false, true) => "Failsafe mode now needs acknowledgements from a quorum of members",
            (true, false) => "Failsafe mode now needs acknowledgements from all members",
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
