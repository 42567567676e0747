//! Confirms the leadership for a forwarded read without a round of heartbeats.
//!
//! Raft's ReadIndex needs a majority that still had the leader's vote after the read began. The voter that forwards a
//! read sends its vote along, and of three voters, it and the leader are that majority. No clock is involved.

use std::collections::BTreeSet;

use openraft::{LogId, Vote};

use super::Node;
use super::status::Leader;
use crate::consensus::is_majority;
use crate::request::Follower;

/// What the recipient of the read has stored.
struct Recipient {
    node: u64,
    vote: Option<Vote<u64>>,
    last: Option<LogId<u64>>,
    applied: Option<LogId<u64>>,
    /// Two sets during joint consensus.
    voters: Vec<BTreeSet<u64>>,
}

impl Node {
    /// Whether this node's keys include every write that was committed before the follower sent its read.
    pub(super) fn is_confirmed_by(&self, follower: Follower) -> bool {
        let (applied, voters) = self.machine.last_with_voters();
        let own = Recipient { node: self.me, vote: self.log.vote(), last: self.log.last(), applied, voters };
        own.is_confirmed_by(follower) && self.leader() == Leader::Me && self.participates()
    }
}

impl Recipient {
    /// The whole log must be applied, because a follower may have applied an entry a moment before the leader. Its
    /// last entry must be of this term, because only that shows which earlier entries are committed.
    fn is_confirmed_by(&self, Follower { node, vote }: Follower) -> bool {
        let leads = self.vote == Some(vote) && vote.committed && vote.leader_id.node_id == self.node;
        let is_current = self.applied == self.last && self.last.is_some_and(|last| last.leader_id == vote.leader_id);
        leads && is_current && is_majority(&self.voters, &[self.node, node].into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(term: u64, index: u64) -> Option<LogId<u64>> {
        Some(LogId::new(Vote::new(term, 1).leader_id, index))
    }

    fn leader() -> Recipient {
        let (vote, voters) = (Some(Vote::new_committed(5, 1)), vec![[1, 2, 3].into()]);
        Recipient { node: 1, vote, last: entry(5, 9), applied: entry(5, 9), voters }
    }

    #[test]
    fn only_another_voter_with_the_leaders_vote_confirms() {
        let confirms = |node, vote| leader().is_confirmed_by(Follower { node, vote });
        assert!(confirms(2, Vote::new_committed(5, 1)));
        assert!(!confirms(2, Vote::new(6, 3)), "it has voted for a successor");
        assert!(!confirms(4, Vote::new_committed(5, 1)), "a learner");
        assert!(!confirms(1, Vote::new_committed(5, 1)), "the leader itself");
    }

    #[test]
    fn a_recipient_that_may_lack_a_write_or_a_majority_asks_the_others() {
        for (case, recipient) in [
            ("deposed", Recipient { vote: Some(Vote::new(6, 3)), ..leader() }),
            ("restarted", Recipient { vote: Some(Vote::new(5, 1)), ..leader() }),
            ("another follower", Recipient { node: 3, ..leader() }),
            ("an entry in flight", Recipient { last: entry(5, 10), ..leader() }),
            ("just elected", Recipient { last: entry(4, 9), applied: entry(4, 9), ..leader() }),
            ("four voters", Recipient { voters: vec![[1, 2, 3, 4].into()], ..leader() }),
            ("joint consensus", Recipient { voters: vec![[1, 2, 3].into(), [1, 3, 4].into()], ..leader() }),
        ] {
            assert!(!recipient.is_confirmed_by(Follower { node: 2, vote: Vote::new_committed(5, 1) }), "{case}");
        }
    }
}
