//! The system's clocks, and deadlines.

use std::time::Duration;

use tamada_model::{Mono, Now, Wall};
use tokio::time::Instant;

/// rustix's function panics on a kernel whose vDSO lacks `getcpu`, such as User-mode Linux.
fn clock_gettime(clock: libc::clockid_t) -> libc::timespec {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call only writes to `time`.
    let result = unsafe { libc::clock_gettime(clock, &raw mut time) };
    assert_eq!(result, 0, "Linux has the clock {clock}");
    time
}

/// The time since boot on `CLOCK_BOOTTIME`, which never steps and keeps running while the host is suspended.
pub fn boottime() -> Duration {
    let time = clock_gettime(libc::CLOCK_BOOTTIME);
    Duration::new(time.tv_sec.unsigned_abs(), u32::try_from(time.tv_nsec).unwrap_or(0))
}

/// [`boottime`] as the type that leases are counted in.
pub fn mono() -> Mono {
    Mono::new(boottime())
}

/// Both clocks, read one after the other.
pub fn now() -> Now {
    let (mono, wall) = (mono(), clock_gettime(libc::CLOCK_REALTIME));
    Now { mono, wall: Wall::from_micros(wall.tv_sec * 1_000_000 + wall.tv_nsec / 1000) }
}

/// `CLOCK_MONOTONIC` in microseconds, which systemd compares with its own reading. Nothing else uses this clock.
pub fn monotonic_micros() -> i64 {
    let now = clock_gettime(libc::CLOCK_MONOTONIC);
    now.tv_sec * 1_000_000 + now.tv_nsec / 1000
}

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
    u64::try_from(now().wall.micros() / 1_000_000).unwrap_or(0)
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
