//! Parses and formats the timestamps in DCS values and REST bodies.
//!
//! Only unambiguous forms are accepted: year first, or RFC 2822. `02/03/2026` is refused, because it could schedule a
//! switchover for the wrong day. A timestamp without a zone is a separate result: `tamadactl` takes it as local time,
//! and the REST API refuses it.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::fmt::temporal::Pieces;
use jiff::tz::{Offset, TimeZone};

use crate::{Schedule, Wall};

/// In seconds since 1970. An earlier time would be written in UTC with a negative year, which is not read.
const YEAR_0: i64 = -62_167_219_200;

/// An instant together with the offset from UTC it was written in.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ZonedTime {
    pub at: Wall,
    offset: Offset,
}

impl ZonedTime {
    pub fn utc(at: Wall) -> Self {
        Self { at, offset: Offset::UTC }
    }

    pub fn in_zone(at: Wall, zone: &TimeZone) -> Self {
        Self { at, offset: zone.to_offset(timestamp(at)) }
    }

    /// `2026-11-23T09:00:00.123456+01:00`; whole seconds without the fraction.
    pub fn iso(&self) -> String {
        self.format(&format!("%Y-%m-%dT%H:%M:%S{}%:z", fraction(self.at)))
    }

    /// The form for the failover key, the member key and REST.
    pub fn schedule(&self) -> Schedule {
        Schedule { text: self.iso(), at: Some(self.at) }
    }

    /// Formats the time with a `strftime` pattern.
    pub fn format(&self, pattern: &str) -> String {
        timestamp(self.at).to_zoned_datetime(TimeZone::fixed(self.offset)).strftime(pattern).to_string()
    }
}

impl Wall {
    /// `2026-11-23 09:00:00.123456+00`, which PostgreSQL accepts; whole seconds have no fraction.
    pub fn utc(self) -> String {
        ZonedTime::utc(self).format(&format!("%Y-%m-%d %H:%M:%S{}+00", fraction(self)))
    }
}

/// The pattern for the fraction of a second, if there is one.
fn fraction(at: Wall) -> &'static str {
    if at.micros() % 1_000_000 == 0 { "" } else { "%.6f" }
}

/// The result of parsing a timestamp.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Parsed {
    Zoned(ZonedTime),
    /// A date and time without a zone.
    Unzoned(LocalTime),
    /// Not a timestamp, or an ambiguous one.
    Invalid,
}

/// A calendar time without a zone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LocalTime(DateTime);

impl LocalTime {
    /// If the clocks were set back and the time occurs twice, the earlier instant is used.
    pub fn in_zone(self, zone: &TimeZone) -> Option<ZonedTime> {
        let instant = zone.to_timestamp(self.0).ok()?;
        Some(ZonedTime::in_zone(Wall::from_micros(instant.as_microsecond()), zone))
    }
}

/// Parses `2026-11-23T09:00:00+01:00` and its variants (a space for `T`, no colons, no seconds, a fraction, `Z`,
/// `UTC`), and `Mon, 23 Nov 2026 09:00:00 +0100`.
pub fn parse(text: &str) -> Parsed {
    let text = text.trim();
    match parse_year_first(text).or_else(|| parse_rfc2822(text)) {
        Some(Parsed::Zoned(time)) if time.at.seconds() < YEAR_0 => Parsed::Invalid,
        parsed => parsed.unwrap_or(Parsed::Invalid),
    }
}

/// A timestamp from a DCS value. The text is kept even if it cannot be parsed.
pub fn schedule(text: &str) -> Schedule {
    Schedule { text: text.to_owned(), at: instant(text) }
}

/// `None` if the text is invalid or has no zone.
pub fn instant(text: &str) -> Option<Wall> {
    match parse(text) {
        Parsed::Zoned(time) => Some(time.at),
        Parsed::Unzoned(_) | Parsed::Invalid => None,
    }
}

/// `2026-11-23 09:00:00.123456+00:00`, the form of PostgreSQL's timestamps in REST bodies.
pub fn utc_text(at: Wall) -> String {
    ZonedTime::utc(at).format("%Y-%m-%d %H:%M:%S%.6f%:z")
}

/// `Mon, 23 Nov 2026 09:00:00 GMT`, for the `Date` header.
pub fn http_date(at: Wall) -> String {
    ZonedTime::utc(at).format("%a, %d %b %Y %H:%M:%S GMT")
}

/// Clamps instants outside the years -9999 to 9999.
fn timestamp(at: Wall) -> Timestamp {
    let end = if at.micros() < 0 { Timestamp::MIN } else { Timestamp::MAX };
    Timestamp::from_microsecond(at.micros()).unwrap_or(end)
}

fn parse_rfc2822(text: &str) -> Option<Parsed> {
    let zoned = jiff::fmt::rfc2822::parse(text).ok()?;
    let at = Wall::from_micros(zoned.timestamp().as_microsecond());
    Some(Parsed::Zoned(ZonedTime { at, offset: zoned.offset() }))
}

fn parse_year_first(text: &str) -> Option<Parsed> {
    let iso = to_iso_8601(text);
    let pieces = Pieces::parse(&iso).ok().filter(|pieces| pieces.time_zone_annotation().is_none())?;
    let civil = pieces.date().to_datetime(pieces.time().unwrap_or_default());
    let Some(offset) = pieces.to_numeric_offset() else { return Some(Parsed::Unzoned(LocalTime(civil))) };
    let at = Wall::from_micros(offset.to_timestamp(civil).ok()?.as_microsecond());
    Some(Parsed::Zoned(ZonedTime { at, offset }))
}

/// Rewrites what is accepted beyond ISO 8601: slashes in the date, spaces around the time, `UTC` and `GMT`, a zone
/// without a time, and a fraction of any length.
fn to_iso_8601(text: &str) -> String {
    let text = text.replace('/', "-").replace("UTC", "Z").replace("GMT", "Z");
    let date_length = if text.get(4..5) == Some("-") { 10 } else { 8 };
    let Some((date, rest)) = text.split_at_checked(date_length) else { return text };
    let rest = rest.strip_prefix(['T', 't']).unwrap_or(rest.trim_start());
    let (time, zone) = rest.split_at(rest.find(['+', '-', 'Z', 'z']).unwrap_or(rest.len()));
    let time = time.trim_end();
    let microseconds = time.find(['.', ',']).and_then(|point| time.get(..point + 7));
    let time = microseconds.filter(|kept| time[kept.len()..].bytes().all(|byte| byte.is_ascii_digit())).unwrap_or(time);
    format!("{date}T{}{zone}", if time.is_empty() { "00:00" } else { time })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(text: &str) -> String {
        match parse(text) {
            Parsed::Zoned(time) => time.iso(),
            Parsed::Unzoned(local) => format!("unzoned {}", local.0),
            Parsed::Invalid => "unreadable".to_owned(),
        }
    }

    #[test]
    fn only_unambiguous_timestamps_are_parsed() {
        for (text, expected) in [
            ("2030-01-01T00:00:00+00:00", "2030-01-01T00:00:00+00:00"),
            ("2030-01-01T10:30:00.5+01:00", "2030-01-01T10:30:00.500000+01:00"),
            ("2030-01-01 10:30 -0330", "2030-01-01T10:30:00-03:30"),
            ("20300101T103000Z", "2030-01-01T10:30:00+00:00"),
            ("2030/01/01 10:30:00 UTC", "2030-01-01T10:30:00+00:00"),
            ("2026-11-23 09:00:00.123456+00", "2026-11-23T09:00:00.123456+00:00"),
            ("Mon, 23 Nov 2026 09:00:00 +0100", "2026-11-23T09:00:00+01:00"),
            ("2030-01-01  10:30:00,12345678901 z", "2030-01-01T10:30:00.123456+00:00"),
            ("2030-01-01 -05", "2030-01-01T00:00:00-05:00"),
            ("2030-01-01T1030+0100", "2030-01-01T10:30:00+01:00"),
            ("20300101 10:30GMT", "2030-01-01T10:30:00+00:00"),
            ("2030-01-01T10:30[Europe/Paris]", "unreadable"),
            ("2030-01-01T10:30:00", "unzoned 2030-01-01T10:30:00"),
            ("2030-01-01", "unzoned 2030-01-01T00:00:00"),
            ("02/03/2026 10:00 UTC", "unreadable"),
            ("2030-13-01T00:00Z", "unreadable"),
            ("2030-01-01T25:00Z", "unreadable"),
            ("2030-01-01T10:00 CET", "unreadable"),
            ("2030-01-01T10:00:00+01:00 or so", "unreadable"),
            ("10:00 UTC", "unreadable"),
            ("foobar", "unreadable"),
            ("", "unreadable"),
            ("2030-01-01T10:00:00.+00:00", "unreadable"),
            ("é030-01-01", "unreadable"),
        ] {
            assert_eq!(shown(text), expected, "{text}");
        }
    }

    #[test]
    fn a_schedule_keeps_its_text_even_if_invalid() {
        assert_eq!(schedule("tomorrow"), Schedule { text: "tomorrow".into(), at: None });
        assert_eq!(schedule("1970-01-01T01:00:01+01:00").at, Some(Wall::from_micros(1_000_000)));
    }

    #[test]
    fn rest_timestamps_are_utc_with_six_digits() {
        assert_eq!(utc_text(Wall::from_micros(1_657_656_955_179_243)), "2022-07-12 20:15:55.179243+00:00");
        assert_eq!(utc_text(Wall::from_micros(0)), "1970-01-01 00:00:00.000000+00:00");
        assert_eq!(utc_text(Wall::from_micros(i64::MAX)).len(), 32);
    }

    #[test]
    fn times_for_postgresql_have_a_short_zone_and_no_empty_fraction() {
        assert_eq!(Wall::from_micros(951_782_400_000_120).utc(), "2000-02-29 00:00:00.000120+00");
        assert_eq!(Wall::from_micros(-1).utc(), "1969-12-31 23:59:59.999999+00");
        assert_eq!(Wall::from_micros(YEAR_0 * 1_000_000).utc(), "0000-01-01 00:00:00+00");
        for day in -800..60_000 {
            let at = Wall::from_micros(day * 86_400_000_000 + day * day * 7 % 86_400_000_000);
            assert_eq!(instant(&at.utc()), Some(at), "{}", at.utc());
        }
    }

    #[test]
    fn http_date_has_the_rfc_format() {
        assert_eq!(http_date(Wall::from_micros(784_111_777_999_999)), "Sun, 06 Nov 1994 08:49:37 GMT");
    }

    #[test]
    fn the_earliest_time_reads_back() {
        assert_eq!(instant(&utc_text(Wall::from_micros(YEAR_0 * 1_000_000))).map(Wall::seconds), Some(YEAR_0));
        assert_eq!(parse("0000-01-01T00:00:00+01:00"), Parsed::Invalid);
    }
}
