//! Formats a record as a plain, a JSON or a console line.

use jiff::tz::TimeZone;
use tamada_model::{LogConfig, Wall};
use tamada_os::clock;

use super::console::Console;
use super::json::Fields;
use super::pattern::{Pattern, PatternError};
use super::record::Record;
use super::time_format::{TimeFormat, local_zone};

/// Values that are fixed for the life of the process.
#[derive(Clone)]
pub struct ProcessInfo {
    zone: TimeZone,
    started: Wall,
}

impl ProcessInfo {
    /// Reads the host's time zone from its files.
    pub fn read() -> Self {
        Self { zone: local_zone(), started: clock::now().wall }
    }
}

pub struct Layout {
    form: Form,
    time_format: TimeFormat,
    started: Wall,
}

enum Form {
    Plain(Pattern),
    Json(Fields),
    Console(Console),
}

impl Layout {
    pub fn new(config: &LogConfig, process: &ProcessInfo) -> Result<Self, PatternError> {
        let form =
            if config.json { Form::Json(Fields::of(config)) } else { Form::Plain(Pattern::parse(&config.format)?) };
        let time_format = TimeFormat::new(process.zone.clone(), config.dateformat.as_deref());
        Ok(Self { form, time_format, started: process.started })
    }

    pub fn console(is_verbose: bool, process: &ProcessInfo) -> Self {
        let form = Form::Console(Console::new(process.zone.clone(), is_verbose));
        Self { form, time_format: TimeFormat::new(process.zone.clone(), None), started: process.started }
    }

    /// Appends the line and a newline.
    pub fn write(&self, record: &Record, line: &mut String) {
        match &self.form {
            Form::Plain(pattern) => pattern.fill(record, &self.time_format, self.started, line),
            Form::Json(fields) => fields.fill(record, &self.time_format, self.started, line),
            Form::Console(console) => console.fill(record, line),
        }
        line.push('\n');
    }
}
