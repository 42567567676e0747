//! The `pgbouncer` key in the DCS, which names what Tamada may have paused.

use std::collections::BTreeSet;
use std::future::ready;
use std::time::Duration;

use serde_json::{Value, json};
use tamada_config::PgBouncerConfig;
use tamada_dcs::{AuxiliaryKey, Change, Dcs, DcsError, UpdateError};
use tamada_model::MemberName;
use tamada_os::clock::Deadline;

#[derive(Clone, PartialEq, Debug)]
pub struct Record {
    /// Identifies the pause. It is the time of its start in microseconds, but is never compared with a clock.
    pub id: i64,
    pub member: MemberName,
    /// The names of the targets.
    pub paused: BTreeSet<String>,
    /// Each member counts this from the moment it first reads the record.
    pub max_pause: Duration,
    /// Whether the pause is over, so that the targets are to be resumed.
    pub resume: bool,
}

impl Record {
    pub fn to_json(&self) -> String {
        let (member, max_pause) = (self.member.as_str(), self.max_pause.as_secs_f64());
        json!({"id": self.id, "member": member, "paused": self.paused, "max_pause": max_pause, "resume": self.resume})
            .to_string()
    }

    /// `None` if the value is malformed.
    pub fn parse(text: &str) -> Option<Self> {
        let value: Value = serde_json::from_str(text).ok()?;
        Some(Self {
            id: value["id"].as_i64()?,
            member: MemberName::new(value["member"].as_str()?),
            paused: value["paused"].as_array()?.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
            max_pause: Duration::try_from_secs_f64(value["max_pause"].as_f64()?.min(PgBouncerConfig::LONGEST_PAUSE))
                .ok()?,
            resume: value["resume"].as_bool()?,
        })
    }
}

pub(crate) async fn read(dcs: &dyn Dcs, timeout: Duration) -> Result<Option<Record>, DcsError> {
    Ok(dcs.read_auxiliary(AuxiliaryKey::PgBouncer, timeout).await?.and_then(|key| Record::parse(&key.value)))
}

/// Changes the record by compare-and-swap, and returns the result. A record without targets is deleted. After an error
/// the change may have been applied.
pub(crate) async fn update(
    dcs: &dyn Dcs,
    deadline: Deadline,
    change: impl Fn(Option<Record>) -> Option<Record>,
) -> Result<Option<Record>, DcsError> {
    let updated = tamada_dcs::update(dcs, AuxiliaryKey::PgBouncer, deadline, |key| {
        let before = key.and_then(|key| Record::parse(&key.value));
        let after = change(before.clone()).filter(|record| !record.paused.is_empty());
        let text = after.as_ref().map(Record::to_json);
        ready(Ok(if after == before { Change::Keep(after) } else { Change::Write(text, after) }))
    });
    updated.await.map_err(|error: UpdateError| match error {
        UpdateError::ReadFailed(error) | UpdateError::WriteFailed(error) => error,
        UpdateError::Contended | UpdateError::Indeterminate(_) => DcsError::unreachable(error.to_string()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_format_is_read_and_written() {
        let text = r#"{"id":7,"member":"a","paused":["10.0.0.5:6432"],"max_pause":30.0,"resume":false}"#;
        let record = Record::parse(text).unwrap();
        assert_eq!((record.id, record.max_pause, record.resume), (7, Duration::from_secs(30), false));
        assert_eq!(Record::parse(&text.replace("30.0", "1e19")).unwrap().max_pause, Duration::from_secs(3600));
        assert_eq!(record.to_json(), text);
        assert_eq!(Record::parse(&text.replace("30.0", "-1")), None);
        assert_eq!(Record::parse("[]"), None);
    }
}
