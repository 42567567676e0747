//! Reads the system's clocks.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tamada_model::{Mono, Now, Wall};

/// The time since boot on `CLOCK_BOOTTIME`, which never steps and keeps running while the host is suspended.
pub fn boottime() -> Duration {
    let time = clock_gettime(ClockId::Boottime);
    Duration::new(time.tv_sec.unsigned_abs(), u32::try_from(time.tv_nsec).unwrap_or(0))
}

/// [`boottime`] as the type that leases are counted in.
pub fn mono() -> Mono {
    Mono::new(boottime())
}

/// Both clocks, read one after the other.
pub fn now() -> Now {
    let (mono, wall) = (mono(), clock_gettime(ClockId::Realtime));
    Now { mono, wall: Wall::from_micros(wall.tv_sec * 1_000_000 + wall.tv_nsec / 1000) }
}

/// `CLOCK_MONOTONIC` in microseconds, which systemd compares with its own reading. Nothing else uses this clock.
pub fn monotonic_micros() -> i64 {
    let now = clock_gettime(ClockId::Monotonic);
    now.tv_sec * 1_000_000 + now.tv_nsec / 1000
}
