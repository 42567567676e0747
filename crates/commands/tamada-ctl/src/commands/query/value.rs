//! Converts PostgreSQL's text output to typed values, so that they print as they do in patronictl.
//!
//! A value of any other type, or in an unexpected form (`infinity`, `NaN`, another `DateStyle`), keeps PostgreSQL's text.

use std::iter::Peekable;
use std::str::Chars;

use serde_json::{Number, Value};

#[derive(Clone, Copy)]
enum Kind {
    Bool,
    Integer,
    Float,
    Json,
    Time,
    Interval,
    Text,
}

/// The OID of a built-in type, the OID of its array type, and how it is converted.
const TYPES: [(u32, u32, Kind); 24] = [
    (16, 1000, Kind::Bool),
    (21, 1005, Kind::Integer),    // smallint
    (23, 1007, Kind::Integer),    // integer
    (20, 1016, Kind::Integer),    // bigint
    (26, 1028, Kind::Integer),    // oid
    (700, 1021, Kind::Float),     // real
    (701, 1022, Kind::Float),     // double precision
    (114, 199, Kind::Json),       // json
    (3802, 3807, Kind::Json),     // jsonb
    (1083, 1183, Kind::Time),     // time
    (1266, 1270, Kind::Time),     // timetz
    (1114, 1115, Kind::Time),     // timestamp
    (1184, 1185, Kind::Time),     // timestamptz
    (1186, 1187, Kind::Interval), // interval
    (18, 1002, Kind::Text),       // "char"
    (19, 1003, Kind::Text),       // name
    (25, 1009, Kind::Text),       // text
    (1042, 1014, Kind::Text),     // character
    (1043, 1015, Kind::Text),     // character varying
    (1082, 1182, Kind::Text),     // date
    (1700, 1231, Kind::Text),     // numeric: a float would lose digits
    (869, 1041, Kind::Text),      // inet
    (650, 651, Kind::Text),       // cidr
    (829, 1040, Kind::Text),      // macaddr
];

const MICROS_PER_SECOND: i128 = 1_000_000;
const MICROS_PER_DAY: i128 = 86_400 * MICROS_PER_SECOND;

pub fn decode(type_oid: u32, text: Option<&str>) -> Value {
    let Some(text) = text else { return Value::Null };
    match TYPES.iter().find(|(scalar, array, _)| [*scalar, *array].contains(&type_oid)) {
        Some((oid, _, kind)) if *oid == type_oid => scalar(*kind, text),
        Some((_, _, kind)) => {
            // Bounds other than the default precede the braces: `[0:1]={1,2}`.
            let braces = text.find('{').map_or(text, |start| &text[start..]);
            array(*kind, &mut braces.chars().peekable()).unwrap_or_else(|| text.into())
        }
        None => text.into(),
    }
}

fn scalar(kind: Kind, text: &str) -> Value {
    let converted = match kind {
        Kind::Bool => Some(Value::Bool(text == "t")),
        Kind::Integer => text.parse::<i64>().ok().map(Value::from),
        Kind::Float => text.parse().ok().and_then(Number::from_f64).map(Value::Number),
        Kind::Json => serde_json::from_str(text).ok(),
        Kind::Time => time(text).map(Value::from),
        Kind::Interval => interval(text).map(Value::from),
        Kind::Text => None,
    };
    converted.unwrap_or_else(|| text.into())
}

/// Reads `{a,"b c",NULL,{d}}`. PostgreSQL limits the nesting to six dimensions.
fn array(kind: Kind, input: &mut Peekable<Chars<'_>>) -> Option<Value> {
    input.next_if_eq(&'{')?;
    let mut elements = Vec::new();
    while input.next_if_eq(&'}').is_none() {
        input.next_if_eq(&',');
        elements.push(match *input.peek()? {
            '{' => array(kind, input)?,
            '"' => scalar(kind, &quoted_element(input)?),
            _ => {
                let text: String = std::iter::from_fn(|| input.next_if(|c| !matches!(c, ',' | '}'))).collect();
                if text == "NULL" { Value::Null } else { scalar(kind, &text) }
            }
        });
    }
    Some(Value::Array(elements))
}

fn quoted_element(input: &mut Peekable<Chars<'_>>) -> Option<String> {
    input.next();
    let mut text = String::new();
    loop {
        match input.next()? {
            '"' => return Some(text),
            '\\' => text.push(input.next()?),
            other => text.push(other),
        }
    }
}

/// `10:00:00.5+02` becomes `10:00:00.500000+02:00`, with or without a date before it.
fn time(text: &str) -> Option<String> {
    let (seconds, rest) = text.split_at_checked(text.find(':')? + ":00:00".len())?;
    let (fraction, offset) = rest.split_at(rest.find(['+', '-']).unwrap_or(rest.len()));
    if rest.contains(' ') {
        return None;
    }
    let fraction = if fraction.is_empty() { String::new() } else { format!("{fraction:0<7}") };
    let minutes = if offset.len() == "+00".len() { ":00" } else { "" };
    Some(format!("{seconds}{fraction}{offset}{minutes}"))
}

/// `1 mon 2 days 03:00:00` becomes `32 days, 3:00:00`. As in patronictl, a month has 30 days and a year 365.
fn interval(text: &str) -> Option<String> {
    let mut total = 0;
    let mut parts = text.split(' ');
    while let Some(part) = parts.next() {
        if part.contains(':') {
            total += clock_micros(part)?;
            continue;
        }
        let days = match parts.next()?.trim_end_matches('s') {
            "year" => 365,
            "mon" => 30,
            "day" => 1,
            _ => return None,
        };
        total += i128::from(part.parse::<i32>().ok()?) * days * MICROS_PER_DAY;
    }
    let (days, rest) = (total.div_euclid(MICROS_PER_DAY), total.rem_euclid(MICROS_PER_DAY));
    let (seconds, micros) = (rest / MICROS_PER_SECOND, rest % MICROS_PER_SECOND);
    let days = match days {
        0 => String::new(),
        1 | -1 => format!("{days} day, "),
        _ => format!("{days} days, "),
    };
    let fraction = if micros == 0 { String::new() } else { format!(".{micros:06}") };
    Some(format!("{days}{}:{:02}:{:02}{fraction}", seconds / 3600, seconds / 60 % 60, seconds % 60))
}

/// Reads `-26:00:01.5`.
fn clock_micros(text: &str) -> Option<i128> {
    let unsigned = text.trim_start_matches(['+', '-']);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let seconds = whole.split(':').try_fold(0, |sum, part| Some(sum * 60 + i128::from(part.parse::<i64>().ok()?)))?;
    let micros = seconds * MICROS_PER_SECOND + format!("{fraction:0<6}").parse::<i128>().ok()?;
    Some(if text.starts_with('-') { -micros } else { micros })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(type_oid: u32, text: &str) -> String {
        tamada_config::python_text(&decode(type_oid, Some(text)))
    }

    /// The expected texts are the output of patronictl 4.1.5.
    #[test]
    fn values_print_as_in_patronictl() {
        for (type_oid, text, expected) in [
            (701, "1e+20", "1e+20"),
            (700, "2", "2.0"),
            (114, r#"{"b":[1,true,null],"a":"x"}"#, "{'b': [1, True, None], 'a': 'x'}"),
            (1009, r#"{"a b",c'd,NULL,"NULL"}"#, r#"['a b', "c'd", None, 'NULL']"#),
            (1016, "{{1,2},{3,4}}", "[[1, 2], [3, 4]]"),
            (1184, "2020-01-02 03:04:05.5+00", "2020-01-02 03:04:05.500000+00:00"),
            (1114, "2020-01-02 03:04:05", "2020-01-02 03:04:05"),
            (1266, "03:04:05+05:30", "03:04:05+05:30"),
            (1186, "1 year 2 mons 3 days 04:05:06.5", "428 days, 4:05:06.500000"),
            (1186, "-00:00:01", "-1 day, 23:59:59"),
            (1186, "26:00:00", "1 day, 2:00:00"),
            (1700, "1.50", "1.50"),
        ] {
            assert_eq!(printed(type_oid, text), expected);
        }
    }

    #[test]
    fn unexpected_forms_keep_their_text() {
        for (type_oid, text) in
            [(701, "NaN"), (1184, "infinity"), (1184, "0044-03-15 12:00:00+00 BC"), (1186, "P1D"), (1007, "{1,")]
        {
            assert_eq!(printed(type_oid, text), text);
        }
    }
}
