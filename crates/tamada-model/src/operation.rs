//! The operations that involve every member, and that the agents resume from a DCS key.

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

    /// The upgrade that rules out a switchover, a restart, a reinitialization and the removal of a member.
    pub fn exclusive_upgrade(&self) -> Option<&Upgrade> {
        let upgrade = &self.active_upgrade()?.value;
        (!upgrade.plan.options.check_only && upgrade.phase != crate::UpgradePhase::Finishing).then_some(upgrade)
    }

    /// See [`Upgrade::held_reserve`].
    pub fn upgrade_reserve(&self) -> Option<&crate::MemberName> {
        self.upgrade.as_ref()?.value.held_reserve()
    }
}
