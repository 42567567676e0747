//! Tells whether a replica has lacked WAL for some seconds. A limit in bytes cannot: a quiet database needs hours for it.

use std::collections::VecDeque;
use std::time::Duration;

use tamada_model::{Lsn, Mono};
use tamada_wire::rest::MemberStatus;

/// A replica is stale when it has lacked WAL, or has reached no member, for this long.
pub const STALE_AFTER: Duration = Duration::from_secs(5);
/// A replica's position is evaluated when its check has ended, as of the time when it began.
const RETENTION: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
pub struct ReplicaWal {
    /// The timeline that it replays; 0 if unknown.
    pub timeline: u64,
    pub replayed: Lsn,
    /// At least `replayed`.
    pub received: Lsn,
}

impl ReplicaWal {
    /// From a member's status document. What a primary has written counts as replayed, and a missing number as 0.
    pub fn of_status(status: &MemberStatus) -> Self {
        let (replayed, received) = (status.replayed().unwrap_or_default(), status.position().unwrap_or_default());
        Self { timeline: status.timeline.map_or(0, |timeline| timeline.number().into()), replayed, received }
    }
}

/// When each of the primary's recent positions was first seen.
#[derive(Default)]
pub struct WalHistory {
    timeline: u64,
    positions: VecDeque<(Mono, Lsn)>,
}

impl WalHistory {
    pub fn record(&mut self, timeline: u64, position: Lsn, now: Mono) {
        // A failover or a recovery may have discarded WAL, which no replica will get.
        let is_same_timeline = std::mem::replace(&mut self.timeline, timeline) == timeline;
        self.positions.retain(|(_, earlier)| is_same_timeline && *earlier <= position);
        if self.positions.back().is_none_or(|(_, last)| *last < position) {
            self.positions.push_back((now, position));
        }
        while self.positions.get(1).is_some_and(|(seen_at, _)| now.since(*seen_at) > RETENTION) {
            self.positions.pop_front();
        }
    }

    /// Whether a replica that had this WAL at the time `at` was stale then.
    pub fn is_stale(&self, replica: ReplicaWal, at: Mono) -> bool {
        // A replica that has replayed up to a position on an earlier timeline has other WAL there.
        let is_earlier = (1..self.timeline).contains(&replica.timeline);
        let lacks = |position: Lsn| position > replica.received || is_earlier && position <= replica.replayed;
        self.positions.iter().any(|(seen_at, position)| lacks(*position) && at.since(*seen_at) >= STALE_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64) -> Mono {
        Mono::new(Duration::from_secs(second))
    }

    fn wal(timeline: u64, replayed: u64, received: u64) -> ReplicaWal {
        ReplicaWal { timeline, replayed: Lsn::new(replayed), received: Lsn::new(received) }
    }

    #[test]
    fn a_replica_that_stays_behind_stays_stale_until_the_timeline_changes() {
        let mut history = WalHistory::default();
        for second in 10..100 {
            history.record(1, Lsn::new(second), at(second));
            assert!(!history.is_stale(wal(1, 0, second - 5), at(second)));
            assert_eq!(history.is_stale(wal(1, 0, second - 6), at(second)), second >= 15);
        }
        assert!(history.positions.len() < 40);
        assert!(!history.is_stale(wal(1, 99, 99), at(9999)), "the primary is idle");
        history.record(2, Lsn::new(200), at(100));
        assert!(!history.is_stale(wal(1, 50, 50), at(104)));
    }

    #[test]
    fn a_higher_position_on_an_abandoned_timeline_is_stale() {
        let mut history = WalHistory::default();
        history.record(2, Lsn::new(100), at(0));
        assert!(history.is_stale(wal(1, 900, 900), at(5)));
        assert!(!history.is_stale(wal(1, 50, 100), at(5)), "only its replay is delayed");
    }
}
