//! Tracks, on a new primary, when each member's published WAL positions last moved.

use std::collections::BTreeMap;

use tamada_model::{Cluster, Lsn, MemberName, Mono};

#[derive(Clone, PartialEq, Debug, Default)]
pub struct ReplayProgress(BTreeMap<MemberName, Positions>);

#[derive(Clone, Copy, PartialEq, Debug)]
struct Positions {
    received: Option<Lsn>,
    replayed: Option<Lsn>,
    moved_at: Option<Mono>,
}

impl ReplayProgress {
    pub fn observe(&mut self, cluster: &Cluster, now: Mono) {
        let positions = cluster.members.iter().map(|(name, member)| {
            let (received, replayed) = (member.receive_lsn, member.replay_lsn);
            let moved_at = self.0.get(name).and_then(|before| {
                if received > before.received || replayed > before.replayed { Some(now) } else { before.moved_at }
            });
            (name.clone(), Positions { received, replayed, moved_at })
        });
        self.0 = positions.collect();
    }

    pub fn moved_at(&self, name: &MemberName) -> Option<Mono> {
        self.0.get(name)?.moved_at
    }
}
