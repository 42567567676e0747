//! True simulated time, and the hosts' clocks, which drift from it.

use std::fmt;
use std::ops::{Add, Sub};
use std::time::Duration;

use tamada_model::{Mono, Now, Wall};

/// True time: nanoseconds since the start of the run. No agent ever sees it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Moment(u64);

impl Moment {
    pub const END: Moment = Moment(u64::MAX);

    pub fn new(since_beginning: Duration) -> Self {
        Self(nanos(since_beginning))
    }

    pub(crate) fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    pub fn nanos(self) -> u64 {
        self.0
    }

    /// Zero if `earlier` is in fact later.
    pub fn since(self, earlier: Moment) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}

impl Add<Duration> for Moment {
    type Output = Moment;
    fn add(self, later: Duration) -> Moment {
        Moment(self.0.saturating_add(nanos(later)))
    }
}

impl Sub<Duration> for Moment {
    type Output = Moment;
    fn sub(self, earlier: Duration) -> Moment {
        Moment(self.0.saturating_sub(nanos(earlier)))
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>9.4}", self.0 as f64 / 1e9)
    }
}

impl fmt::Debug for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The clocks of one host. `CLOCK_BOOTTIME` has an arbitrary start and drifts. The wall clock drifts with it, and has
/// an offset.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Clock {
    /// `CLOCK_BOOTTIME` at the start of the run.
    pub booted: Duration,
    /// How much too fast the clocks run, in parts per million.
    pub drift: i64,
    /// The wall clock's offset, in microseconds.
    pub wall_error: i64,
}

/// The wall-clock time at the start of every run, in microseconds since the Unix epoch.
const START_MICROS: i64 = 1_784_808_000_000_000;
const MILLION: u64 = 1_000_000;

impl Clock {
    fn with_drift(&self, real: u64) -> u64 {
        let (millions, rest) = ((real / MILLION) as i64, (real % MILLION) as i64);
        real.saturating_add_signed(millions * self.drift + rest * self.drift / MILLION as i64)
    }

    pub fn mono(&self, at: Moment) -> Mono {
        Mono::new(self.booted + Duration::from_nanos(self.with_drift(at.0)))
    }

    pub fn now(&self, at: Moment) -> Now {
        let ran = self.with_drift(at.0);
        let wall = Wall::from_micros(START_MICROS + (ran / 1000) as i64 + self.wall_error);
        Now { mono: Mono::new(self.booted + Duration::from_nanos(ran)), wall }
    }

    /// The first moment at which this host's clock shows at least `mono`.
    pub fn moment(&self, mono: Mono) -> Moment {
        let shown = nanos(mono.since_boot().saturating_sub(self.booted));
        let pace = MILLION.saturating_add_signed(self.drift);
        let mut at = Moment(shown / pace * MILLION + shown % pace * MILLION / pace);
        while self.with_drift(at.0) < shown {
            at.0 += 1;
        }
        at
    }
}

impl Default for Clock {
    fn default() -> Self {
        Self { booted: Duration::from_secs(5400), drift: 0, wall_error: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drifting_clock_converts_both_ways() {
        let clock = Clock { drift: 500, ..Clock::default() };
        let at = Moment::new(Duration::from_secs(1000));
        assert_eq!(clock.mono(at), Mono::new(Duration::from_millis(5_400_000 + 1_000_500)));
        for nanos in [0, 1, 999, 1_000_000_007, 77_777_777_777] {
            let mono = clock.mono(Moment(nanos));
            let back = clock.moment(mono);
            assert!(clock.mono(back) >= mono && back <= Moment(nanos));
        }
    }

    #[test]
    fn wall_clock_step_does_not_move_the_monotonic_clock() {
        let clock = Clock { wall_error: 86_400_000_000, ..Clock::default() };
        let (now, usual) = (clock.now(Moment(5)), Clock::default().now(Moment(5)));
        assert_eq!(now.mono, usual.mono);
        assert_eq!(now.wall.micros() - usual.wall.micros(), 86_400_000_000);
    }
}
