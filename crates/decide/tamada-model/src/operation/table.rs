//! The one table of what may begin during what. The agents, `tamadactl` and the dashboard ask it, and the manual shows it.
//!
//! A failover, a pause, `store recover` and the requests that end an operation have no row, so nothing here delays them.

use std::fmt;

use crate::{Cluster, UpgradePhase};

/// What an operator can ask for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    Switchover,
    Restart,
    Reinit,
    /// Also a verification, and the tasks of the schedule.
    Backup,
    /// Of a database role.
    RotatePassword,
    EditHba,
    /// Of a file that differs from the cluster.
    Apply,
    RollingRestart,
    BackupsSetup,
    BackupsStanza,
    RemoveMember,
    RemoveWitness,
    Pitr,
    /// Also its check.
    Upgrade,
}

/// What a cluster is in the middle of. Several can apply at once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ongoing {
    Recovery,
    /// A check that no upgrade follows.
    UpgradeCheck,
    /// The checks of a real upgrade, after which the agents stop the cluster.
    UpgradePreparing,
    /// An upgrade or a rollback has paused writes.
    UpgradeStopped,
    UpgradeFinishing,
    /// A standby stays stopped with the old version's data.
    Reserve,
    /// A completed upgrade keeps the old data directories.
    Unfinalized,
    /// A removal is recorded, and the agents have yet to stop that member.
    Leaving,
    /// A command holds the claim. The actions that this refuses are those that take it.
    Claimed,
}

impl Action {
    pub const ALL: [Self; 14] = [
        Self::Switchover,
        Self::Restart,
        Self::Reinit,
        Self::Backup,
        Self::RotatePassword,
        Self::EditHba,
        Self::Apply,
        Self::RollingRestart,
        Self::BackupsSetup,
        Self::BackupsStanza,
        Self::RemoveMember,
        Self::RemoveWitness,
        Self::Pitr,
        Self::Upgrade,
    ];

    /// Whether the action may begin meanwhile. It can have further conditions of its own: the reserve itself is not
    /// restarted, and a recovery replaces only one that waits.
    pub fn permits(self, ongoing: Ongoing) -> bool {
        const Y: bool = true;
        const N: bool = false;
        #[rustfmt::skip]
        let [recovery, check, preparing, stopped, finishing, reserve, unfinalized, leaving, claimed] = match self {
            //                       rec chk pre sto fin res unf lea cla
            Self::Switchover     => [N,  Y,  N,  N,  Y,  Y,  Y,  Y,  Y],
            Self::Restart        => [N,  Y,  N,  N,  Y,  Y,  Y,  Y,  Y],
            Self::Reinit         => [N,  Y,  N,  N,  Y,  Y,  Y,  Y,  Y],
            Self::Backup         => [N,  Y,  Y,  N,  Y,  Y,  Y,  Y,  Y],
            Self::RotatePassword => [N,  Y,  Y,  N,  Y,  Y,  Y,  Y,  Y],
            Self::EditHba        => [Y,  Y,  Y,  Y,  Y,  Y,  Y,  Y,  Y],
            Self::Apply          => [N,  Y,  N,  N,  Y,  Y,  Y,  Y,  Y],
            Self::RollingRestart => [N,  N,  N,  N,  Y,  Y,  Y,  Y,  N],
            Self::BackupsSetup   => [N,  N,  N,  N,  Y,  N,  Y,  Y,  N],
            Self::BackupsStanza  => [N,  N,  N,  N,  Y,  Y,  Y,  Y,  N],
            Self::RemoveMember   => [N,  N,  N,  N,  Y,  N,  Y,  Y,  N],
            Self::RemoveWitness  => [Y,  Y,  Y,  Y,  Y,  Y,  Y,  Y,  N],
            Self::Pitr           => [Y,  N,  N,  N,  N,  N,  Y,  Y,  N],
            Self::Upgrade        => [N,  N,  N,  N,  N,  N,  N,  N,  N],
        };
        match ongoing {
            Ongoing::Recovery => recovery,
            Ongoing::UpgradeCheck => check,
            Ongoing::UpgradePreparing => preparing,
            Ongoing::UpgradeStopped => stopped,
            Ongoing::UpgradeFinishing => finishing,
            Ongoing::Reserve => reserve,
            Ongoing::Unfinalized => unfinalized,
            Ongoing::Leaving => leaving,
            Ongoing::Claimed => claimed,
        }
    }

    /// The words after `tamadactl`.
    pub fn command(self) -> &'static str {
        match self {
            Self::Switchover => "switchover",
            Self::Restart => "restart",
            Self::Reinit => "reinit",
            Self::Backup => "backup",
            Self::RotatePassword => "password rotate",
            Self::EditHba => "hba",
            Self::Apply => "apply",
            Self::RollingRestart => "restart --rolling",
            Self::BackupsSetup => "backups setup",
            Self::BackupsStanza => "backups stanza",
            Self::RemoveMember => "member remove",
            Self::RemoveWitness => "member remove WITNESS",
            Self::Pitr => "pitr",
            Self::Upgrade => "upgrade",
        }
    }
}

impl Ongoing {
    pub const ALL: [Self; 9] = [
        Self::Recovery,
        Self::UpgradeCheck,
        Self::UpgradePreparing,
        Self::UpgradeStopped,
        Self::UpgradeFinishing,
        Self::Reserve,
        Self::Unfinalized,
        Self::Leaving,
        Self::Claimed,
    ];

    pub fn text(self) -> &'static str {
        match self {
            Self::Recovery => "a point-in-time recovery is in progress",
            Self::UpgradeCheck => "the check of a major upgrade is in progress",
            Self::UpgradePreparing | Self::UpgradeStopped | Self::UpgradeFinishing => "a major upgrade is in progress",
            Self::Reserve => "a major upgrade still keeps a reserve",
            Self::Unfinalized => "a major upgrade is not finalized",
            Self::Leaving => "a removed member still runs",
            Self::Claimed => "another command is in progress",
        }
    }
}

/// Why an action may not begin now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Blocker {
    pub ongoing: Ongoing,
    /// A clause that names what is running, and who began it.
    pub cause: String,
    /// How to end it.
    pub remedy: String,
}

impl fmt::Display for Blocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.cause, self.remedy)
    }
}

impl Cluster {
    pub fn ongoing(&self) -> impl Iterator<Item = Ongoing> {
        Ongoing::ALL.into_iter().filter(|ongoing| self.is_in(*ongoing))
    }

    /// The first operation during which the action may not begin.
    pub fn blocker(&self, action: Action) -> Option<Blocker> {
        self.ongoing().find(|ongoing| !action.permits(*ongoing)).map(|ongoing| self.explain(ongoing))
    }

    /// Like [`Self::blocker`], for a caller that holds the claim, or is about to take it.
    pub fn operation_blocker(&self, action: Action) -> Option<Blocker> {
        // The claim is the last column, so it hides no other.
        self.blocker(action).filter(|blocker| blocker.ongoing != Ongoing::Claimed)
    }

    fn is_in(&self, ongoing: Ongoing) -> bool {
        let upgrade = self.upgrade.as_ref().map(|key| &key.value);
        let phase = upgrade.map(|upgrade| upgrade.phase);
        let is_check = upgrade.is_some_and(|upgrade| upgrade.plan.options.check_only);
        match ongoing {
            Ongoing::Recovery => self.active_pitr().is_some(),
            Ongoing::UpgradeCheck => phase == Some(UpgradePhase::Checking) && is_check,
            Ongoing::UpgradePreparing => phase == Some(UpgradePhase::Checking) && !is_check,
            Ongoing::UpgradeStopped => phase.is_some_and(UpgradePhase::interrupts_writes),
            Ongoing::UpgradeFinishing => phase == Some(UpgradePhase::Finishing),
            Ongoing::Reserve => self.upgrade_reserve().is_some(),
            Ongoing::Unfinalized => phase == Some(UpgradePhase::Completed),
            Ongoing::Leaving => self.members.keys().any(|name| self.is_leaving(name)),
            Ongoing::Claimed => self.claim().is_some(),
        }
    }

    pub fn explain(&self, ongoing: Ongoing) -> Blocker {
        let end_upgrade = match self.upgrade.as_ref().is_some_and(|key| key.value.phase.can_be_aborted()) {
            true => "wait for it, or end it with upgrade --abort",
            false => "wait for it; the upgrade command follows it",
        };
        let remedy = match ongoing {
            Ongoing::Recovery if self.active_pitr().is_some_and(|key| !key.value.overwritten.is_empty()) => {
                "finish it with pitr --resume; the why command shows whether it can still be aborted"
            }
            Ongoing::Recovery => "finish it with pitr --resume, or end it with pitr --abort",
            Ongoing::UpgradeCheck | Ongoing::UpgradePreparing | Ongoing::UpgradeStopped | Ongoing::UpgradeFinishing => {
                end_upgrade
            }
            Ongoing::Reserve if self.rollback_obstacle().is_none() => {
                "end it with upgrade --finalize or upgrade --rollback"
            }
            Ongoing::Reserve | Ongoing::Unfinalized => "end it with upgrade --finalize",
            Ongoing::Leaving => "repeat member remove, which shows what the removal waits for",
            Ongoing::Claimed => {
                "wait for it, or interrupt it there; if it has died, repeat it, or wait a minute for its claim to lapse"
            }
        };
        let (what, by) = match (ongoing, self.claim()) {
            (Ongoing::Claimed, Some(claim)) => (format!("`{}` is in progress", claim.command), Some(claim.by.as_str())),
            (Ongoing::Claimed | Ongoing::Leaving, _) => (ongoing.text().to_owned(), None),
            (Ongoing::Recovery, _) => (ongoing.text().to_owned(), self.pitr_initiator()),
            (
                Ongoing::UpgradeCheck
                | Ongoing::UpgradePreparing
                | Ongoing::UpgradeStopped
                | Ongoing::UpgradeFinishing
                | Ongoing::Reserve
                | Ongoing::Unfinalized,
                _,
            ) => (ongoing.text().to_owned(), self.upgrade_initiator()),
        };
        let cause = by.map(|by| format!("{what}, begun by {by}")).unwrap_or(what);
        Blocker { ongoing, cause, remedy: remedy.to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_claim_is_the_last_column() {
        assert_eq!(Ongoing::ALL.last(), Some(&Ongoing::Claimed));
    }

    /// The holders of the claim restart and switch over through the same requests as an operator.
    #[test]
    fn a_claim_refuses_no_single_step() {
        assert!(
            [Action::Switchover, Action::Restart, Action::Backup].iter().all(|step| step.permits(Ongoing::Claimed))
        );
    }
}
