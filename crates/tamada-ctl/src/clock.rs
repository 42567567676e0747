//! Local timestamps for the terminal, and the time of a scheduled action.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tamada_model::Wall;
use tamada_wire::time::{self, Parsed, ZonedTime};

use crate::failure::Failure;

/// `2026-11-23 09:00:00`, as `list -t` prints it.
pub fn timestamp() -> String {
    seconds(now())
}

/// `2026-11-23 09:00:00.12345`, with five digits as in patronictl.
pub fn precise_timestamp() -> String {
    let now = now();
    format!("{}.{:05}", seconds(now), now.micros().rem_euclid(1_000_000) / 10)
}

/// `2026-11-23 09:00:00,123`, for log lines.
pub fn log_timestamp() -> String {
    let now = now();
    format!("{},{:03}", seconds(now), now.micros().rem_euclid(1_000_000) / 1000)
}

fn seconds(at: Wall) -> String {
    ZonedTime::local(at).iso().chars().take(19).collect::<String>().replacen('T', " ", 1)
}

/// One hour from now as `2026-11-23T10:00`, the example in prompts for a time.
pub fn in_an_hour() -> String {
    let later = Wall::from_micros(now().micros() + 3_600_000_000);
    ZonedTime::local(later).iso().chars().take(16).collect()
}

#[expect(clippy::disallowed_methods, reason = "the only place that reads the wall clock")]
fn now() -> Wall {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Wall::from_micros(i64::try_from(since_1970.as_micros()).unwrap_or(i64::MAX))
}

/// The end of what we are willing to wait.
#[derive(Clone, Copy)]
pub struct Deadline(Instant);

impl Deadline {
    pub fn after(patience: Duration) -> Self {
        Self(Instant::now() + patience)
    }

    pub fn left(self) -> Duration {
        self.0.saturating_duration_since(Instant::now())
    }
}

/// When an action is to run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum When {
    Now,
    At(ZonedTime),
}

impl When {
    /// `now` and the empty string mean now. A time without a zone is local time.
    pub fn parse(text: &str) -> Result<Self, Failure> {
        if text.is_empty() || text == "now" {
            return Ok(When::Now);
        }
        let moment = match time::parse(text) {
            Parsed::Zoned(moment) => Some(moment),
            Parsed::Unzoned(local) => local.in_local_zone(),
            Parsed::Invalid => None,
        };
        moment.map(When::At).ok_or_else(|| {
            Failure::Command(format!(
                "Unable to parse scheduled timestamp ({text}). It should be in an unambiguous format (e.g. ISO 8601)"
            ))
        })
    }

    /// The form for REST and the DCS; `None` for now.
    pub fn iso(&self) -> Option<String> {
        match self {
            When::Now => None,
            When::At(moment) => Some(moment.iso()),
        }
    }
}
