//! Where a point-in-time recovery should stop, and how it gets there.

use std::fmt;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::formats::or_absent;
use crate::formats::spellings::{lsn_text, utc_text};
use crate::{Lsn, Timeline, Wall, timestamp};

/// Where a point-in-time recovery stops.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub enum RecoveryTarget {
    #[serde(rename = "target_time")]
    Time(Wall),
    #[serde(rename = "target_lsn", with = "lsn_text")]
    Lsn(Lsn),
    /// A restore point, created with `pg_create_restore_point`.
    #[serde(rename = "target_name")]
    Name(String),
}

impl RecoveryTarget {
    /// PostgreSQL's limit for the name of a restore point.
    pub const MAX_NAME_BYTES: usize = 63;

    /// `None` if the name is empty or too long, or has a control character.
    pub fn named(name: &str) -> Option<Self> {
        let is_valid = (1..=Self::MAX_NAME_BYTES).contains(&name.len()) && !name.contains(char::is_control);
        is_valid.then(|| Self::Name(name.to_owned()))
    }
}

/// A derived reader would take the first of several targets.
impl<'de> Deserialize<'de> for RecoveryTarget {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let plan = Value::deserialize(from)?;
        let target = match ["target_time", "target_lsn", "target_name"].map(|key| plan[key].as_str()) {
            [Some(time), None, None] => timestamp::instant(time).map(Self::Time),
            [None, Some(lsn), None] => Lsn::parse(lsn).map(Self::Lsn),
            [None, None, Some(name)] => Self::named(name),
            _ => None,
        };
        target.ok_or_else(|| Error::custom("not exactly one valid recovery target"))
    }
}

impl fmt::Display for RecoveryTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecoveryTarget::Time(time) => f.write_str(&time.utc()),
            RecoveryTarget::Lsn(lsn) => write!(f, "LSN {lsn}"),
            RecoveryTarget::Name(name) => write!(f, "restore point \"{name}\""),
        }
    }
}

/// What the operator asks for. The backup and the timeline are chosen if they are not given.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RestoreRequest {
    pub target: RecoveryTarget,
    pub set: Option<String>,
    pub timeline: Option<Timeline>,
}

/// Everything that a restore needs, so that a repeated restore has the same result.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RestorePlan {
    #[serde(flatten)]
    pub target: RecoveryTarget,
    /// The label of the backup.
    #[serde(rename = "set")]
    pub backup: String,
    /// The `recovery_target_timeline`.
    pub timeline: Timeline,
}

/// How far a recovery has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RecoveryPoint {
    pub lsn: Lsn,
    /// `None` if the running server has replayed no commit; it starts from the last restartpoint.
    #[serde(default, serialize_with = "utc_text", deserialize_with = "or_absent")]
    pub last_commit: Option<Wall>,
}
