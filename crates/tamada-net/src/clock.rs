//! Clocks and deadlines.

use std::time::Duration;

pub use tamada_clock::{boottime, mono};
use tokio::time::Instant;

/// The instant by which an operation must finish.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Deadline(Instant);

/// About 30 years. Operators write a huge timeout to mean none, and an `Instant` cannot hold every `Duration`.
const LONGEST_TIMEOUT: Duration = Duration::from_secs(1_000_000_000);

impl Deadline {
    pub fn after(timeout: Duration) -> Self {
        Self(Instant::now() + timeout.min(LONGEST_TIMEOUT))
    }

    pub fn left(self) -> Duration {
        self.0.saturating_duration_since(Instant::now())
    }

    pub fn has_passed(self) -> bool {
        self.left().is_zero()
    }

    /// Awaits the future; `None` if the deadline passes first.
    pub async fn limit<T>(self, future: impl Future<Output = T>) -> Option<T> {
        tokio::time::timeout_at(self.0, future).await.ok()
    }
}

/// Measures the time since something began, on the clock of a [`Deadline`].
#[derive(Clone, Copy, Debug)]
pub struct Stopwatch(Instant);

impl Stopwatch {
    pub fn start() -> Self {
        Self(Instant::now())
    }

    pub fn time(self) -> Duration {
        self.0.elapsed()
    }
}

/// Wall-clock seconds since 1970, for expiry times that other hosts check.
pub fn unix_seconds() -> u64 {
    u64::try_from(tamada_clock::now().wall.micros() / 1_000_000).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_huge_timeout_never_passes() {
        for timeout in [Duration::from_secs(i64::MAX.unsigned_abs()), Duration::MAX] {
            assert!(Deadline::after(timeout).left() > LONGEST_TIMEOUT / 2);
        }
    }
}
