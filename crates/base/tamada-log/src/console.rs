//! vip-manager's log format: time, level, call site and message, separated by tabs.
//!
//! ```text
//! 2026-07-24T12:12:29.123+0200⇥INFO⇥Received exit signal
//! ```

use std::collections::BTreeMap;
use std::fmt::Write;
use std::io::IsTerminal;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use tamada_model::{LogConfig, LogLevel};

use super::record::Record;
use super::time_format::TimeFormat;

pub struct Console {
    zone: TimeZone,
    has_call_sites: bool,
    has_colours: bool,
}

/// The DCS clients log each change of the endpoint, which would repeat throughout an outage.
pub fn levels(is_verbose: bool) -> LogConfig {
    match is_verbose {
        true => LogConfig { level: LogLevel::Debug, ..LogConfig::default() },
        false => {
            let loggers = BTreeMap::from([("patroni.dcs".to_owned(), LogLevel::Warning)]);
            LogConfig { loggers, ..LogConfig::default() }
        }
    }
}

impl Console {
    pub fn new(zone: TimeZone, is_verbose: bool) -> Self {
        Self { zone, has_call_sites: is_verbose, has_colours: std::io::stdout().is_terminal() }
    }

    pub fn fill(&self, record: &Record, line: &mut String) {
        let instant = Timestamp::from_microsecond(record.at.micros()).unwrap_or_default();
        let is_utc = self.zone.to_offset(instant).seconds() == 0;
        let pattern = if is_utc { "%Y-%m-%dT%H:%M:%S%.3fZ" } else { "%Y-%m-%dT%H:%M:%S%.3f%z" };
        line.push_str(&TimeFormat::new(self.zone.clone(), Some(pattern)).text(record.at));
        let (level, colour) = match record.level {
            LogLevel::Debug => ("DEBUG", 35),
            LogLevel::Info => ("INFO", 34),
            LogLevel::Warning => ("WARN", 33),
            LogLevel::Error => ("ERROR", 31),
            LogLevel::Critical => ("FATAL", 31),
        };
        // Writing to a string cannot fail.
        let _ = match self.has_colours {
            true => write!(line, "\t\x1b[{colour}m{level}\x1b[0m\t"),
            false => write!(line, "\t{level}\t"),
        };
        if let (true, Some(file), Some(number)) = (self.has_call_sites, record.location.file, record.location.line) {
            let from_crate = file.strip_prefix("crates/").and_then(|rest| rest.split_once('/'));
            let _ = write!(line, "{}:{number}\t", from_crate.map_or(file, |(_folder, rest)| rest));
        }
        line.push_str(&record.text());
    }
}

#[cfg(test)]
mod tests {
    use jiff::tz::Offset;
    use tamada_model::Wall;

    use super::*;

    #[test]
    fn lines_have_the_time_with_its_zone_and_the_level() {
        let mut record = Record::internal(LogLevel::Warning, "text".to_owned(), Wall::from_micros(86_400_012_345));
        (record.location.file, record.location.line) = (Some("crates/base/a/src/b.rs"), Some(7));
        let east = TimeZone::fixed(Offset::constant(2));
        for (zone, is_decorated, expected) in [
            (TimeZone::UTC, false, "1970-01-02T00:00:00.012Z\tWARN\ttext"),
            (east, true, "1970-01-02T02:00:00.012+0200\t\x1b[33mWARN\x1b[0m\ta/src/b.rs:7\ttext"),
        ] {
            let mut line = String::new();
            Console { zone, has_call_sites: is_decorated, has_colours: is_decorated }.fill(&record, &mut line);
            assert_eq!(line, expected);
        }
    }
}
