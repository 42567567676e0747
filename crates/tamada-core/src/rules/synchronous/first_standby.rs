//! A primary's wait for a synchronous standby. No event announces that one has connected.

use std::time::Duration;

use tamada_model::{Live, Member, Mono, Role};

use crate::types::decision::Note;
use crate::types::state::AgentState;

use super::{SyncStep, SyncView, candidates};

/// How long a new leader's commits wait for a listed standby to connect, outside strict mode.
const TIMEOUT: Duration = Duration::from_secs(1);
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

/// The time between HA cycles while commits lack a standby, or a new leader has none. It grows with the wait.
pub fn poll_interval(state: &AgentState, live: &Live, now: Mono) -> Option<Duration> {
    let alone_since = state.leader.tenure.primary_since().filter(|_| !live.synchronous.names.holds_commits());
    let since = state.postgres.lacks_standbys_since.or(alone_since)?;
    Some(MIN_POLL_INTERVAL.max(now.since(since).saturating_sub(TIMEOUT) / 4))
}
