//! Quorum commit: what the parameter and the key are to say next (postgres.md 17).
//!
//! A commit is acknowledged when `count` of the `sync` names have it. Whoever wants to lead must find `quorum` of the
//! voters, beside itself, not ahead of it. Nothing is lost as long as those who can acknowledge and those who can elect
//! always have a member in common. Two things are written, one after the other, and any write may be the last: so each of
//! them must keep that, and the next one follows from what is there.
//!
//! 1. The parameter becomes what it is to be, if the key allows that.
//! 2. If not, elections first become harder: whoever is gone votes no more, or whoever is to be waited for votes, too, and the
//!    quorum grows by as many, or by what the new parameter needs. If neither will do, nobody but us may lead.
//! 3. When the parameter is right, the key names the same, and needs as few votes as standbys are known to have everything.
//!
//! The original has a longer list of cases, in which it gets stuck here and there, and sometimes lets somebody lead who
//! lacks a commit. `every_order.rs` tries this one out.

use std::collections::BTreeSet;

use tamada_model::MemberName;

use crate::plant::{Plant, is_planted};

pub type Names = BTreeSet<MemberName>;

/// Both places as they are, and what they shall become.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Quorum {
    /// The key.
    pub quorum: usize,
    pub voters: Names,
    /// The parameter.
    pub count: usize,
    pub sync: Names,
    /// Who can be synchronous now.
    pub active: Names,
    /// Those of them who have everything that was acknowledged before the parameter became what it is.
    pub ready: Names,
    /// For how many a commit is to wait.
    pub wanted: usize,
}

/// One write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// The key, in our name.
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
    /// `None`: all is well, or standbys have to catch up first.
    pub fn next(&self) -> Option<Change> {
        let count = self.wanted.min(self.active.len());
        let sync = if count == 0 { Names::new() } else { self.active.clone() };
        let is_right = (self.count, &self.sync) == (count, &sync);
        if self.is_safe() && is_right {
            return self.settled();
        }
        if is_planted(Plant::QuorumLoweredFirst) && self.count > 0 && count > self.count {
            return Some(self.lowered_first(count, sync));
        }
        let is_allowed = self.is_safe() && sets_overlap(self.quorum, &self.voters, count, &sync);
        match is_allowed || is_planted(Plant::ParameterUnchecked) {
            true => Some(Change::Parameter { count, sync }),
            false => Some(self.stricter_key(count, &sync)),
        }
    }

    /// 17.1. Only somebody else's write can have broken it.
    pub fn is_safe(&self) -> bool {
        sets_overlap(self.quorum, &self.voters, self.count, &self.sync)
    }

    /// A key that fits the parameter as it is and as it is to be. Whoever could not be elected before cannot then.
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

    /// The planted order: fewer votes do as soon as commits are to wait for more.
    fn lowered_first(&self, count: usize, sync: Names) -> Change {
        let quorum = sync.len() - count;
        match self.quorum == quorum && self.voters == sync {
            true => Change::Parameter { count, sync },
            false => Change::Key { quorum, voters: sync },
        }
    }

    /// 1. Commits wait for b or c. b confirms; c, which lags, has nothing of it yet. b is lost.
    /// 2. Commits are made to wait for c alone, and the key says at once that c may lead without anybody's vote.
    /// 3. We are lost before c has caught up. c leads without what b confirmed.
    ///
    /// Therefore of the voters no more may lack anything than there are votes to be had. (In the original they may.)
    fn settled(&self) -> Option<Change> {
        let confirmed = (&self.ready & &self.sync).len().min(self.count);
        let quorum = self.sync.len() - confirmed;
        let has_changed = self.voters != self.sync || quorum < self.quorum;
        (confirmed > 0 && has_changed).then(|| Change::Key { quorum, voters: self.sync.clone() })
    }
}

/// Every set that can acknowledge a commit has a member in common with every set that can elect. (The leader, who has all
/// commits, is in neither of the lists, and does not vote when it is lost.)
pub fn sets_overlap(quorum: usize, voters: &Names, count: usize, sync: &Names) -> bool {
    voters.is_empty() || (voters | sync).len() <= quorum + count
}

#[cfg(test)]
#[path = "quorum_tests.rs"]
mod tests;
