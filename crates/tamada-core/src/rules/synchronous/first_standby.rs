//! A primary's wait for a synchronous standby. No event announces that one has connected.

use std::time::Duration;

use tamada_model::{Cluster, Live, Member, Mono, Role};

use crate::types::decision::Note;
use crate::types::state::AgentState;
use crate::types::view::View;

use super::{SyncStep, SyncView, candidates};

/// How long a new leader's commits wait for a listed standby to connect, outside strict mode.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long the checkpoint after a promotion waits for a synchronous standby. A rewind waits for that checkpoint.
const CHECKPOINT_DELAY: Duration = Duration::from_secs(5);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl SyncView<'_> {
    /// A standby stops streaming for a moment to follow a promotion. If the new leader dropped it then, the first
    /// commits would be asynchronous, and no member could take over. A former primary takes too long to wait for.
    pub(super) fn await_first_standby(&self) -> Option<SyncStep> {
        let (since, cluster) = (self.view.state.leader.tenure.primary_since()?, self.view.cluster()?);
        let will_connect = |member: &Member| member.role == Some(Role::Replica) && candidates::is_eligible(member);
        let waits = self.candidates.is_empty()
            && self.view.now.mono.since(since) < TIMEOUT
            && self.key_is_safe()
            && self.key.standbys.iter().any(|name| cluster.member(name).is_some_and(will_connect));
        waits.then(|| SyncStep { write: None, notes: vec![Note::info("Waiting for a synchronous standby to connect")] })
    }
}

/// Whether the checkpoint after a promotion waits for a member that may become the first synchronous standby.
///
/// The checkpointer loads no configuration during an immediate checkpoint, so a parameter that was empty would not come
/// into force until its end. In strict mode the parameter is never empty, and the standbys of a point-in-time recovery
/// start only after that checkpoint.
pub fn postpones_checkpoint(view: &View<'_>, cluster: &Cluster) -> bool {
    super::is_on(view.settings)
        && !view.settings.synchronous_mode_strict
        && cluster.active_pitr().is_none()
        && view.state.leader.tenure.primary_since().is_some_and(|since| view.now.mono.since(since) < CHECKPOINT_DELAY)
        && cluster.members.iter().any(|(name, member)| *name != view.me.name && !member.tags.nosync())
        && !candidates::of(view, cluster).iter().any(|candidate| candidate.ready)
}

/// The time between HA cycles while commits lack a standby, or a new leader has none. It grows with the wait.
pub fn poll_interval(state: &AgentState, live: &Live, now: Mono) -> Option<Duration> {
    let alone_since = state.leader.tenure.primary_since().filter(|_| !live.synchronous.names.holds_commits());
    let since = state.postgres.lacks_standbys_since.or(alone_since)?;
    Some(MIN_POLL_INTERVAL.max(now.since(since).saturating_sub(TIMEOUT) / 4))
}
