//! Access to a document's values by dotted path. `null` counts as absent.

use std::path::PathBuf;

use serde_json::Value;
use tamada_model::document::{boolean, scalar_text, truthy};
use tamada_model::{Document, Secret, units};

/// The value at the path, if it is there and not `null`.
pub fn at<'d>(document: &'d Document, path: &str) -> Option<&'d Value> {
    let mut parts = path.split('.');
    let mut value = document.get(parts.next()?)?;
    for part in parts {
        value = value.as_object()?.get(part)?;
    }
    (!value.is_null()).then_some(value)
}

/// The mapping at the path.
pub fn section<'d>(document: &'d Document, path: &str) -> Option<&'d Document> {
    at(document, path)?.as_object()
}

/// The mapping at the path. It is created if it is missing or is not a mapping.
pub fn section_mut<'d>(document: &'d mut Document, path: &str) -> &'d mut Document {
    let mut here = document;
    for part in path.split('.') {
        let value = here.entry(part).or_insert_with(|| Value::Object(Document::new()));
        if !value.is_object() {
            *value = Value::Object(Document::new());
        }
        here = value.as_object_mut().expect("made an object just above");
    }
    here
}

/// Sets the value at the path, and creates its parent sections.
pub fn set(document: &mut Document, path: &str, value: Value) {
    match path.rsplit_once('.') {
        Some((above, key)) => section_mut(document, above).insert(key.to_owned(), value),
        None => document.insert(path.to_owned(), value),
    };
}

/// Removes the value at the path.
pub fn remove(document: &mut Document, path: &str) {
    match path.rsplit_once('.') {
        Some((above, key)) if section(document, above).is_some() => {
            section_mut(document, above).shift_remove(key);
        }
        Some(_) => {}
        None => {
            document.shift_remove(path);
        }
    }
}

/// A scalar as a string; `None` if it is empty.
pub fn text(document: &Document, path: &str) -> Option<String> {
    let text = scalar_text(at(document, path).filter(|value| is_scalar(value))?);
    (!text.is_empty()).then_some(text)
}

pub fn join(section: &str, key: &str) -> String {
    if section.is_empty() { key.to_owned() } else { format!("{section}.{key}") }
}

pub fn secret(document: &Document, path: &str) -> Option<Secret> {
    text(document, path).map(Secret::new)
}

pub fn file(document: &Document, path: &str) -> Option<PathBuf> {
    text(document, path).map(PathBuf::from)
}

/// The value as a boolean. A value that is not a known boolean word counts by Python's truthiness.
pub fn flag(document: &Document, path: &str) -> bool {
    at(document, path).is_some_and(|value| boolean(value).unwrap_or_else(|| truthy(value)))
}

pub fn integer(document: &Document, path: &str, unit: Option<&str>) -> Option<i64> {
    units::integer(&scalar_text(at(document, path)?), unit)
}

/// `None` also if the number is not a port.
pub fn port(document: &Document, path: &str) -> Option<u16> {
    integer(document, path, None)?.try_into().ok()
}

/// The strings of a list, or the names in one string. Other list items are skipped.
pub fn texts(document: &Document, path: &str) -> Option<Vec<String>> {
    match at(document, path)? {
        Value::Array(items) => Some(items.iter().filter_map(Value::as_str).map(str::to_owned).collect()),
        Value::String(text) => Some(split_names(text)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Object(_) => None,
    }
}

/// Like [`texts`], but numbers and booleans count as strings.
pub fn scalars(document: &Document, path: &str) -> Option<Vec<String>> {
    at(document, path).map(scalars_in)
}

/// The entries of a mapping, with their values as strings.
pub fn text_entries<C: FromIterator<(String, String)>>(document: &Document, path: &str) -> C {
    section(document, path).into_iter().flatten().map(|(name, value)| (name.clone(), scalar_text(value))).collect()
}

pub fn scalars_in(value: &Value) -> Vec<String> {
    match value {
        Value::Array(items) => items.iter().map(scalar_text).collect(),
        Value::Bool(_) | Value::Number(_) | Value::String(_) => split_names(&scalar_text(value)),
        Value::Null | Value::Object(_) => Vec::new(),
    }
}

/// The lines of a file such as pg_hba.conf: a list, or one text with line breaks.
pub fn file_lines(document: &Document, path: &str) -> Option<Vec<String>> {
    match at(document, path)?.as_str() {
        Some(text) => Some(text.lines().map(str::to_owned).collect()),
        None => texts(document, path),
    }
}

/// Splits at commas and white space.
pub fn split_names(text: &str) -> Vec<String> {
    text.split([',', ' ', '\t', '\n']).filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

pub fn is_scalar(value: &Value) -> bool {
    match value {
        Value::Bool(_) | Value::Number(_) | Value::String(_) => true,
        Value::Null | Value::Array(_) | Value::Object(_) => false,
    }
}
