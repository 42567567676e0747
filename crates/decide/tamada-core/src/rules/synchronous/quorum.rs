//! Quorum commit: computes the next write of `synchronous_standby_names` (the parameter) or `/sync` (the key).
//!
//! A commit is acknowledged when `count` of the `sync` standbys have it. The `voters` are the standbys in the key, and
//! a candidate needs responses from `quorum` other voters that are not ahead of it. No commit is lost as long as every
//! acknowledging set overlaps every electing set. Any write may be the leader's last, so each one preserves that
//! invariant:
//!
//! 1. Set the parameter to its target, if the key allows that.
//! 2. Otherwise make elections stricter first: remove absent voters, or add the new standbys and raise the quorum by
//!    their number, or further if the new parameter needs that. If neither is safe, remove all voters.
//! 3. Once the parameter is right, list the same standbys in the key, and lower the quorum as they catch up.
//!
//! Patroni uses a longer list of cases, which can get stuck and can elect a member that lacks a commit.
//! `every_order.rs` checks these rules exhaustively.

use std::collections::BTreeSet;

use tamada_model::MemberName;

pub type Names = BTreeSet<MemberName>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Quorum {
    /// `quorum` and `voters` are the current key.
    pub quorum: usize,
    pub voters: Names,
    /// `count` and `sync` are the current parameter.
    pub count: usize,
    pub sync: Names,
    /// The standbys that can be synchronous now.
    pub active: Names,
    /// The active standbys that have every commit acknowledged before the current parameter.
    pub ready: Names,
    /// How many standbys a commit should wait for.
    pub wanted: usize,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// Write the key, with this member as leader.
    Key {
        quorum: usize,
        voters: Names,
    },
    Parameter {
        count: usize,
        sync: Names,
    },
}

impl Quorum {
    /// `None` if the target is reached, or standbys have to catch up first.
    pub fn next(&self) -> Option<Change> {
        let count = self.wanted.min(self.active.len());
        let sync = if count == 0 { Names::new() } else { self.active.clone() };
        let is_right = (self.count, &self.sync) == (count, &sync);
        if self.is_safe() && is_right {
            return self.settled();
        }
        let is_allowed = self.is_safe() && sets_overlap(self.quorum, &self.voters, count, &sync);
        match is_allowed {
            true => Some(Change::Parameter { count, sync }),
            false => Some(self.stricter_key(count, &sync)),
        }
    }

    /// The invariant. Only a write by another program can break it.
    pub fn is_safe(&self) -> bool {
        sets_overlap(self.quorum, &self.voters, self.count, &self.sync)
    }

    /// A key that is safe for both the current and the target parameter, and makes no additional member electable.
    fn stricter_key(&self, count: usize, sync: &Names) -> Change {
        let is_safe_for_both = |quorum: usize, voters: &Names| {
            let is_valid = quorum < voters.len();
            is_valid
                && sets_overlap(quorum, voters, self.count, &self.sync)
                && sets_overlap(quorum, voters, count, sync)
        };
        let fewer = &self.voters & sync;
        if fewer != self.voters && is_safe_for_both(self.quorum, &fewer) {
            return Change::Key { quorum: self.quorum, voters: fewer };
        }
        let more = &self.voters | sync;
        let as_hard = self.quorum + more.len() - self.voters.len();
        match (as_hard..more.len()).find(|quorum| is_safe_for_both(*quorum, &more)) {
            Some(quorum) => Change::Key { quorum, voters: more },
            None => Change::Key { quorum: 0, voters: Names::new() },
        }
    }

    /// Lowers the quorum only as far as standbys have caught up. Suppose b confirmed a commit under `ANY 1 (b,c)` and
    /// failed. Patroni makes c electable at once, and the commit is lost if the leader fails before c has received it.
    fn settled(&self) -> Option<Change> {
        let confirmed = (&self.ready & &self.sync).len().min(self.count);
        let quorum = self.sync.len() - confirmed;
        let has_changed = self.voters != self.sync || quorum < self.quorum;
        (confirmed > 0 && has_changed).then(|| Change::Key { quorum, voters: self.sync.clone() })
    }
}

/// Every set that can acknowledge a commit overlaps every set that can elect. The leader is in neither list: it has all
/// commits, and does not vote once it has failed.
pub fn sets_overlap(quorum: usize, voters: &Names, count: usize, sync: &Names) -> bool {
    voters.is_empty() || (voters | sync).len() <= quorum + count
}

#[cfg(test)]
#[path = "quorum_tests.rs"]
mod tests;
