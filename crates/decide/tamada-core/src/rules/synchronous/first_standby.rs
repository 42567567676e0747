//! A primary's wait for a synchronous standby, and what that standby does to end it. No event announces that one has
//! connected.

use std::time::Duration;

use tamada_model::{Cluster, Live, Member, MemberName, Mono, Role, State};

use crate::rules::divergence::rewind::is_on_other_timeline;
use crate::rules::fast_failover::forbids_streaming;
use crate::rules::{stall, switchover};
use crate::types::decision::Note;
use crate::types::state::{AgentState, Handover};
use crate::types::view::View;

use super::{SyncStep, SyncView, candidates, sites};

/// How long a new leader's commits wait for a running standby to connect, outside strict mode.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long they wait for one that makes progress, or for the former primary after a switchover.
pub const LIMIT: Duration = Duration::from_secs(10);
/// The end of [`LIMIT`] is left for the next HA cycle, and for the writes that release the commits.
const RELEASE_TIME: Duration = Duration::from_secs(1);
/// A standby publishes its positions every `loop_wait`. It makes no progress if they do not change for this much longer.
const PROGRESS_MARGIN: Duration = Duration::from_secs(2);
/// How long the checkpoint after a promotion waits for a synchronous standby. A rewind waits for that checkpoint.
const CHECKPOINT_DELAY: Duration = Duration::from_secs(5);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Until [`LIMIT`].
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(500);
const SMALLEST_WAL_PAGE: u64 = 1024;

impl SyncView<'_> {
    /// A standby follows a promotion only when it has replayed the WAL that it has. If the new leader did not wait, the
    /// first commits would be asynchronous, and no member could take over. A former primary is waited for after a
    /// switchover, and otherwise only if it has connected already.
    ///
    /// The standby need not be listed: commits wait for those that are, until it has replaced them.
    ///
    /// A leader in a crash loop waits after each recovery, or it would have no successor at the next crash.
    pub(super) fn await_first_standby(&self) -> Option<SyncStep> {
        let state = self.view.state;
        let since = if self.keeps_crashing() {
            state.postgres.lacks_standbys_since
        } else {
            state.leader.tenure.primary_since()
        }?;
        let waits = self.candidates.is_empty()
            && self.view.now.mono.since(since) + RELEASE_TIME < LIMIT
            && self.parameter.holds_commits()
            && self.key_is_safe()
            && self.cluster.members.iter().any(|(name, member)| {
                self.will_stream(name, member, since)
                    || self.is_returning(name, member)
                    || self.is_ahead_of_its_key(name, member, since)
            });
        waits.then(|| SyncStep { write: None, notes: vec![Note::info("Waiting for a synchronous standby to connect")] })
    }

    fn keeps_crashing(&self) -> bool {
        self.view.postgres().overdue.iter().any(stall::is_crash_loop)
    }

    /// The member has handed the lock over to this one, and its agent is restarting it as a standby.
    fn is_returning(&self, name: &MemberName, member: &Member) -> bool {
        let restart = [State::Stopping, State::Stopped, State::Starting, State::Running];
        self.view.state.leader.handover.as_ref().is_some_and(|handover| handover.from == *name)
            && member.agent.is_some_and(|agent| agent != agent.exited())
            && restart.iter().any(|state| member.state.as_deref() == Some(state.text()))
            && member.stuck.is_none()
            && self.may_confirm(name, member)
    }

    fn may_confirm(&self, name: &MemberName, member: &Member) -> bool {
        *name != self.view.me.name
            && !member.tags.nosync()
            && !member.tags.nostream()
            && sites::allows(self.view, self.cluster, name)
    }

    /// A listed standby has connected, and its member key does not show a running replica yet. Removing it from `/sync`
    /// would release no commit sooner, and leave the leader without a successor.
    fn is_ahead_of_its_key(&self, name: &MemberName, member: &Member, promoted_at: Mono) -> bool {
        let view = self.view;
        let waited = view.now.mono.since(promoted_at);
        let senders = view.live().into_iter().flat_map(|live| &live.replication);
        let is_connected = senders.filter(|sender| name.is_application(&sender.application_name)).any(|sender| {
            waited < if sender.state == "streaming" { view.settings.loop_wait + PROGRESS_MARGIN } else { TIMEOUT }
        });
        is_connected
            && !(member.is_running() && member.role == Some(Role::Replica))
            && self.key.standbys.contains(name)
            && !member.tags.nosync()
            && !view.state.sync.progress.of(name).is_stalled()
            && sites::allows(view, self.cluster, name)
    }

    fn will_stream(&self, name: &MemberName, member: &Member, promoted_at: Mono) -> bool {
        let view = self.view;
        let is_usable = member.role == Some(Role::Replica) && member.is_running() && self.may_confirm(name, member);
        let mut senders = view.live().into_iter().flat_map(|live| &live.replication);
        let has_work = member.replay_lsn < member.receive_lsn
            || senders.any(|sender| sender.state == "catchup" && name.is_application(&sender.application_name));
        let progress_at = view.state.leader.replay_progress.moved_at(name).or(has_work.then_some(promoted_at));
        let is_within = |at, time| view.now.mono.since(at) < time;
        let makes_progress = progress_at.is_some_and(|at| is_within(at, view.settings.loop_wait + PROGRESS_MARGIN));
        is_usable && (is_within(promoted_at, TIMEOUT) || makes_progress || self.keeps_crashing())
    }
}

/// Whether the former leader has released the free lock on request, and this member has its WAL. It then restarts as
/// a standby at once, and needs no rewind. An agent that stops releases the lock in the same way, but without a request.
pub fn handover(view: &View<'_>) -> Option<Handover> {
    let (cluster, mine) = (view.cluster()?, view.wal_position()?);
    let is_requested = cluster.failover.as_ref().is_some_and(|request| switchover::is_imminent(view, &request.value));
    let (timeline, published) = (cluster.shutdown_timeline()?, cluster.status.optime);
    let from = super::active(view.settings, cluster)?.leader.clone().filter(|_| is_requested && mine >= published)?;
    let saw_it_lead = view.state.race.cluster_with_leader.as_ref().is_some_and(|it| it.leader_name() == Some(&from));
    let is_its_shutdown = saw_it_lead && !view.state.race.saw_status_under_lock(cluster);
    // The published position is the start of the checkpoint or of a WAL switch before it. A walsender stops short of
    // the end of the WAL only at the end of a page.
    let has_checkpoint = mine > published && !mine.bytes().is_multiple_of(SMALLEST_WAL_PAGE);
    Some(Handover { from, is_complete: is_its_shutdown && has_checkpoint && view.timeline() == Some(timeline) })
}

/// Whether queries keep this member from streaming while the primary has no synchronous standby.
pub fn must_unblock_replay(view: &View<'_>, cluster: &Cluster) -> bool {
    view.live().and_then(Live::standby).is_some_and(|standby| standby.replay_conflict.is_some())
        && is_awaited(view, cluster)
}

/// Whether a new leader's commits may be waiting for this member. Its first attempt to connect can precede the creation
/// of its slot, and PostgreSQL makes the next one only after `wal_retrieve_retry_interval`.
pub fn is_awaited_by_new_leader(view: &View<'_>, cluster: &Cluster) -> bool {
    cluster.leader_member().is_some_and(|leader| leader.checkpoint_after_promote == Some(false))
        && is_awaited(view, cluster)
}

/// The time between HA cycles on a standby that the primary waits for. Replay can meet a query at any record that is
/// left, and no event announces that. After `loop_wait` the primary may have given up.
pub fn replay_poll_interval(view: &View<'_>, cluster: &Cluster) -> Option<Duration> {
    let standby = view.live()?.standby()?;
    let replays = !standby.waits_for_delay && (standby.received.is_none() || standby.replayed < standby.received);
    (replays && is_awaited(view, cluster)).then_some(MAX_POLL_INTERVAL)
}

/// Whether the primary has no synchronous standby, and this member could be one if it streamed. PostgreSQL ends the WAL
/// receiver of the former upstream, and starts the next one, only when replay continues. Until then, the member seems
/// to stream on the former timeline.
fn is_awaited(view: &View<'_>, cluster: &Cluster) -> bool {
    let Some((leader, live)) = cluster.leader_member().zip(view.live()) else { return false };
    let others = cluster.sync.iter().flat_map(|key| &key.value.standbys).filter(|name| **name != view.me.name);
    let leaders_site = cluster.leader_name().and_then(|leader| cluster.site_of(leader));
    let follows_leader = |other: &Member| other.is_streaming() && other.timeline == leader.timeline;
    super::is_on(view.settings)
        && !view.settings.pause
        && leader.is_running()
        && !forbids_streaming(view, cluster)
        && !view.state.divergence.rewind.needs_reinitialize()
        && !view.me.tags.nosync()
        && !view.me.tags.nostream()
        && view.settings.synchronous_cross_site.allows(leaders_site, view.me.site.as_ref())
        && (!live.is_streaming() || is_on_other_timeline(view, cluster))
        && !others.filter_map(|name| cluster.member(name)).any(follows_leader)
}

/// Whether the checkpoint after a promotion waits for the first synchronous standby, or for the release of commits.
///
/// The checkpointer loads no configuration during an immediate checkpoint, so a parameter that was empty would not come
/// into force until its end, and commits that wait for a standby in vain would not be released. In strict mode the
/// parameter is never empty, and the standbys of a point-in-time recovery start only after that checkpoint.
pub fn postpones_checkpoint(view: &View<'_>, cluster: &Cluster) -> bool {
    let candidates = candidates::of(view, cluster);
    let commits_wait = candidates.is_empty() && view.live().is_some_and(|live| live.synchronous.names.holds_commits());
    let delay = if commits_wait { LIMIT + CHECKPOINT_DELAY } else { CHECKPOINT_DELAY };
    super::is_on(view.settings)
        && !view.settings.synchronous_mode_strict
        && cluster.active_pitr().is_none()
        && view.state.leader.tenure.primary_since().is_some_and(|since| view.now.mono.since(since) < delay)
        && (commits_wait || cluster.members.iter().any(|(name, member)| *name != view.me.name && !member.tags.nosync()))
        && !candidates.iter().any(|candidate| candidate.ready)
}

/// The time between HA cycles while commits lack a standby, or a new leader has none. It grows with the wait.
pub fn poll_interval(state: &AgentState, live: &Live, now: Mono) -> Option<Duration> {
    let alone_since = state.leader.tenure.primary_since().filter(|_| !live.synchronous.names.holds_commits());
    let since = state.postgres.lacks_standbys_since.or(alone_since)?;
    let interval = MIN_POLL_INTERVAL.max(now.since(since).saturating_sub(TIMEOUT) / 4);
    let is_new = state.leader.tenure.primary_since().is_some_and(|since| now.since(since) < LIMIT);
    Some(if is_new && alone_since.is_none() { interval.min(MAX_POLL_INTERVAL) } else { interval })
}
