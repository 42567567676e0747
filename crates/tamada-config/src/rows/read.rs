//! Reads a key through its row, which supplies the default, the unit and the range.

use std::time::Duration;

use serde_json::Value;
use tamada_model::{Document, units};

use super::{Kind, Range, Row};
use crate::path;

impl Row {
    /// The default as a number or a boolean, if it is one.
    pub fn default_value(&self) -> Value {
        serde_json::from_str(self.default).unwrap_or_else(|_| self.default.into())
    }

    /// The default applies if the key is absent or empty, or if `parse` refuses its value.
    pub(crate) fn read<T>(&self, document: &Document, parse: impl Fn(&str) -> Option<T>) -> T {
        let written = path::text(document, self.path).and_then(|text| parse(&text));
        written.or_else(|| parse(self.default)).expect("a row that is read has a valid default")
    }

    pub(crate) fn text(&self, document: &Document) -> String {
        self.read(document, |text| Some(text.to_owned()))
    }

    pub(crate) fn flag(&self, document: &Document) -> bool {
        self.read(document, units::boolean)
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
