//! Adapters for `#[serde(with)]`: how Tamada's own bodies hold times, and facts that could not be read.

use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};
use tamada_model::{EventKind, EventSeverity, Wall};

use crate::time::{self, ZonedTime};

/// Reads a value of the wrong type as `None`.
pub fn or_absent<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<Option<T>, D::Error> {
    Ok(serde_json::from_value(Value::deserialize(from)?).ok())
}

/// ISO 8601, in UTC.
pub mod iso {
    use super::*;

    pub fn serialize<S: Serializer>(at: &Wall, out: S) -> Result<S::Ok, S::Error> {
        ZonedTime::utc(*at).iso().serialize(out)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Wall, D::Error> {
        time::instant(&String::deserialize(from)?).ok_or_else(|| Error::custom("not a time with a zone"))
    }
}

/// A fact that could not be read is `{"error": "why"}`.
pub mod or_error {
    use super::*;

    pub fn serialize<S: Serializer>(fact: &Result<impl Serialize, String>, out: S) -> Result<S::Ok, S::Error> {
        fact.as_ref().map_or_else(|error| json!({"error": error}), |fact| json!(fact)).serialize(out)
    }

    pub fn deserialize<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<Result<T, String>, D::Error> {
        let value = Value::deserialize(from)?;
        match value["error"].as_str() {
            Some(error) => Ok(Err(error.to_owned())),
            None => serde_json::from_value(value).map(Ok).map_err(Error::custom),
        }
    }
}

/// `with` applies to a whole field, so a time inside an `Option` or a `Result` needs a type.
#[derive(Serialize, Deserialize)]
struct Iso(#[serde(with = "iso")] Wall);

pub mod iso_or_error {
    use super::*;

    pub fn serialize<S: Serializer>(at: &Result<Wall, String>, out: S) -> Result<S::Ok, S::Error> {
        or_error::serialize(&at.clone().map(Iso), out)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Result<Wall, String>, D::Error> {
        Ok(or_error::deserialize(from)?.map(|Iso(at)| at))
    }
}

pub mod optional_iso {
    use super::*;

    pub fn serialize<S: Serializer>(at: &Option<Wall>, out: S) -> Result<S::Ok, S::Error> {
        at.map(Iso).serialize(out)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Wall>, D::Error> {
        Ok(Option::deserialize(from)?.map(|Iso(at)| at))
    }
}

/// An optional time without its fraction. A malformed one is read as `None`.
pub mod whole_seconds {
    use super::*;

    pub fn serialize<S: Serializer>(at: &Option<Wall>, out: S) -> Result<S::Ok, S::Error> {
        at.map(|at| Iso(Wall::from_micros(at.seconds() * 1_000_000))).serialize(out)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Wall>, D::Error> {
        Ok(or_absent(from)?.map(|Iso(at)| at))
    }
}

pub mod event_kind {
    use super::*;

    pub fn serialize<S: Serializer>(kind: &EventKind, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(kind)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<EventKind, D::Error> {
        EventKind::parse(&String::deserialize(from)?).ok_or_else(|| Error::custom("not a kind of event"))
    }
}

/// An unknown severity is read as `None`.
pub mod event_severity {
    use super::*;

    pub fn serialize<S: Serializer>(severity: &Option<EventSeverity>, out: S) -> Result<S::Ok, S::Error> {
        severity.map(EventSeverity::text).serialize(out)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<EventSeverity>, D::Error> {
        let value = Value::deserialize(from)?;
        Ok(EventSeverity::ALL.into_iter().find(|severity| value == severity.text()))
    }
}
