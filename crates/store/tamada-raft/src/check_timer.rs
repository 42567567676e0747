//! Timers for periodic checks. Wake-ups are most of an idle node's CPU time, so all checks fall on whole seconds of
//! one clock, where they share a wake-up.

use std::time::Duration;

use tokio::time::{Sleep, sleep};

use crate::clock;

/// Sleeps until the next check: at most `interval`, and less than a second short of it.
pub(crate) fn next_check(interval: Duration) -> Sleep {
    let now = clock::boottime();
    sleep(check_after(now, interval) - now)
}

/// The last whole second within `interval` of `since`. The interval must be at least one second.
pub(crate) fn check_after(since: Duration, interval: Duration) -> Duration {
    assert!(interval.as_secs() >= 1);
    Duration::from_secs((since + interval).as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_that_start_at_different_times_fall_together() {
        let at = |since, interval| check_after(Duration::from_millis(since), Duration::from_secs(interval)).as_millis();
        assert_eq!([at(7_000, 1), at(7_999, 1), at(5_400, 3)], [8_000; 3]);
    }
}
