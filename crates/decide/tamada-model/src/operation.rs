//! The operations that involve every member, and that the agents resume from a DCS key.

mod advice;
mod table;

pub use table::{Action, Blocker, Ongoing};

use crate::{Cluster, KeyVersion, Pitr, Upgrade, Versioned};

/// The value of an operation's key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Operation {
    Pitr(Box<Pitr>),
    Upgrade(Box<Upgrade>),
}

impl Operation {
    /// The version of this operation's key, on which a write is conditional.
    pub fn version_in<'c>(&self, cluster: &'c Cluster) -> Option<&'c KeyVersion> {
        match self {
            Self::Pitr(_) => cluster.pitr.as_ref().map(|key| &key.version),
            Self::Upgrade(_) => cluster.upgrade.as_ref().map(|key| &key.version),
        }
    }
}

impl Cluster {
    /// The major upgrade, check or rollback in progress.
    pub fn active_upgrade(&self) -> Option<&Versioned<Upgrade>> {
        self.upgrade.as_ref().filter(|key| key.value.phase.is_active())
    }

    /// The reserve that has taken over in a rollback, if it is absent and no running member could succeed it.
    pub fn lost_reserve(&self) -> Option<&crate::MemberName> {
        let key = self.upgrade.as_ref().filter(|key| key.value.phase == crate::UpgradePhase::RolledBack)?;
        let is_down = self.is_unlocked() && !self.members.values().any(|member| member.is_running());
        key.value.reserve.as_ref().filter(|reserve| is_down && self.member(reserve).is_none())
    }

    /// See [`Upgrade::held_reserve`].
    pub fn upgrade_reserve(&self) -> Option<&crate::MemberName> {
        self.upgrade.as_ref()?.value.held_reserve()
    }
}
