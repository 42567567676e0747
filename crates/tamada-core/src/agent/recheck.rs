//! Who has waited for answers looks at the store again before taking the lock.
//!
//! 1. The lock is free. a asks b and c, who stand still, and waits for two seconds.
//! 2. Meanwhile b wakes, takes the lock, is promoted, writes, and is shut down: what it published is in the store.
//! 3. a has no answer and a view from before all that. It takes the lock, which is free again, and leads without what b
//!    wrote, although it knows how far b came if it only looks.
//!
//! Therefore the store is read once more when answers have taken a while. They still hold if nobody has led meanwhile:
//! whoever leads publishes where it is.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tamada_model::{Cluster, MemberName, Mono, Now, PeerResponse};

use super::Agent;
use crate::decision::{Decision, Verdict};
use crate::plant::{Plant, is_planted};
use crate::view::{DcsRead, Gathered, Observation};

/// Nobody takes the lock, is promoted, and is gone again in less.
const RECHECK_AFTER: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(super) enum Recheck {
    #[default]
    NotYet,
    /// The store is being read again; this is what was seen and heard before.
    Reading(Arc<Cluster>, BTreeMap<MemberName, PeerResponse>),
    /// It showed the same.
    Confirmed,
}

impl Agent {
    pub(super) fn needs_recheck(&mut self, decision: &Decision, seen: &Observation, now: Now) -> bool {
        let (Verdict::Acquire, DcsRead::Fresh { at, fact }, Some(peers)) =
            (&decision.verdict, &seen.cluster, &seen.gathered.peers)
        else {
            return false;
        };
        match self.recheck {
            Recheck::Confirmed => false,
            Recheck::NotYet | Recheck::Reading(..) if responses_were_slow(*at, now) => {
                self.recheck = Recheck::Reading(fact.clone(), peers.clone());
                true
            }
            Recheck::NotYet | Recheck::Reading(..) => false,
        }
    }

    /// What is known already in a new pass: the answers to the last one, if that was only to be looked at again.
    pub(super) fn reusable_responses(&mut self, cluster: &DcsRead<Arc<Cluster>>) -> Gathered {
        match (std::mem::take(&mut self.recheck), cluster) {
            (Recheck::Reading(before, peers), DcsRead::Fresh { fact, .. }) if no_leader_in_between(&before, fact) => {
                self.recheck = Recheck::Confirmed;
                Gathered { peers: Some(peers), ..Gathered::default() }
            }
            (Recheck::NotYet | Recheck::Reading(..) | Recheck::Confirmed, _) => Gathered::default(),
        }
    }
}

fn responses_were_slow(at: Mono, now: Now) -> bool {
    now.mono.since(at) > RECHECK_AFTER && !is_planted(Plant::OldViewReused)
}

fn no_leader_in_between(before: &Cluster, after: &Cluster) -> bool {
    after.is_unlocked()
        && before.status == after.status
        && before.history == after.history
        && before.failover == after.failover
}
