//! Counts how often this member took over from another leader.
//!
//! Only the new leader counts, so the sum over a cluster has each change once. It is also the only member that is sure to
//! have read the request for a switchover.

use tamada_api::metrics::{Kind, Page};
use tamada_model::{Cluster, MemberName};

#[derive(Clone, Default)]
pub struct Takeovers {
    last_leader: Option<MemberName>,
    /// Whether the DCS had a request to switch over from `last_leader` when the lock was last seen free.
    was_requested: bool,
    failovers: u64,
    switchovers: u64,
}

impl Takeovers {
    pub fn update(&mut self, cluster: &Cluster, me: &MemberName) {
        let Some(leader) = cluster.leader_name() else {
            let from = cluster.failover.as_ref().and_then(|request| request.value.leader.as_ref());
            self.was_requested = from.is_some() && from == self.last_leader.as_ref();
            return;
        };
        let was_requested = std::mem::take(&mut self.was_requested);
        let former = self.last_leader.replace(leader.clone());
        if leader == me && former.is_some_and(|former| former != *me) {
            *(if was_requested { &mut self.switchovers } else { &mut self.failovers }) += 1;
        }
    }

    pub fn write(&self, page: &mut Page) {
        page.family("tamada_failovers_total", Kind::Counter, "Failovers that made this member the leader.")
            .sample(&[], self.failovers);
        page.family("tamada_switchovers_total", Kind::Counter, "Switchovers that made this member the leader.")
            .sample(&[], self.switchovers);
    }
}

#[cfg(test)]
mod tests {
    use tamada_model::{FailoverRequest, KeyVersion, Versioned};

    use super::*;

    fn key<T>(value: T) -> Option<Versioned<T>> {
        Some(Versioned { version: KeyVersion::new("1"), value })
    }

    /// Each word is one read by member `b`: the leader, `-` for none, or `-a` for none and a switchover from `a`.
    fn counted(reads: &str) -> (u64, u64) {
        let mut takeovers = Takeovers::default();
        for read in reads.split(' ') {
            let mut cluster = Cluster::default();
            match read.strip_prefix('-') {
                None => cluster.leader = key(read.into()),
                Some("") => {}
                Some(from) => {
                    cluster.failover = key(FailoverRequest { leader: Some(from.into()), ..Default::default() })
                }
            }
            takeovers.update(&cluster, &"b".into());
        }
        (takeovers.failovers, takeovers.switchovers)
    }

    #[test]
    fn only_the_new_leader_counts_a_change_of_the_leader() {
        for (reads, failovers_and_switchovers) in [
            ("a - b b", (1, 0)),
            ("a -a b b", (0, 1)),
            ("a -c b", (1, 0)),
            ("a -a c - b", (1, 0)),
            ("a - c", (0, 0)),
            ("- b", (0, 0)),
            ("b - b", (0, 0)),
        ] {
            assert_eq!(counted(reads), failovers_and_switchovers, "{reads}");
        }
    }
}
