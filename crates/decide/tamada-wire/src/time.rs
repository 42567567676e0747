//! The timestamps of [`tamada_model::timestamp`], and this host's time zone, which the model may not read.

use jiff::tz::TimeZone;
use tamada_model::Wall;
pub use tamada_model::timestamp::*;

/// The instant in this host's zone.
pub fn local(at: Wall) -> ZonedTime {
    ZonedTime::in_zone(at, &local_zone())
}

pub fn local_zone() -> TimeZone {
    TimeZone::try_system().unwrap_or(TimeZone::UTC)
}
