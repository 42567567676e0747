//! The standbys that had all of this primary's flushed WAL at a probe.

use std::collections::BTreeSet;

use tamada_model::{Cluster, Live, MemberName, Mono};

#[derive(Clone, PartialEq, Debug)]
pub struct CompleteStandbys {
    pub probed_at: Mono,
    pub names: BTreeSet<MemberName>,
}

impl CompleteStandbys {
    /// `None` unless the server is a primary and such a standby exists.
    pub fn of(live: &Live, cluster: &Cluster, probed_at: Mono) -> Option<Self> {
        let has_all = |name: &MemberName| {
            let mut senders = live.replication.iter().filter(|sender| name.is_application(&sender.application_name));
            !live.has_name_conflict(name)
                && senders.any(|sender| !sender.is_logical && sender.flushed >= Some(live.wal_position()))
        };
        let members = cluster.members.iter().filter(|(name, member)| !member.tags.nosync() && has_all(name));
        let names: BTreeSet<MemberName> = members.map(|(name, _)| name.clone()).collect();
        (live.is_primary() && !names.is_empty()).then_some(Self { probed_at, names })
    }
}
