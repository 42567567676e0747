//! Who may lead next where commits wait for standbys (ha-loop.md 12.5 rows 8 and 11, 12.7, 12.10, 12.11).

use tamada_model::{Cluster, MemberName, SyncState, SynchronousMode};

use crate::View;
use crate::decision::Ineligible;
use crate::plant::{Plant, is_planted};

/// The `sync` key's say in the race; `None`: it has none.
#[derive(Clone, Copy, Debug)]
pub struct SyncVoters<'c> {
    sync: &'c SyncState,
    by_quorum: bool,
}

/// 1. By quorum, a commit is confirmed by b alone; c, which lags, would have to ask. The mode is changed to `on`.
/// 2. a and b are lost before a has written the key anew. c is listed, and leads without that commit.
///
/// Therefore a key that was written for a quorum is read as one.
///
/// 1. The mode is switched on, and the key `config` is lost before c has read that. Nobody leads, so nobody writes it anew.
/// 2. c lets b go first, which has more by number. b goes by the key `sync`, by which only c may lead.
///
/// Therefore, without a configuration in the store, all go by the key. (Found by the simulator, seed 38492757059698.)
pub fn sync_voters<'c>(view: &View<'_>, cluster: &'c Cluster) -> Option<SyncVoters<'c>> {
    let by_quorum = super::mode(view.settings) == SynchronousMode::Quorum;
    let is_mode_unknown = cluster.config.is_none() && view.settings.standby_cluster.is_none();
    // Who leads on by consent of these may not have heard that the mode has changed.
    let always_applies = |sync: &&SyncState| sync.binds_voters || is_mode_unknown && sync.leader.is_some();
    let binding = cluster.sync.as_ref().map(|sync| &sync.value).filter(always_applies);
    let sync = super::active(view.settings, cluster).or(binding)?;
    Some(SyncVoters { sync, by_quorum: by_quorum || sync.needs_votes() })
}

impl SyncVoters<'_> {
    /// See [`SyncState::includes`].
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

    /// Whether members elect by number.
    pub fn is_quorum(&self) -> bool {
        self.by_quorum
    }

    /// Who lets another lead on without the store gives no vote.
    pub fn is_quorum_failsafe(&self) -> bool {
        self.sync.binds_voters
    }

    /// Row 11, which is 8 for whoever is asked to switch over: in quorum mode the votes decide, also about a switchover if
    /// nobody is synchronous.
    pub fn excludes(&self, me: &MemberName, switchover: bool) -> Option<Ineligible> {
        let bound = !self.by_quorum || (switchover && !self.sync.standbys.is_empty());
        (bound && !self.includes(me) && !is_planted(Plant::AnybodyElectable))
            .then(|| Ineligible::NotSynchronous { standbys: self.sync.standbys.clone() })
    }

    /// 12.11: `not_ahead` counts the members of the electorate that answered, and have no more than we.
    pub fn check_votes(&self, me: &MemberName, not_ahead: usize, peer_is_ahead: bool) -> Option<Ineligible> {
        if !self.by_quorum || (self.was_leader(me) && !peer_is_ahead) || is_planted(Plant::VotesNotCounted) {
            return None;
        }
        // Who is no voter may be the one that does not have it: it needs one more.
        let needed = self.quorum() + usize::from(!self.includes(me));
        (not_ahead < needed).then_some(Ineligible::QuorumNotReached { votes: not_ahead, needed })
    }
}
