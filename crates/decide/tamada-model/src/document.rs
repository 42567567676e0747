//! Operations on schemaless JSON documents, such as the dynamic configuration.

use serde_json::{Map, Value};

/// A JSON object with arbitrary keys, such as the dynamic configuration or the tags.
pub type Document = Map<String, Value>;

/// Merges `patch_with` into `target` and returns whether anything changed. `null` removes a key, and objects are merged
/// recursively. A scalar is replaced only if its text differs, so `10` over `"10"` keeps the old type.
pub fn patch(target: &mut Document, patch_with: &Document) -> bool {
    let mut changed = false;
    for (key, new) in patch_with {
        changed |= match (target.get_mut(key), new) {
            (Some(_), Value::Null) => target.shift_remove(key).is_some(),
            (None, Value::Null) => false,
            (None, new) => {
                target.insert(key.clone(), new.clone());
                true
            }
            (Some(Value::Object(old)), Value::Object(new)) => patch(old, new),
            (Some(old), new) => {
                let differs = new.is_object() || scalar_text(old) != scalar_text(new);
                if differs {
                    *old = new.clone();
                }
                differs
            }
        };
    }
    changed
}

/// Compares scalars by their text, and objects recursively.
pub fn same(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Object(a), Value::Object(b)) => {
            a.len() == b.len() && a.iter().all(|(key, value)| b.get(key).is_some_and(|other| same(value, other)))
        }
        (a, b) => scalar_text(a) == scalar_text(b),
    }
}

/// A value as Patroni writes it to files and compares it: `True`, `None`, `10`, text without quotes.
pub fn scalar_text(value: &Value) -> String {
    match value {
        Value::Null => "None".to_owned(),
        Value::Bool(true) => "True".to_owned(),
        Value::Bool(false) => "False".to_owned(),
        Value::Number(number) => number_text(number),
        Value::String(text) => text.clone(),
        Value::Array(_) | Value::Object(_) => value.to_string(),
    }
}

/// A number as Patroni prints it. Floats take their shortest form, with a two-digit exponent (`1e-05`, `1e+16`) only
/// outside 1e-4 … 1e16.
pub fn number_text(number: &serde_json::Number) -> String {
    let value = match number.as_f64() {
        Some(value) if number.is_f64() => value,
        Some(_) | None => return number.to_string(),
    };
    if value != 0.0 && !(1e-4..1e16).contains(&value.abs()) {
        let text = format!("{value:e}");
        return match text.split_once('e') {
            Some((digits, exponent)) => {
                let (sign, exponent) = exponent.strip_prefix('-').map_or(('+', exponent), |exponent| ('-', exponent));
                format!("{digits}e{sign}{exponent:0>2}")
            }
            None => text,
        };
    }
    let text = format!("{value}");
    if text.contains('.') { text } else { format!("{text}.0") }
}

/// A boolean as Patroni parses it: `on/true/yes/1` or `off/false/no/0`, in any case.
pub fn boolean(value: &Value) -> Option<bool> {
    match scalar_text(value).to_lowercase().as_str() {
        "on" | "true" | "yes" | "1" => Some(true),
        "off" | "false" | "no" | "0" => Some(false),
        _ => None,
    }
}

/// Python's truthiness: anything but null, false, 0 and empty values.
pub fn truthy(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(b) => *b,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(map) => !map.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn object(value: Value) -> Document {
        match value {
            Value::Object(map) => map,
            other => panic!("not an object: {other}"),
        }
    }

    #[test]
    fn numbers_print_as_in_patroni() {
        for (value, text) in [
            (json!(1.0), "1.0"),
            (json!(0.1), "0.1"),
            (json!(1e16), "1e+16"),
            (json!(1.5e-7), "1.5e-07"),
            (json!(123456789012345.6), "123456789012345.6"),
            (json!(-0.0001), "-0.0001"),
            (json!(7), "7"),
        ] {
            assert_eq!(scalar_text(&value), text);
        }
    }

    #[test]
    fn patch_inserts_replaces_removes_and_reports_changes() {
        let mut target = object(json!({"a": 1, "b": {"c": "10", "d": 2}, "e": [1]}));
        assert!(!patch(&mut target, &object(json!({"b": {"c": 10}, "x": null}))));
        assert!(patch(&mut target, &object(json!({"a": null, "b": {"d": 3}, "f": {"g": null}}))));
        assert_eq!(Value::Object(target), json!({"b": {"c": "10", "d": 3}, "e": [1], "f": {"g": null}}));
    }
}
