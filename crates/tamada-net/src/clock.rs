//! Clocks and deadlines.

use std::time::Duration;

use tamada_model::Mono;
use tokio::time::Instant;

/// The instant by which an operation must finish.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Deadline(Instant);

impl Deadline {
    pub fn after(timeout: Duration) -> Self {
        Self(Instant::now() + timeout)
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

/// The time since boot on `CLOCK_BOOTTIME`, which never steps and keeps running while the host is suspended.
pub fn boottime() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32)
}

/// [`boottime`] as the type that leases are counted in.
pub fn mono() -> Mono {
    Mono::new(boottime())
}

/// Wall-clock seconds since 1970, for expiry times that other hosts check.
pub fn unix_seconds() -> u64 {
    #[expect(clippy::disallowed_methods, reason = "the wall clock is the only clock that hosts share")]
    let now = std::time::SystemTime::now();
    now.duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_secs()
}
