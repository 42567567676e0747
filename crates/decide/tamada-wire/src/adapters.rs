//! Adapters for `#[serde(with)]`: how Tamada's own bodies hold whole seconds, and facts that could not be read.

use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};
pub use tamada_model::formats::or_absent;
use tamada_model::{Severity, Wall};

use crate::diagnostics::Unread;

/// A fact that could not be read is `{"error": "why"}`, as [`Unread`] is written.
pub mod or_error {
    use super::*;

    pub fn serialize<S: Serializer>(
        fact: &Result<impl Serialize, impl Clone + Into<Unread>>,
        out: S,
    ) -> Result<S::Ok, S::Error> {
        fact.as_ref().map_or_else(|error| json!(Into::<Unread>::into(error.clone())), |fact| json!(fact)).serialize(out)
    }

    pub fn deserialize<'de, D: Deserializer<'de>, T: DeserializeOwned, E: From<Unread>>(
        from: D,
    ) -> Result<Result<T, E>, D::Error> {
        let value = Value::deserialize(from)?;
        match value["error"].is_string() {
            true => serde_json::from_value::<Unread>(value).map(|unread| Err(unread.into())).map_err(Error::custom),
            false => serde_json::from_value(value).map(Ok).map_err(Error::custom),
        }
    }
}

/// An optional time without its fraction. A malformed one is read as `None`.
pub mod whole_seconds {
    use super::*;

    pub fn serialize<S: Serializer>(at: &Option<Wall>, out: S) -> Result<S::Ok, S::Error> {
        at.map(|at| Wall::from_micros(at.seconds() * 1_000_000)).serialize(out)
    }

    pub use super::or_absent as deserialize;
}

/// An unknown severity is read as `None`.
pub mod event_severity {
    use super::*;

    pub fn serialize<S: Serializer>(severity: &Option<Severity>, out: S) -> Result<S::Ok, S::Error> {
        severity.map(Severity::text).serialize(out)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Severity>, D::Error> {
        let value = Value::deserialize(from)?;
        Ok(Severity::OF_EVENTS.into_iter().find(|severity| value == severity.text()))
    }
}
