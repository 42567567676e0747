//! A cache of what a member last wrote to the DCS.
//!
//! The cache only avoids writing the same value again. Every read corrects it.

use std::sync::Arc;
use std::time::Duration;

use tamada_model::{Document, Member, Mono, Status};
use tamada_wire::json;
use tamada_wire::keys::{FAILSAFE, RENEWAL, STATUS, status_json};

use super::WrittenAt;
use tamada_dcs_lock::known::Reset;
use tamada_dcs_lock::txn::{LeaseId, Revision};

#[derive(Clone, Debug, Default)]
pub(super) struct OwnKeys {
    /// Whether the last response about the lock showed that this member holds it.
    leading: Leading,
    /// Cleared when a read shows another revision. Otherwise a manually deleted key would be restored late.
    member: Option<Published>,
    /// The last known revision of the member key, which the next write expects. 0: it does not exist.
    pub member_at: Revision,
    /// The values last written during this lock tenure. Cleared when the tenure ends or a read shows another revision.
    /// Otherwise an old position would stay in the DCS until the member's own position changes.
    status: Option<(Arc<Status>, Revision)>,
    failsafe: Option<(Arc<Document>, Revision)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Leading {
    Yes,
    #[default]
    No,
}

/// The member key as it was last written.
#[derive(Clone, Debug)]
pub(super) struct Published {
    pub lease: LeaseId,
    pub record: Arc<Member>,
    pub at: Revision,
}

/// The keys that a renewal writes along with the lock.
#[derive(Clone, Debug, Default)]
pub(super) struct Updates {
    status: Option<(Arc<Status>, Arc<str>)>,
    failsafe: Option<(Arc<Document>, Arc<str>)>,
    pub claim: Option<WrittenLock>,
}

/// The record of one write of the lock, and what the client knew when it made it.
#[derive(Clone, Debug)]
pub(super) struct WrittenLock {
    pub record: Arc<str>,
    pub started: Mono,
    pub ttl: Duration,
    pub reset: Reset,
}

impl Updates {
    pub fn values(&self) -> tamada_dcs_lock::Updates {
        let status = self.status.as_ref().map(|(_, value)| (STATUS, value.clone()));
        let renewal = self.claim.as_ref().map(|claim| (RENEWAL, claim.record.clone()));
        renewal
            .into_iter()
            .chain(status)
            .chain(self.failsafe.as_ref().map(|(_, value)| (FAILSAFE, value.clone())))
            .collect()
    }
}

impl OwnKeys {
    pub fn is_leading(&self) -> bool {
        self.leading == Leading::Yes
    }

    /// Records what a response showed about the lock.
    pub fn set_leading(&mut self, leading: Leading) {
        if self.leading != leading {
            self.leading = leading;
            self.status = None;
            self.failsafe = None;
        }
    }

    /// The revision at which this record was written under this lease, if the DCS still has it.
    pub fn published(&self, lease: LeaseId, record: &Member) -> Option<Revision> {
        let same = |ours: &&Published| ours.lease == lease && *ours.record == *record;
        self.member.as_ref().filter(same).map(|ours| ours.at)
    }

    /// `None`: the value in the DCS is unknown.
    pub fn publish(&mut self, member: Option<Published>) {
        self.member = member;
    }

    /// The values that differ from what the DCS has.
    pub fn updates(&self, status: Option<&Status>, failsafe: Option<&Document>) -> Updates {
        let known = |status: &&Status| self.status.as_ref().is_some_and(|(known, _)| **known == **status);
        let status = status.filter(|status| !known(status));
        let known = |members: &&Document| self.failsafe.as_ref().is_some_and(|(known, _)| **known == **members);
        let failsafe = failsafe.filter(|members| !known(members));
        Updates {
            claim: None,
            status: status.map(|status| (Arc::new(status.clone()), status_json(status).into())),
            failsafe: failsafe
                .map(|members| (Arc::new(members.clone()), json::compact(&members.clone().into()).into())),
        }
    }

    pub fn remember(&mut self, updates: &Updates, at: Revision) {
        if let Some((status, _)) = &updates.status {
            self.status = Some((status.clone(), at));
        }
        if let Some((members, _)) = &updates.failsafe {
            self.failsafe = Some((members.clone(), at));
        }
    }

    /// Drops cached values whose keys have been deleted or overwritten.
    pub fn compare(&mut self, written: WrittenAt) {
        self.member_at = written.member;
        self.member.take_if(|ours| ours.at != written.member);
        self.status.take_if(|(_, at)| *at != written.status);
        self.failsafe.take_if(|(_, at)| *at != written.failsafe);
    }
}
