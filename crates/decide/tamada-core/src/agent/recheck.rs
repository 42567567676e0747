//! A candidate that had to wait for its peers' responses reads the DCS again before it takes the lock.
//!
//! While the candidate waits for a frozen peer, that peer may wake up, be promoted, accept writes and shut down. The
//! lock is then free again, and only a new read shows the position that the peer published.
//!
//! The responses stay valid if no member has led in between, which is visible because every leader publishes its
//! position.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tamada_model::{Cluster, MemberName, Mono, Now, PeerResponse};

use crate::types::decision::{Decision, Verdict};
use crate::types::view::{DcsRead, Gathered, Observation};

use super::Agent;

/// No member can take the lock, be promoted and release the lock again in less time.
const RECHECK_AFTER: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(super) enum Recheck {
    #[default]
    NotYet,
    /// The DCS is being read again. Holds the earlier read and the peers' responses.
    Reading(Arc<Cluster>, BTreeMap<MemberName, PeerResponse>),
    /// The second read showed that no member has led in between.
    Confirmed,
}

impl Agent {
    pub(super) fn needs_recheck(&mut self, decision: &Decision, seen: &Observation, now: Now) -> bool {
        let (Verdict::Acquire, DcsRead::Fresh { at, fact }, Some(peers)) =
            (&decision.verdict, &seen.cluster, &seen.gathered.peers)
        else {
            return false;
        };
        match self.cycle.recheck {
            Recheck::Confirmed => false,
            Recheck::NotYet | Recheck::Reading(..) if responses_were_slow(*at, now) => {
                self.cycle.recheck = Recheck::Reading(fact.clone(), peers.clone());
                true
            }
            Recheck::NotYet | Recheck::Reading(..) => false,
        }
    }

    /// The peers' earlier responses if the second read confirms them, otherwise no facts.
    pub(super) fn reusable_responses(&mut self, cluster: &DcsRead<Arc<Cluster>>) -> Gathered {
        match (std::mem::take(&mut self.cycle.recheck), cluster) {
            (Recheck::Reading(before, peers), DcsRead::Fresh { fact, .. }) if no_leader_in_between(&before, fact) => {
                self.cycle.recheck = Recheck::Confirmed;
                Gathered { peers: Some(peers), ..Gathered::default() }
            }
            (Recheck::NotYet | Recheck::Reading(..) | Recheck::Confirmed, _) => Gathered::default(),
        }
    }
}

fn responses_were_slow(at: Mono, now: Now) -> bool {
    now.mono.since(at) > RECHECK_AFTER
}

fn no_leader_in_between(before: &Cluster, after: &Cluster) -> bool {
    after.is_unlocked()
        && before.status == after.status
        && before.history == after.history
        && before.failover == after.failover
}
