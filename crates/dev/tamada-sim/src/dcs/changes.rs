//! Which keys have changed, for change notifications.

use tamada_wire::keys::{
    CONFIG, FAILOVER, FAILSAFE, HISTORY, INITIALIZE, LEADER, MEMBERS, RENEWAL, ROSTER, STATUS, SYNC,
};

use tamada_dcs_lock::txn::Key;

/// A part of the cluster that changed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Changed {
    Leader,
    Config,
    Failover,
    Sync,
    Initialize,
    /// A member key was created or deleted.
    Members,
    /// A member key was updated.
    Member,
    Status,
    Failsafe,
    History,
    Renewal,
    Roster,
    Other,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum KeyChange {
    Created,
    Overwritten,
    Deleted,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Changes(u16);

impl Changes {
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub fn has(self, changed: Changed) -> bool {
        self.0 & bit(changed) != 0
    }

    /// Whether a member is notified of these changes. The leader is not notified of `status`, which it writes itself.
    pub fn should_notify(self, is_leader: bool) -> bool {
        use Changed::{Config, Failover, Initialize, Leader, Members, Roster, Status, Sync};
        let all = [Leader, Config, Failover, Sync, Initialize, Members, Roster].into_iter().map(bit).sum::<u16>();
        self.0 & all != 0 || (!is_leader && self.has(Status))
    }

    pub(super) fn add(&mut self, key: &Key, change: KeyChange) {
        self.0 |= bit(part(key, change));
    }
}

fn bit(changed: Changed) -> u16 {
    1 << changed as u16
}

fn part(key: &str, change: KeyChange) -> Changed {
    match key {
        LEADER => Changed::Leader,
        CONFIG => Changed::Config,
        FAILOVER => Changed::Failover,
        SYNC => Changed::Sync,
        INITIALIZE => Changed::Initialize,
        STATUS => Changed::Status,
        FAILSAFE => Changed::Failsafe,
        RENEWAL => Changed::Renewal,
        ROSTER => Changed::Roster,
        HISTORY => Changed::History,
        member if member.starts_with(MEMBERS) => match change {
            KeyChange::Created | KeyChange::Deleted => Changed::Members,
            KeyChange::Overwritten => Changed::Member,
        },
        _ => Changed::Other,
    }
}
