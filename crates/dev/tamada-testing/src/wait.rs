//! The one way in which tests poll for the state of another process, in a blocking and an async form.

use std::time::{Duration, Instant};

use crate::{clock, pressure};

const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
/// Even a quick check costs the server a process or a probe.
const WAITING_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

/// Polls until `check` returns a value. Returns `None` after `limit`.
///
/// It polls more often than [`wait_until`], so that a test can assert that a brief state does not occur.
pub fn poll_for<T>(limit: Duration, check: impl FnMut() -> Option<T>) -> Option<T> {
    poll(limit, SHORTEST_PAUSE, check)
}

#[expect(clippy::disallowed_methods, reason = "polls the state of another process")]
fn poll<T>(limit: Duration, usual_pause: Duration, mut check: impl FnMut() -> Option<T>) -> Option<T> {
    let start = clock::now();
    loop {
        let began = clock::now();
        if let Some(found) = check() {
            return Some(found);
        }
        std::thread::sleep(next_pause(start, began, limit, usual_pause)?);
    }
}

/// Like [`poll_for`]. It also gives up on a check that alone takes longer than `limit`.
pub async fn poll_for_async<T>(limit: Duration, check: impl AsyncFnMut() -> Option<T>) -> Option<T> {
    poll_async(limit, SHORTEST_PAUSE, check).await
}

async fn poll_async<T>(limit: Duration, usual_pause: Duration, mut check: impl AsyncFnMut() -> Option<T>) -> Option<T> {
    let start = clock::now();
    loop {
        let began = clock::now();
        // A check's future can be too large for the stack of an unoptimized test.
        if let Some(found) = tokio::time::timeout(limit, Box::pin(check())).await.ok()? {
            return Some(found);
        }
        tokio::time::sleep(next_pause(start, began, limit, usual_pause)?).await;
    }
}

/// Polls until `check` returns a value. Panics after `limit`.
#[track_caller]
pub fn wait_until<T>(limit: Duration, what: &str, check: impl FnMut() -> Option<T>) -> T {
    let Some(found) = poll(limit, WAITING_PAUSE, check) else { timed_out(limit, what) };
    found
}

/// Like [`wait_until`].
pub async fn wait_until_async<T>(limit: Duration, what: &str, check: impl AsyncFnMut() -> Option<T>) -> T {
    poll_async(limit, WAITING_PAUSE, check).await.unwrap_or_else(|| timed_out(limit, what))
}

/// Fails the test, with the machine's pressure. For a caller of [`poll_for`] that describes the last state itself.
#[track_caller]
pub fn timed_out(limit: Duration, what: &str) -> ! {
    panic!("timed out after {limit:?} waiting until: {what}\n{}", pressure())
}

/// The pause after the check that `began` then, or `None` if the wait is over.
fn next_pause(start: Instant, began: Instant, limit: Duration, usual: Duration) -> Option<Duration> {
    let waited = start.elapsed();
    // The usual pause must not extend the limit.
    (waited < limit).then(|| pause(began.elapsed(), waited, usual.min(limit - waited)))
}

/// A check that opens a session or starts `doctor` would otherwise take most of a core. A short wait stays prompt.
fn pause(cost_of_check: Duration, waited: Duration, usual: Duration) -> Duration {
    (cost_of_check * 4).max(usual).min(waited / 4).clamp(SHORTEST_PAUSE, LONGEST_PAUSE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_wait_backs_off_and_more_for_a_costly_check() {
        for (cost, waited, expected) in
            [(1, 0, 20), (1, 60_000, 250), (100, 100, 25), (100, 60_000, 400), (5000, 60_000, 2000)]
        {
            let [cost, waited] = [cost, waited].map(Duration::from_millis);
            assert_eq!(pause(cost, waited, WAITING_PAUSE).as_millis(), expected);
        }
    }

    #[test]
    fn only_a_costly_check_in_a_long_poll_backs_off() {
        for (cost, waited, expected) in [(1, 60_000, 20), (100, 100, 25), (100, 60_000, 400), (5000, 60_000, 2000)] {
            let [cost, waited] = [cost, waited].map(Duration::from_millis);
            assert_eq!(pause(cost, waited, SHORTEST_PAUSE).as_millis(), expected);
        }
    }

    #[test]
    #[should_panic(expected = "waiting until: it rains\nthe machine's load")]
    fn a_timeout_shows_the_pressure() {
        wait_until(Duration::ZERO, "it rains", || None::<()>);
    }

    #[tokio::test]
    async fn a_check_that_hangs_ends_the_async_wait() {
        let hangs = async || std::future::pending::<Option<()>>().await;
        assert_eq!(poll_for_async(Duration::from_millis(1), hangs).await, None);
    }
}
