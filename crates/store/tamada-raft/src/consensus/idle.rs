//! Decides which heartbeats of an idle leader bypass openraft.
//!
//! A direct heartbeat has no reply, and so costs much less CPU time. One through openraft is still needed now and then:
//! its replies confirm the leader's term and quorum, and it shows that openraft itself runs. A commit shows
//! the same, and is announced to every node, so it counts as such a heartbeat.

use std::time::Duration;

use openraft::{LogIdOptionExt, RaftMetrics};

use super::NodeAddr;
use super::heartbeat::HEARTBEAT_INTERVAL;

/// How much longer than usual an idle leader may go without a reply: three heartbeats.
pub(crate) const REPLY_PAUSE: Duration = HEARTBEAT_INTERVAL.saturating_mul(3);
/// Timers fire a little late.
const TIMER_SLACK: Duration = Duration::from_millis(50);
/// An older acknowledgement means that no majority has answered openraft's last heartbeat.
const QUORUM_ACK_AGE_MAX: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Route {
    Direct,
    ThroughOpenraft,
    /// A commit was the last heartbeat, and the next is due after this time.
    Later(Duration),
}

/// What the leader knows when a heartbeat is due.
#[derive(Clone, Copy)]
pub(super) struct Activity {
    /// openraft has reported since the last heartbeat that went through it. If it hangs, the heartbeats must stop.
    pub openraft_runs: bool,
    pub is_writing: bool,
    pub all_caught_up: bool,
    pub quorum_ack_age: Option<Duration>,
    pub committed_at: Duration,
}

#[derive(Default)]
pub(super) struct HeartbeatRoutes {
    /// A time and not a count, so that a leader that was suspended asks for replies at once.
    direct_until: Duration,
}

impl Activity {
    pub(super) fn of(
        metrics: &RaftMetrics<u64, NodeAddr>,
        openraft_runs: bool,
        is_writing: bool,
        committed_at: Duration,
    ) -> Self {
        let mut confirmed = metrics.replication.iter().flat_map(|nodes| nodes.values());
        Self {
            openraft_runs,
            is_writing,
            all_caught_up: confirmed.all(|last| last.index() == metrics.last_log_index),
            quorum_ack_age: metrics.millis_since_quorum_ack.map(Duration::from_millis),
            committed_at,
        }
    }

    fn is_idle(self) -> bool {
        let is_acknowledged = self.quorum_ack_age.is_some_and(|age| age < QUORUM_ACK_AGE_MAX);
        self.openraft_runs && !self.is_writing && self.all_caught_up && is_acknowledged
    }
}

impl HeartbeatRoutes {
    pub(super) fn next(&mut self, now: Duration, activity: Activity) -> Route {
        self.direct_until = self.direct_until.max(activity.committed_at + REPLY_PAUSE + TIMER_SLACK);
        if now >= self.direct_until || !activity.is_idle() {
            self.direct_until = now + REPLY_PAUSE + TIMER_SLACK;
            return Route::ThroughOpenraft;
        }
        let early_by = (activity.committed_at + HEARTBEAT_INTERVAL).saturating_sub(now);
        if early_by.is_zero() { Route::Direct } else { Route::Later(early_by) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: Activity = Activity {
        openraft_runs: true,
        is_writing: false,
        all_caught_up: true,
        quorum_ack_age: Some(Duration::ZERO),
        committed_at: Duration::ZERO,
    };

    const START: Duration = Duration::from_secs(60);

    fn direct_of_eight(activity: Activity) -> Vec<u32> {
        let mut routes = HeartbeatRoutes::default();
        (0..8).filter(|beat| routes.next(START + HEARTBEAT_INTERVAL * *beat, activity) == Route::Direct).collect()
    }

    #[test]
    fn every_fourth_idle_heartbeat_goes_through_openraft() {
        assert_eq!(direct_of_eight(IDLE), [1, 2, 3, 5, 6, 7]);
    }

    #[test]
    fn a_commit_stands_for_a_heartbeat_through_openraft() {
        let mut routes = HeartbeatRoutes::default();
        let (activity, millis) = (Activity { committed_at: START, ..IDLE }, Duration::from_millis);
        assert_eq!(
            [40, 150, 300, 450, 600].map(|after| routes.next(START + millis(after), activity)),
            [Route::Later(millis(110)), Route::Direct, Route::Direct, Route::Direct, Route::ThroughOpenraft]
        );
    }

    #[test]
    fn a_leader_that_was_suspended_asks_for_replies() {
        let mut routes = HeartbeatRoutes::default();
        routes.next(START, IDLE);
        assert_eq!(routes.next(START + Duration::from_millis(1500), IDLE), Route::ThroughOpenraft);
    }

    #[test]
    fn a_leader_that_is_busy_hung_or_unacknowledged_sends_none_directly() {
        for activity in [
            Activity { openraft_runs: false, ..IDLE },
            Activity { is_writing: true, ..IDLE },
            Activity { all_caught_up: false, ..IDLE },
            Activity { quorum_ack_age: None, ..IDLE },
            Activity { quorum_ack_age: Some(QUORUM_ACK_AGE_MAX), ..IDLE },
        ] {
            assert!(direct_of_eight(activity).is_empty());
            let has_committed = Activity { committed_at: START, ..activity };
            assert_eq!(HeartbeatRoutes::default().next(START, has_committed), Route::ThroughOpenraft);
        }
    }
}
