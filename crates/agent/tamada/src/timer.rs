//! A timer on `CLOCK_BOOTTIME`, the clock that leases are measured on.
//!
//! Tokio's timers do not advance while the machine is suspended. A leader that sleeps on one would resume with most of
//! its wait still to go, and its primary would accept writes for seconds after its lease has ended. This timer expires
//! as soon as the machine resumes.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use tamada_model::Mono;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

pub struct BootTimer(AsyncFd<OwnedFd>);

impl BootTimer {
    pub fn new() -> io::Result<Self> {
        let timer = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
        // SAFETY: an owned descriptor stays open and unchanged for as long as its owner lives.
        Ok(Self(unsafe { AsyncFd::register_with_interest(timer, Interest::READABLE) }?))
    }

    /// Returns at `at`, or at once if that has passed. Cancel-safe: the next call replaces the deadline.
    pub async fn sleep_until(&self, at: Mono) -> io::Result<()> {
        // A deadline of zero would disarm the timer.
        let at = at.since_boot().max(Duration::from_nanos(1));
        let it_value = Timespec { tv_sec: at.as_secs().cast_signed(), tv_nsec: i64::from(at.subsec_nanos()) };
        let once = Itimerspec { it_interval: Timespec { tv_sec: 0, tv_nsec: 0 }, it_value };
        timerfd_settime(self.0.get_ref(), TimerfdTimerFlags::ABSTIME, &once)?;
        loop {
            let mut ready = self.0.readable().await?;
            let expired = ready.try_io(|timer| Ok(rustix::io::read(timer, &mut [0u8; 8])?));
            // An error means that the readiness came from an earlier deadline.
            if let Ok(expired) = expired {
                return expired.map(drop);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tamada_os::clock;

    use super::*;

    #[tokio::test]
    async fn expires_at_its_deadline_and_ignores_an_abandoned_one() {
        let timer = BootTimer::new().unwrap();
        let start = clock::now().mono;
        timer.sleep_until(Mono::default()).await.unwrap();
        // This wait is abandoned before its deadline.
        let late = tokio::time::timeout(Duration::from_millis(20), timer.sleep_until(start + Duration::from_secs(60)));
        assert!(late.await.is_err());
        let soon = clock::now().mono + Duration::from_millis(30);
        timer.sleep_until(soon).await.unwrap();
        assert!(clock::now().mono >= soon);
    }
}
