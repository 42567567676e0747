//! The exponential backoff between copies, of logical slots or of all data, each of which interrupts the standby.

use std::time::Duration;

use tamada_model::Mono;

/// Counts the consecutive copies that soon became unusable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CopyBackoff {
    pub count: u32,
    pub last: Mono,
}

impl CopyBackoff {
    pub fn one_more(before: Option<Self>, now: Mono) -> Self {
        Self { count: before.map_or(0, |before| before.count) + 1, last: now }
    }

    /// The last copy was abandoned before PostgreSQL was stopped. It does not count, but still delays the next one.
    pub fn one_less(self) -> Self {
        Self { count: self.count.saturating_sub(1), ..self }
    }

    /// The earliest time for the next copy.
    pub fn next(self) -> Mono {
        self.last + self.delay()
    }

    pub fn delay(self) -> Duration {
        (MIN_DELAY * 2_u32.pow(self.count.min(16).saturating_sub(1))).min(MAX_DELAY)
    }
}

/// A standby's restarts for the copies of undeclared slots.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SlotRestart {
    /// Since when the member key announces one.
    pub announced: Option<Mono>,
    pub last: Option<Mono>,
}

impl SlotRestart {
    /// Ends an old announcement, so that a standby that does not return keeps no other from its copies.
    pub fn expire(&mut self, now: Mono) {
        self.announced.take_if(|at| now.since(*at) >= MAX_ANNOUNCEMENT);
    }
}

const MAX_ANNOUNCEMENT: Duration = Duration::from_secs(600);

const MIN_DELAY: Duration = Duration::from_secs(60);

const MAX_DELAY: Duration = Duration::from_secs(3600);
