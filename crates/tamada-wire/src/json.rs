//! Prints JSON byte for byte as Patroni does with Python's `json.dumps`.
//!
//! DCS values are compact; REST bodies have a space after `,` and `:`. Both are pure ASCII, and floats have Python's
//! format.

use std::fmt::{self, Write};

use serde_core::Deserializer;
use serde_core::de::{MapAccess, Visitor};
use serde_json::Value;
use tamada_model::Document;
use tamada_model::document::number_text;

/// A little more than a typical member key.
const TEXT_CAPACITY: usize = 512;

/// `{"a":1,"b":[2]}`, the form of DCS values.
pub fn compact(value: &Value) -> String {
    let mut out = String::with_capacity(TEXT_CAPACITY);
    print(value, &COMPACT, &mut out);
    out
}

/// `{"a": 1, "b": [2]}`, the form of REST bodies.
pub fn spaced(value: &Value) -> String {
    let mut out = String::with_capacity(TEXT_CAPACITY);
    print(value, &SPACED, &mut out);
    out
}

/// The object in `bytes`; `None` for anything else.
pub fn object(bytes: &[u8]) -> Option<Document> {
    match serde_json::from_slice(bytes) {
        Ok(Value::Object(object)) => Some(object),
        Ok(_) | Err(_) => None,
    }
}

/// Folds over the entries of the object in `bytes`; `None` for anything else. It builds no map, because member keys are
/// parsed in every HA cycle.
pub(crate) fn fold_object<T>(bytes: &[u8], begin: T, take: impl FnMut(&mut T, &str, Value)) -> Option<T> {
    let mut text = serde_json::Deserializer::from_str(std::str::from_utf8(bytes).ok()?);
    let folded = text.deserialize_map(Fold { folded: begin, take }).ok()?;
    text.end().is_ok().then_some(folded)
}

struct Fold<T, F> {
    folded: T,
    take: F,
}

impl<'de, T, F: FnMut(&mut T, &str, Value)> Visitor<'de> for Fold<T, F> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut object: A) -> Result<T, A::Error> {
        while let Some((key, value)) = object.next_entry::<String, Value>()? {
            (self.take)(&mut self.folded, &key, value);
        }
        Ok(self.folded)
    }
}

/// Writes a compact object without building a map, for the keys that are written in every HA cycle.
pub(crate) struct ObjectWriter(String);

impl ObjectWriter {
    pub(crate) fn object(fill: impl FnOnce(&mut Self)) -> String {
        let mut writer = Self(String::with_capacity(TEXT_CAPACITY));
        writer.fill(fill);
        writer.0
    }

    fn fill(&mut self, fill: impl FnOnce(&mut Self)) {
        self.0.push('{');
        fill(self);
        self.0.push('}');
    }

    fn next(&mut self) {
        if !self.0.ends_with('{') {
            self.0.push_str(COMPACT.item);
        }
    }

    /// The keys are literals that need no escaping.
    fn key(&mut self, key: &'static str) {
        self.next();
        self.0.push('"');
        self.0.push_str(key);
        self.0.push('"');
        self.0.push_str(COMPACT.key);
    }

    pub(crate) fn put(&mut self, key: &'static str, value: impl Into<Value>) {
        self.key(key);
        print(&value.into(), &COMPACT, &mut self.0);
    }

    /// Like `put`, for a key that may need escaping.
    pub(crate) fn put_named(&mut self, name: &str, value: impl Into<Value>) {
        self.next();
        print_string(name, &mut self.0);
        self.0.push_str(COMPACT.key);
        print(&value.into(), &COMPACT, &mut self.0);
    }

    pub(crate) fn text(&mut self, key: &'static str, text: Option<&str>) {
        if let Some(text) = text {
            self.key(key);
            print_string(text, &mut self.0);
        }
    }

    pub(crate) fn inner(&mut self, key: &'static str, fill: impl FnOnce(&mut Self)) {
        self.key(key);
        self.fill(fill);
    }

    pub(crate) fn put_some(&mut self, key: &'static str, value: Option<impl Into<Value>>) {
        if let Some(value) = value {
            self.put(key, value);
        }
    }

    /// Writes `true`, or omits the key.
    pub(crate) fn put_flag(&mut self, key: &'static str, flag: bool) {
        self.put_some(key, flag.then_some(true));
    }
}

/// Builds an object whose keys keep their insertion order.
pub(crate) struct Fields(Document);

/// Enough for a typical member or status document.
const FIELDS_CAPACITY: usize = 16;

impl Default for Fields {
    fn default() -> Self {
        Self(Document::with_capacity(FIELDS_CAPACITY))
    }
}

impl Fields {
    pub(crate) fn put(&mut self, key: &str, value: impl Into<Value>) {
        self.0.insert(key.to_owned(), value.into());
    }

    pub(crate) fn put_some(&mut self, key: &str, value: Option<impl Into<Value>>) {
        if let Some(value) = value {
            self.put(key, value);
        }
    }

    /// Inserts `true`, or omits the key.
    pub(crate) fn put_flag(&mut self, key: &str, flag: bool) {
        self.put_some(key, flag.then_some(true));
    }

    pub(crate) fn into_value(self) -> Value {
        Value::Object(self.0)
    }
}

struct Separators {
    item: &'static str,
    key: &'static str,
}

const COMPACT: Separators = Separators { item: ",", key: ":" };
const SPACED: Separators = Separators { item: ", ", key: ": " };

fn print(value: &Value, with: &Separators, out: &mut String) {
    match value {
        Value::Null => out.push_str("null"),
        Value::Bool(true) => out.push_str("true"),
        Value::Bool(false) => out.push_str("false"),
        Value::Number(number) if number.is_f64() => out.push_str(&number_text(number)),
        // Writing into a String cannot fail.
        Value::Number(number) => drop(write!(out, "{number}")),
        Value::String(text) => print_string(text, out),
        Value::Array(items) => {
            out.push('[');
            for (i, item) in items.iter().enumerate() {
                out.push_str(if i == 0 { "" } else { with.item });
                print(item, with, out);
            }
            out.push(']');
        }
        Value::Object(object) => print_object(object, with, out),
    }
}

fn print_object(object: &Document, with: &Separators, out: &mut String) {
    out.push('{');
    for (i, (key, item)) in object.iter().enumerate() {
        out.push_str(if i == 0 { "" } else { with.item });
        print_string(key, out);
        out.push_str(with.key);
        print(item, with, out);
    }
    out.push('}');
}

fn print_string(text: &str, out: &mut String) {
    out.push('"');
    // All bytes are looked at, whatever the first is: that is faster.
    let is_plain = |byte| matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\');
    if text.bytes().fold(true, |plain, byte| plain & is_plain(byte)) {
        out.push_str(text);
    } else {
        print_escaped(text, out);
    }
    out.push('"');
}

fn print_escaped(text: &str, out: &mut String) {
    for c in text.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\u{8}' => out.push_str("\\b"),
            '\u{c}' => out.push_str("\\f"),
            ' '..='~' => out.push(c),
            other => {
                for unit in other.encode_utf16(&mut [0; 2]) {
                    // Writing into a String cannot fail.
                    let _ = write!(out, "\\u{unit:04x}");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn two_spellings_of_one_value() {
        let value = json!({"a": [1, true, null], "b": {"c": "x"}, "d": [], "e": {}});
        assert_eq!(compact(&value), r#"{"a":[1,true,null],"b":{"c":"x"},"d":[],"e":{}}"#);
        assert_eq!(spaced(&value), r#"{"a": [1, true, null], "b": {"c": "x"}, "d": [], "e": {}}"#);
    }

    #[test]
    fn text_is_ascii() {
        assert_eq!(compact(&json!("ä€😀\u{7f}\u{1}\"\\/\n")), r#""\u00e4\u20ac\ud83d\ude00\u007f\u0001\"\\/\n""#);
    }
}
