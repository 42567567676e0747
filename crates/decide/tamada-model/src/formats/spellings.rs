//! Adapters for `#[serde(with)]`, for the fields that are not spelled as their type usually is.
//!
//! Each `optional` module is for an `Option`, and reads a malformed value as `None`.

use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use super::parsed;
use crate::{Lsn, Wall, timestamp};

/// Writes a time, or an optional one, as [`timestamp::utc_text`] does. The reader of [`Wall`] accepts that too.
pub fn utc_text<S: Serializer>(at: &(impl Copy + Into<Option<Wall>>), out: S) -> Result<S::Ok, S::Error> {
    (*at).into().map(timestamp::utc_text).serialize(out)
}

/// `0/3000060`
pub mod lsn_text {
    use super::*;

    pub fn serialize<S: Serializer>(lsn: &Lsn, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(lsn)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Lsn, D::Error> {
        parsed(from, Lsn::parse, "an LSN")
    }
}

/// Sixteen hexadecimal digits.
pub mod hex {
    use super::*;

    pub fn serialize<S: Serializer>(id: &(impl Copy + Into<Option<u64>>), out: S) -> Result<S::Ok, S::Error> {
        (*id).into().map(|id| format!("{id:016x}")).serialize(out)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
        parsed(from, |text| u64::from_str_radix(text, 16).ok(), "a hexadecimal number")
    }

    pub mod optional {
        pub use super::serialize;
        use super::*;

        pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
            Ok(super::deserialize(Value::deserialize(from)?).ok())
        }
    }
}

pub mod millis {
    use super::*;

    pub fn serialize<S: Serializer>(time: &(impl Copy + Into<Option<Duration>>), out: S) -> Result<S::Ok, S::Error> {
        (*time).into().map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)).serialize(out)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
        u64::deserialize(from).map(Duration::from_millis)
    }

    pub mod optional {
        pub use super::serialize;
        use super::*;

        pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
            Ok(super::deserialize(Value::deserialize(from)?).ok())
        }
    }
}
