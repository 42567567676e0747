//! `GET /tamada/why`: what this member is doing, since when, why, and what would help.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};
use tamada_model::formats::valid_entries;
use tamada_model::{Code, Diagnosis, MemberName, Mono, Progress, Report, Wall};

use super::{StatusView, parse_progress, progress_document};
use crate::adapters::{or_absent, whole_seconds};
use crate::code::ReportedCode;

/// One member's diagnosis. The severity is a text, because a later version may send others.
/// Every field is written, so that scripts need not test for it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MemberWhy {
    pub name: String,
    #[serde(default, deserialize_with = "or_absent")]
    pub role: Option<String>,
    #[serde(default, deserialize_with = "or_absent")]
    pub state: Option<String>,
    pub code: ReportedCode,
    pub severity: String,
    /// The status message in the member's log.
    #[serde(default, deserialize_with = "or_absent")]
    pub status: Option<String>,
    #[serde(default, with = "whole_seconds")]
    pub since: Option<Wall>,
    /// The time since then, measured by the member's monotonic clock.
    #[serde(default, deserialize_with = "or_absent")]
    pub seconds: Option<u64>,
    #[serde(default, deserialize_with = "or_absent")]
    pub cause: Option<String>,
    #[serde(default, deserialize_with = "or_absent")]
    pub hint: Option<String>,
    /// Of the program that copies or restores the data directory, if one runs.
    #[serde(default, serialize_with = "write_progress", deserialize_with = "read_progress")]
    pub progress: Option<Progress>,
    /// When the member's agent first read the current pause.
    #[serde(default, with = "whole_seconds")]
    pub paused_since: Option<Wall>,
}

impl MemberWhy {
    pub fn new(name: &str, code: Code) -> Self {
        let severity = code.severity().text().to_owned();
        Self { name: name.to_owned(), code: ReportedCode::Known(code), severity, ..Self::default() }
    }
}

/// The body of the response.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WhyDocument {
    #[serde(flatten)]
    pub member: MemberWhy,
    pub scope: String,
    /// The `api_url` of each member in the last read of the DCS. `tamadactl why` finds them by it while the DCS is down.
    #[serde(default, deserialize_with = "valid_entries")]
    pub members: BTreeMap<MemberName, String>,
    /// See [`Diagnosis::checks_dcs`]. An older agent does not say.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub checks_dcs: bool,
}

impl WhyDocument {
    pub fn new(report: &Report, diagnosis: &Diagnosis, progress: Option<Progress>, now: Mono) -> Self {
        let view = StatusView::new(report, now);
        let member = MemberWhy {
            role: Some(view.role().text().to_owned()),
            state: Some(
                view.replication_state().filter(|_| !view.is_stalled()).unwrap_or(view.state().text()).to_owned(),
            ),
            status: Some(report.status_message.clone()).filter(|message| !message.is_empty()),
            since: Some(diagnosis.since.wall),
            seconds: Some(now.since(diagnosis.since.mono).as_secs()),
            cause: diagnosis.cause.clone(),
            hint: diagnosis.hint.clone(),
            progress,
            paused_since: report.paused_since,
            ..MemberWhy::new(report.name.as_str(), diagnosis.code)
        };
        let members = report.cluster.iter().flat_map(|cluster| &cluster.members);
        let members = members.filter_map(|(name, member)| Some((name.clone(), member.api_url.clone()?))).collect();
        Self { member, scope: report.scope.clone(), members, checks_dcs: diagnosis.checks_dcs }
    }

    /// `None` for any other document. Patroni and older versions answer this path with their status document.
    pub fn parse(body: &Value) -> Option<Self> {
        Self::deserialize(body).ok()
    }
}

fn write_progress<S: Serializer>(progress: &Option<Progress>, out: S) -> Result<S::Ok, S::Error> {
    progress_document(progress.as_ref())["progress"].serialize(out)
}

fn read_progress<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Progress>, D::Error> {
    Value::deserialize(from).map(|progress| parse_progress(&json!({"progress": progress})))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::spaced;

    const SAMPLE: &str = include_str!("../../samples/why.json");

    fn round_trip(body: &Value) -> Option<String> {
        WhyDocument::parse(body).map(|document| spaced(&json!(document)))
    }

    #[test]
    fn the_body_has_whole_seconds_and_no_unknown_keys() {
        let received = SAMPLE.replace("+00:00", ".75+00:00").replace('{', r#"{"added": 1, "#);
        assert_eq!(round_trip(&serde_json::from_str(&received).unwrap()).unwrap(), SAMPLE);
    }

    #[test]
    fn a_code_of_a_later_release_is_kept() {
        let mut body: Value = serde_json::from_str(SAMPLE).unwrap();
        body["code"] = "not-invented-yet".into();
        assert_eq!(round_trip(&body), Some(spaced(&body)));
    }

    #[test]
    fn only_four_fields_must_be_present_and_well_formed() {
        let sample: Value = serde_json::from_str(SAMPLE).unwrap();
        for key in sample.as_object().unwrap().keys() {
            let (mut body, mut expected) = (sample.clone(), sample.clone());
            expected[key] = if key == "members" { json!({}) } else { Value::Null };
            let is_required = ["name", "code", "severity", "scope"].contains(&key.as_str());
            let expected = (!is_required).then(|| spaced(&expected));
            for malformed in [Value::Null, json!(-1), json!([])] {
                body[key] = malformed;
                assert_eq!(round_trip(&body), expected, "{body}");
            }
            body.as_object_mut().unwrap().remove(key);
            assert_eq!(round_trip(&body), expected, "{body}");
        }
    }
}
