//! Reads a key through its row, which supplies the default, the unit and the range.

use std::time::Duration;

use serde_json::Value;
use tamada_model::{Document, controlled, units};

use super::{DefaultValue, Kind, Range, Row, TABLES};
use crate::path;

/// The row with this path. `row!(SECTION, KEY)` reads from that section instead of the whole document.
macro_rules! row {
    ($path:expr) => {{
        const AT: (usize, usize) = $crate::rows::position($path);
        $crate::rows::TABLES[AT.0][AT.1]
    }};
    ($section:literal, $key:literal) => {
        $crate::rows::Row { path: $key, ..$crate::rows::row!(concat!($section, ".", $key)) }
    };
}

/// The path itself, checked by the compiler. `key!(SECTION, KEY)` is the key within that section.
macro_rules! key {
    ($($part:literal),+) => {
        const { $crate::rows::row!($($part),+).path }
    };
}
pub(crate) use {key, row};

/// The indices of a row in [`TABLES`]. Constant functions have neither iterators nor `==` for strings.
pub const fn position(path: &str) -> (usize, usize) {
    let (mut table, mut row) = (0, 0);
    while !TABLES[table][row].path.eq_ignore_ascii_case(path) {
        (table, row) = if row + 1 < TABLES[table].len() { (table, row + 1) } else { (table + 1, 0) };
        assert!(table < TABLES.len(), "this key has no row");
    }
    (table, row)
}

impl Row {
    /// The default as the reference prints it; empty if there is none.
    pub fn default_text(&self) -> String {
        match self.default {
            DefaultValue::Text(text) => text.to_owned(),
            DefaultValue::Of(field) => field(),
            DefaultValue::Controlled => controlled::find(self.key()).and_then(|it| it.default).unwrap_or("").to_owned(),
        }
    }

    /// The default as a number or a boolean, if it is one.
    pub fn default_value(&self) -> Value {
        let text = self.default_text();
        serde_json::from_str(&text).unwrap_or_else(|_| text.into())
    }

    /// The default applies if the key is absent or empty, or if `parse` refuses its value.
    pub(crate) fn read<T>(&self, document: &Document, parse: impl Fn(&str) -> Option<T>) -> T {
        let written = path::text(document, self.path).and_then(|text| parse(&text));
        written.or_else(|| parse(&self.default_text())).expect("a row that is read has a valid default")
    }

    pub(crate) fn text(&self, document: &Document) -> String {
        self.read(document, |text| Some(text.to_owned()))
    }

    pub(crate) fn flag(&self, document: &Document) -> bool {
        match path::at(document, self.path) {
            Some(_) => path::flag(document, self.path),
            None => self.read(document, units::boolean),
        }
    }

    pub(crate) fn real(&self, document: &Document) -> f64 {
        self.read(document, |text| units::real(text, None))
    }

    /// The default also applies if the number does not fit into `N`.
    pub(crate) fn integer<N: TryFrom<i64>>(&self, document: &Document) -> N {
        self.read(document, |text| units::integer(text, self.range().unit)?.try_into().ok())
    }

    /// The nearest integer that is in the row's range and is not negative.
    pub(crate) fn clamped(&self, document: &Document) -> u64 {
        self.integer::<i64>(document).clamp(self.range().min.max(0), self.range().max).unsigned_abs()
    }

    pub(crate) fn whole_seconds(&self, document: &Document) -> Duration {
        Duration::from_secs(self.clamped(document))
    }

    pub(crate) fn range(&self) -> Range {
        if let Kind::Integer(range) = self.kind { range } else { Range::ANY }
    }
}
