//! The kind of election that a leader race is.

use tamada_model::{Cluster, MemberName};

use crate::rules::synchronous::election::{SyncVoters, sync_voters};
use crate::types::decision::Ineligible;
use crate::types::view::View;

#[derive(Clone, Copy, Debug)]
pub enum Election<'c> {
    /// Any member within `maximum_lag_on_failover` may win. A standby cluster elects this way too.
    Async,
    /// Each member in `/sync` has every acknowledged commit.
    Sync(SyncVoters<'c>),
    /// The votes of the members in `/sync` show who has every acknowledged commit.
    Quorum(SyncVoters<'c>),
}

impl<'c> Election<'c> {
    pub fn of(view: &View<'_>, cluster: &'c Cluster) -> Self {
        match sync_voters(view, cluster) {
            None => Election::Async,
            Some(voters) if voters.is_quorum() => Election::Quorum(voters),
            Some(voters) => Election::Sync(voters),
        }
    }

    pub fn voters(self) -> Option<SyncVoters<'c>> {
        match self {
            Election::Async => None,
            Election::Sync(voters) | Election::Quorum(voters) => Some(voters),
        }
    }

    pub fn is_synchronous(self) -> bool {
        self.voters().is_some()
    }

    pub fn is_quorum(self) -> bool {
        matches!(self, Election::Quorum(_))
    }

    /// Whether this member's WAL matters. In synchronous mode only the members in `/sync` can have acknowledged commits
    /// that others lack.
    pub fn counts(self, name: &MemberName) -> bool {
        self.voters().is_none_or(|voters| voters.includes(name))
    }

    /// `/sync` names this member as the leader.
    pub fn was_leader(self, name: &MemberName) -> bool {
        self.voters().is_some_and(|voters| voters.was_leader(name))
    }

    /// See [`SyncVoters::excludes`].
    pub fn excludes(self, name: &MemberName, switchover: bool) -> Option<Ineligible> {
        self.voters()?.excludes(name, switchover)
    }
}
