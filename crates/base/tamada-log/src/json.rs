//! The JSON log format, one object per line: the configured fields in order, then the static fields, then the event's
//! own fields.

use serde_json::{Number, Value};
use tamada_model::{Document, LogConfig, Wall};

use super::record::{Attribute, AttributeValue, Record};
use super::time_format::TimeFormat;

/// The attributes of the default plain format.
const DEFAULT_FIELDS: [&str; 3] = ["asctime", "levelname", "message"];

pub struct Fields {
    fields: Vec<Field>,
    static_fields: Document,
}

struct Field {
    /// `None` for an unknown attribute, which is written as `null`, as in Patroni.
    attribute: Option<Attribute>,
    key: String,
}

impl Fields {
    pub fn of(config: &LogConfig) -> Self {
        let field = |name: &str, key: &str| Field { attribute: Attribute::named(name), key: key.to_owned() };
        let fields = if config.json_fields.is_empty() {
            DEFAULT_FIELDS.iter().map(|name| field(name, name)).collect()
        } else {
            config.json_fields.iter().map(|(name, key)| field(name, key)).collect()
        };
        Self { fields, static_fields: config.static_fields.clone() }
    }

    pub fn fill(&self, record: &Record, calendar: &TimeFormat, started: Wall, line: &mut String) {
        let mut object = Document::new();
        for field in &self.fields {
            let value = match field.attribute {
                // The event's fields get their own keys, so they are not appended to the message.
                Some(Attribute::Message) => Value::String(record.message.clone()),
                Some(attribute) => json(record.attribute_value(attribute, || calendar.text(record.at), started)),
                None => Value::Null,
            };
            object.insert(field.key.clone(), value);
        }
        for (name, value) in &self.static_fields {
            object.insert(name.clone(), value.clone());
        }
        for (name, value) in &record.fields {
            object.entry(*name).or_insert_with(|| value.clone());
        }
        line.push_str(&tamada_wire::json::spaced(&Value::Object(object)));
    }
}

fn json(value: AttributeValue<'_>) -> Value {
    match value {
        AttributeValue::Text(text) => Value::String(text.into_owned()),
        AttributeValue::Integer(number) => number.into(),
        AttributeValue::Float(number) => Number::from_f64(number).map_or(Value::Null, Value::Number),
        AttributeValue::Nothing => Value::Null,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{record, time_format};

    fn line(fields: &[(&str, &str)], static_fields: &[(&str, Value)], record: &Record) -> String {
        let config = LogConfig {
            json: true,
            json_fields: fields.iter().map(|(name, as_)| ((*name).to_owned(), (*as_).to_owned())).collect(),
            static_fields: static_fields.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect(),
            ..LogConfig::default()
        };
        let mut line = String::new();
        Fields::of(&config).fill(record, &time_format(), record.at, &mut line);
        line
    }

    #[test]
    fn fields_in_order_renamed_and_static() {
        let fields = [("levelname", "level"), ("message", "message"), ("lineno", "line"), ("host", "host")];
        assert_eq!(
            line(&fields, &[("app", "tamada".into())], &record()),
            r#"{"level": "WARNING", "message": "disk is full", "line": 17, "host": null, "app": "tamada"}"#
        );
    }

    #[test]
    fn the_default_fields_match_the_plain_format() {
        assert_eq!(
            line(&[], &[], &record()),
            r#"{"asctime": "2026-07-24 12:12:29,012", "levelname": "WARNING", "message": "disk is full"}"#
        );
    }

    #[test]
    fn event_fields_are_added_but_replace_no_key() {
        let mut record = record();
        record.message = "two\nlines".into();
        record.fields = vec![("bytes", 7.into()), ("app", "other".into())];
        assert_eq!(
            line(&[("message", "m"), ("created", "t")], &[("app", "tamada".into())], &record),
            r#"{"m": "two\nlines", "t": 1784895149.012345, "app": "tamada", "bytes": 7}"#
        );
    }
}
