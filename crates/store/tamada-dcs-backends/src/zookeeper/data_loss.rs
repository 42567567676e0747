//! Notices that a server has lost data that this client has seen, and decides when to accept that.
//!
//! One such server may have been started as an ensemble of its own by mistake, while the real ensemble goes on. The
//! client therefore forgets what it saw (a reset) in two cases only:
//!
//! * A majority of the listed servers has other data. The old ensemble then has no quorum.
//! * No server has served the old data for a whole ttl.

use std::collections::BTreeSet;
use std::time::Duration;

use tamada_dcs::Reset;
use tamada_model::Mono;

use crate::zookeeper::protocol::Stat;
use crate::zookeeper::servers::{Peer, Servers};

/// What this client has seen of the ensemble's data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Seen {
    /// The number of resets so far. Sessions and zxids are valid only within an epoch.
    pub epoch: u64,
    zxid: i64,
    /// The zxid and the time at which the cluster's node was created.
    base: Option<(i64, i64)>,
}

/// What a server shows on a new connection.
#[derive(Clone, Copy)]
pub struct Evidence {
    pub zxid: i64,
    pub base: Option<Stat>,
    /// The server did not know the session that the client wanted to resume.
    pub is_session_lost: bool,
}

impl Seen {
    /// A busy new ensemble soon passes the old zxid. It still lacks the session and the cluster's original node. Each of
    /// those alone is normal: a session expires, and an operator removes a cluster.
    pub fn contradiction(&self, evidence: &Evidence) -> Option<String> {
        let is_base_lost = self.base.is_some() && self.base != identity(evidence.base);
        if evidence.zxid < self.zxid {
            Some(format!("its zxid went back from {:#x} to {:#x}", self.zxid, evidence.zxid))
        } else {
            (evidence.is_session_lost && is_base_lost).then(|| "the session and the cluster's node are gone".to_owned())
        }
    }
}

#[derive(Default)]
pub struct DataLossDetector {
    seen: Seen,
    /// Since when only servers with other data have answered, and which.
    conflict: Option<(Mono, BTreeSet<Peer>)>,
    reset: Reset,
}

impl DataLossDetector {
    pub fn seen(&self) -> Seen {
        self.seen
    }

    pub fn last_reset(&self) -> Reset {
        self.reset
    }

    /// Records a reply on a connection that was accepted in this epoch.
    pub fn record_zxid(&mut self, epoch: u64, zxid: i64) {
        if epoch == self.seen.epoch {
            self.seen.zxid = self.seen.zxid.max(zxid);
            self.conflict = None;
        }
    }

    pub fn record_base(&mut self, epoch: u64, base: Option<Stat>) {
        if epoch == self.seen.epoch {
            self.seen.base = identity(base);
        }
    }

    /// Records that `peer`, one of `listed`, has a quorum and other data. Returns whether that causes a reset.
    pub fn record_conflict(&mut self, peer: Peer, listed: &Servers, zxid: i64, ttl: Duration, now: Mono) -> bool {
        let (since, servers) = self.conflict.get_or_insert_with(|| (now, BTreeSet::new()));
        servers.insert(peer);
        if !listed.is_majority(servers) && now.since(*since) < ttl {
            return false;
        }
        let epoch = self.seen.epoch + 1;
        let reset = Reset { epoch, old_leases_end: now + ttl };
        *self = Self { seen: Seen { epoch, zxid, base: None }, conflict: None, reset };
        true
    }
}

fn identity(node: Option<Stat>) -> Option<(i64, i64)> {
    node.map(|stat| (stat.czxid, stat.ctime))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::zookeeper::servers::Server;

    const TTL: Duration = Duration::from_secs(30);

    fn conflict(detector: &mut DataLossDetector, port: u16, second: u64) -> bool {
        let listed = Servers::fixed(&[1, 2, 3].map(|port| ("::1".to_owned(), port)));
        let peer = (Server { host: "::1".into(), port }, "::1".parse().ok());
        detector.record_conflict(peer, &listed, 2, TTL, Mono::new(Duration::from_secs(second)))
    }

    #[test]
    fn data_is_lost_if_the_zxid_goes_back_or_both_session_and_node_are_gone() {
        let node = |ctime| Some(Stat { czxid: 5, ctime, ..Stat::default() });
        let seen = Seen { epoch: 0, zxid: 100, base: identity(node(1)) };
        for (zxid, base, is_session_lost, expected) in [
            (100, node(1), false, false),
            (99, node(1), false, true),
            (200, node(1), true, false),
            (200, None, false, false),
            (200, None, true, true),
            (200, node(2), true, true),
        ] {
            let found = seen.contradiction(&Evidence { zxid, base, is_session_lost });
            assert_eq!(found.is_some(), expected, "{zxid} {base:?} {is_session_lost}");
        }
    }

    #[test]
    fn a_majority_with_other_data_is_accepted_at_once() {
        let mut detector = DataLossDetector::default();
        assert!(!conflict(&mut detector, 1, 0));
        assert!(!conflict(&mut detector, 1, 1));
        assert!(conflict(&mut detector, 2, 2));
        detector.record_zxid(0, 100);
        assert_eq!(detector.seen(), Seen { epoch: 1, zxid: 2, base: None }, "a late reply is ignored");
    }

    #[test]
    fn a_minority_is_accepted_only_after_a_ttl_without_the_old_data() {
        let mut detector = DataLossDetector::default();
        assert!(!conflict(&mut detector, 1, 0));
        detector.record_zxid(0, 100);
        assert!(!conflict(&mut detector, 1, 30));
        assert!(!conflict(&mut detector, 1, 59));
        assert!(conflict(&mut detector, 1, 60));
    }
}
