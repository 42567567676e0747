//! The `backup.schedule` section: cron expressions in UTC.

use std::collections::BTreeMap;

use croner::parser::{CronParser, Seconds, Year};
use jiff::tz::TimeZone;
use jiff::{Timestamp, civil};
use serde_json::Value;
use tamada_model::document::boolean;
use tamada_model::{Document, Wall};

use crate::{path, rows, yaml};

/// The name and the values of each field.
const FIELDS: [(&str, &str); 5] = [
    ("minute", "0-59"),
    ("hour", "0-23"),
    ("day", "1-31"),
    ("month", "1-12 or jan-dec"),
    ("weekday", "0-7 or sun-sat"),
];

#[derive(Clone, PartialEq, Debug)]
pub struct Cron {
    text: String,
    times: croner::Cron,
}

#[derive(PartialEq, Debug, thiserror::Error)]
pub enum InvalidCron {
    #[error("is neither off nor a cron expression of five fields, such as `0 2 * * sun`")]
    Syntax,
    #[error("has the invalid {name} `{text}` (expected {values}, with `*`, `,`, `-` or `/`)")]
    Field { name: &'static str, text: String, values: &'static str },
    #[error("names a day that never comes")]
    Never,
}

impl Cron {
    /// `None` for `off`. A field for seconds is refused: with one star too many, a daily backup would run hourly, and
    /// the retention would remove all older ones.
    pub fn parse(value: &Value) -> Result<Option<Self>, InvalidCron> {
        if boolean(value) == Some(false) {
            return Ok(None);
        }
        let text = value.as_str().filter(|text| text.is_ascii()).ok_or(InvalidCron::Syntax)?;
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        let parser = CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed).build();
        let times = parser.parse(&text).map_err(|_| invalid_field(&parser, &text).unwrap_or(InvalidCron::Syntax))?;
        // A search that finds nothing runs up to the library's last year, so this one starts shortly before it.
        let late = civil::date(croner::YEAR_UPPER_LIMIT as i16 - 50, 1, 1).at(0, 0, 0, 0);
        times.find_next_occurrence(&late, true).map_err(|_| InvalidCron::Never)?;
        Ok(Some(Self { text, times }))
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn next_after(&self, at: Wall) -> Option<Wall> {
        let from = TimeZone::UTC.to_datetime(Timestamp::from_second(at.seconds()).ok()?);
        let next = self.times.find_next_occurrence(&from, false).ok()?;
        Some(Wall::from_micros(TimeZone::UTC.to_timestamp(next).ok()?.as_microsecond()))
    }
}

/// The library's errors do not name the field, so each is tried alone.
fn invalid_field(parser: &CronParser, text: &str) -> Option<InvalidCron> {
    let fields: [&str; 5] = text.split(' ').collect::<Vec<_>>().try_into().ok().filter(|_| may_be_quoted(text))?;
    let index = (0..FIELDS.len()).find(|index| {
        let mut alone = ["*"; 5];
        alone[*index] = fields[*index];
        parser.parse(&alone.join(" ")).is_err()
    })?;
    let (name, values) = FIELDS[index];
    Some(InvalidCron::Field { name, text: fields[index].to_owned(), values })
}

/// Whether the text has only cron's punctuation between short words, and so is no misplaced password.
pub(crate) fn may_be_quoted(text: &str) -> bool {
    let is_word = |word: &str| word.len() <= 3 && word.chars().all(|c| c.is_ascii_alphanumeric());
    text.split([' ', '*', ',', '-', '/']).all(is_word)
}

/// The value of `edit-config -s`. It need not be YAML, which reads a leading `*` as an alias.
pub fn typed(text: &str) -> Result<Value, InvalidCron> {
    let value = yaml::parse(text).unwrap_or_else(|_| text.into());
    if value.is_null() || value == "" { Ok(value) } else { Cron::parse(&value).map(|_| value) }
}

/// By the name of the task.
pub type BackupSchedule = BTreeMap<&'static str, Cron>;

pub(crate) fn backup_schedule(dynamic: &Document) -> BackupSchedule {
    let tasks = rows::all().filter(|row| row.section() == "backup.schedule");
    tasks.filter_map(|row| Some((row.key(), Cron::parse(path::at(dynamic, row.path)?).ok()??))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_mean_what_they_mean_to_cron() {
        // The first day of 1970 was a Thursday.
        let hours =
            |text: &str| Cron::parse(&text.into()).map(|it| Some(it?.next_after(Wall::default())?.seconds() / 3600));
        for (text, hour) in
            [("0 2 * * sun", 74), ("0 2 * * 7", 74), ("0 */6 * * *", 6), ("0 0 9 * 5", 24), ("@daily", 24)]
        {
            assert_eq!(hours(text), Ok(Some(hour)), "{text}");
        }
        assert_eq!((hours("off"), hours("0 0 30 2 *")), (Ok(None), Err(InvalidCron::Never)));
        for text in ["daily", "0 2 * *", "0 2 * * * *", "é * * * *", "@reboot"] {
            assert_eq!(hours(text), Err(InvalidCron::Syntax), "{text}");
        }
    }

    #[test]
    fn a_typed_value_needs_no_quotes_and_its_error_names_the_field() {
        for text in ["*/15 * * * *", "'*/15 * * * *'", "@daily", "* * * * *"] {
            assert_eq!(typed(text), Ok(text.trim_matches('\'').into()));
        }
        assert_eq!((typed("null"), typed("off")), (Ok(Value::Null), Ok(false.into())));
        for (text, field) in
            [("60 * * * *", "minute `60`"), ("*/0 * * * *", "minute `*/0`"), ("0 25 * * *", "hour `25`")]
        {
            assert!(typed(text).unwrap_err().to_string().contains(field), "{text}");
        }
    }
}
