//! What an agent keeps and reports about a fast failover. Safety depends on none of it surviving a restart.

use std::collections::BTreeMap;
use std::time::Duration;

use tamada_model::{Cluster, KeyVersion, MemberName, Mono, PostgresFacts, WatchedHost};

use crate::types::decision::Ineligible;

/// How long a standby retries at once after the leader has fallen silent. That covers an election in the DCS.
const URGENT_FOR: Duration = Duration::from_secs(3);

#[derive(Clone, PartialEq, Debug, Default)]
pub struct FastFailoverState {
    pub watched: Vec<WatchedHost>,
    /// The watched hosts that are silent, and since when.
    pub silent: BTreeMap<MemberName, Mono>,
    /// The mark in the last read of `/sync`.
    pub attempt: Option<Attempt>,
    /// When a mark was last removed without a change of the leader.
    pub cancelled_at: Option<Mono>,
    /// Since when so many standbys have been silent to this leader that they could elect another.
    pub isolated_since: Option<Mono>,
    /// The DCS client has been told that the current lease no longer counts.
    pub lease_given_up: bool,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Attempt {
    pub version: KeyVersion,
    pub leader: Option<MemberName>,
    pub since: Mono,
    pub detachment: Detachment,
    pub takeover_sent: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Detachment {
    NotStarted,
    Started,
    /// No WAL receiver has run since then.
    Done(Mono),
}

impl FastFailoverState {
    /// A detachment holds for one version of `/sync`. Under any other the standby may have streamed again.
    pub fn observe(&mut self, cluster: &Cluster, now: Mono) {
        let (mark, leader) = (cluster.revocation().map(|key| &key.version), cluster.leader_name());
        let ended = self.attempt.take_if(|attempt| Some(&attempt.version) != mark || attempt.leader.as_ref() != leader);
        if ended.is_some_and(|attempt| attempt.leader.as_ref() == leader) {
            self.cancelled_at = Some(now);
        }
        if let (None, Some(version)) = (&self.attempt, mark) {
            let (version, leader, detachment) = (version.clone(), leader.cloned(), Detachment::NotStarted);
            self.attempt = Some(Attempt { version, leader, since: now, detachment, takeover_sent: false });
        }
    }

    /// The marked version of `/sync`, if `postgres` shows all WAL that this standby confirms while that version lasts.
    pub fn detached_at(&self, postgres: &PostgresFacts) -> Option<&KeyVersion> {
        let attempt = self.attempt.as_ref()?;
        let is_final = matches!(attempt.detachment, Detachment::Done(at) if postgres.queried_at >= at);
        (is_final && postgres.probe.live()?.standby()?.receiver.is_none()).then_some(&attempt.version)
    }

    /// The leader has just fallen silent.
    pub fn is_urgent(&self, now: Mono) -> bool {
        let leader = self.watched.iter().find(|host| host.is_leader);
        leader.and_then(|host| self.silent.get(&host.name)).is_some_and(|since| now.since(*since) < URGENT_FOR)
    }
}

/// What a synchronous standby does about a leader that it, or another standby, has found silent.
#[derive(Clone, PartialEq, Debug)]
pub enum FastFailoverStep {
    Marking,
    Detaching,
    NotElected(Ineligible),
    TakingOver,
    /// The key is marked, but this member does not take part.
    Abstaining,
    Cancelling,
    /// Another member has cancelled the attempt, and the leader is still silent.
    Cancelled,
}

impl FastFailoverStep {
    pub fn message(&self, leader: &MemberName) -> String {
        match self {
            Self::Marking => format!("starting a fast failover, because the host of {leader} does not answer"),
            Self::Detaching => format!("fast failover: stopping replication from {leader}"),
            Self::NotElected(_) => format!("fast failover: waiting for the election of a successor to {leader}"),
            Self::TakingOver => format!("fast failover: taking the leader lock from {leader}"),
            Self::Abstaining => format!("not taking part in the fast failover from {leader}"),
            Self::Cancelling => format!("cancelling the fast failover from {leader}"),
            Self::Cancelled => format!("the fast failover from {leader} was cancelled"),
        }
    }
}
