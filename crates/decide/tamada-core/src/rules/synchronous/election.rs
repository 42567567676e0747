//! The rules that `/sync` adds to the leader race in synchronous mode.

use tamada_model::{Cluster, MemberName, SyncState, SynchronousMode};

use crate::types::decision::Ineligible;
use crate::types::view::View;

/// The members in `/sync`, and whether they elect by quorum.
#[derive(Clone, Copy, Debug)]
pub struct SyncVoters<'c> {
    sync: &'c SyncState,
    by_quorum: bool,
}

/// Returns `None` if `/sync` does not apply to the race.
///
/// A key written for quorum commit is read as such even after the mode changed to `on`, because a listed standby may
/// lack commits.
pub fn sync_voters<'c>(view: &View<'_>, cluster: &'c Cluster) -> Option<SyncVoters<'c>> {
    let by_quorum = super::mode(view.settings) == SynchronousMode::Quorum;
    let sync = cluster.sync_for_race(view.settings)?;
    Some(SyncVoters { sync, by_quorum: sync.elects_by_quorum(by_quorum) })
}

impl SyncVoters<'_> {
    pub fn includes(&self, name: &MemberName) -> bool {
        self.sync.includes(name)
    }

    pub fn was_leader(&self, name: &MemberName) -> bool {
        self.sync.leader.as_ref() == Some(name)
    }

    pub fn lists(&self, name: &MemberName) -> bool {
        self.sync.lists(name)
    }

    pub fn quorum(&self) -> usize {
        self.sync.quorum as usize
    }

    pub fn is_quorum(&self) -> bool {
        self.by_quorum
    }

    /// A member that has acknowledged a failsafe leader does not vote.
    pub fn is_quorum_failsafe(&self) -> bool {
        self.sync.binds_voters
    }

    /// Excludes a member that is not in `/sync`. Under quorum commit the votes decide instead, except in a switchover
    /// while there are synchronous standbys.
    pub fn excludes(&self, me: &MemberName, switchover: bool) -> Option<Ineligible> {
        let bound = !self.by_quorum || (switchover && !self.sync.standbys.is_empty());
        (bound && !self.includes(me)).then(|| Ineligible::NotSynchronous { standbys: self.sync.standbys.clone() })
    }

    /// Checks the quorum. `not_ahead` counts the members in `/sync` that responded and have no more WAL than this
    /// member.
    pub fn check_votes(&self, me: &MemberName, not_ahead: usize, peer_is_ahead: bool) -> Option<Ineligible> {
        if !self.by_quorum || self.sync.has_votes(me, not_ahead, peer_is_ahead) {
            return None;
        }
        Some(Ineligible::QuorumNotReached { votes: not_ahead, needed: self.sync.votes_needed(me) })
    }
}
