//! The time of leases, and deadlines.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tamada_model::Mono;
pub use tamada_net::clock::Deadline;

/// Now, on `CLOCK_BOOTTIME`.
pub fn mono() -> Mono {
    let now = clock_gettime(ClockId::Boottime);
    Mono::new(Duration::new(now.tv_sec.unsigned_abs(), u32::try_from(now.tv_nsec).unwrap_or(0)))
}
