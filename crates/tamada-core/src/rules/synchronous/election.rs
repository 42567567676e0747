//! The rules that `/sync` adds to the leader race in synchronous mode.

use tamada_model::{Cluster, MemberName, Settings, SyncState, SynchronousMode};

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
    let sync = key_for_race(view.settings, cluster)?;
    Some(SyncVoters { sync, by_quorum: by_quorum || sync.needs_votes() })
}

/// `/sync`, if it applies to the race. If `/config` is missing, every member applies it; members that disagree about
/// the mode could otherwise defer to each other forever.
pub fn key_for_race<'c>(settings: &Settings, cluster: &'c Cluster) -> Option<&'c SyncState> {
    let is_mode_unknown = cluster.config.is_none() && settings.standby_cluster.is_none();
    // A leader on a quorum failsafe lease may not know that the mode has changed.
    let always_applies = |sync: &&SyncState| sync.binds_voters || is_mode_unknown && sync.leader.is_some();
    let binding = cluster.sync.as_ref().map(|sync| &sync.value).filter(always_applies);
    super::active(settings, cluster).or(binding)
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
        if !self.by_quorum || (self.was_leader(me) && !peer_is_ahead) {
            return None;
        }
        // A candidate that is not a voter cannot count itself, and needs one more vote.
        let needed = self.quorum() + usize::from(!self.includes(me));
        (not_ahead < needed).then_some(Ineligible::QuorumNotReached { votes: not_ahead, needed })
    }
}
