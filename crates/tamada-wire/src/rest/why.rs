//! `GET /tamada/why`: what this member is doing, since when, why, and what would help.

use std::collections::BTreeMap;

use serde_json::Value;
use tamada_model::{Diagnosis, MemberName, Mono, Progress, Report, Wall};

use super::{StatusView, parse_progress, progress_document};
use crate::json::Fields;
use crate::time::{self, ZonedTime};

/// One member's diagnosis. The code and the severity are texts, because a later version may send others.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MemberWhy {
    pub name: String,
    pub role: Option<String>,
    pub state: Option<String>,
    pub code: String,
    pub severity: String,
    /// The status message in the member's log.
    pub status: Option<String>,
    pub since: Option<Wall>,
    /// The time since then, measured by the member's monotonic clock.
    pub seconds: Option<u64>,
    pub cause: Option<String>,
    pub hint: Option<String>,
    /// Of the program that copies or restores the data directory, if one runs.
    pub progress: Option<Progress>,
    /// When the member's agent first read the current pause.
    pub paused_since: Option<Wall>,
}

impl MemberWhy {
    pub fn to_json(&self) -> Value {
        self.fields().into_value()
    }

    /// Every field is present, so that scripts need not test for it.
    fn fields(&self) -> Fields {
        let whole_seconds = |at: Wall| ZonedTime::utc(Wall::from_micros(at.seconds() * 1_000_000)).iso();
        let mut fields = Fields::default();
        fields.put("name", self.name.as_str());
        fields.put("role", self.role.as_deref());
        fields.put("state", self.state.as_deref());
        fields.put("code", self.code.as_str());
        fields.put("severity", self.severity.as_str());
        fields.put("status", self.status.as_deref());
        fields.put("since", self.since.map(whole_seconds));
        fields.put("seconds", self.seconds);
        fields.put("cause", self.cause.as_deref());
        fields.put("hint", self.hint.as_deref());
        fields.put("progress", progress_document(self.progress.as_ref())["progress"].take());
        fields.put("paused_since", self.paused_since.map(whole_seconds));
        fields
    }
}

/// The body of the response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WhyDocument {
    pub member: MemberWhy,
    pub scope: String,
    /// The `api_url` of each member in the last read of the DCS. `tamadactl why` finds them by it while the DCS is down.
    pub members: BTreeMap<MemberName, String>,
}

impl WhyDocument {
    pub fn new(report: &Report, diagnosis: &Diagnosis, progress: Option<Progress>, now: Mono) -> Self {
        let view = StatusView::new(report, now);
        let member = MemberWhy {
            name: report.name.to_string(),
            role: Some(view.role().text().to_owned()),
            state: Some(
                view.replication_state().filter(|_| !view.is_stalled()).unwrap_or(view.state().text()).to_owned(),
            ),
            code: diagnosis.code.text().to_owned(),
            severity: diagnosis.code.severity().text().to_owned(),
            status: Some(report.status_message.clone()).filter(|message| !message.is_empty()),
            since: Some(diagnosis.since.wall),
            seconds: Some(now.since(diagnosis.since.mono).as_secs()),
            cause: diagnosis.cause.clone(),
            hint: diagnosis.hint.clone(),
            progress,
            paused_since: report.paused_since,
        };
        let members = report.cluster.iter().flat_map(|cluster| &cluster.members);
        let members = members.filter_map(|(name, member)| Some((name.clone(), member.api_url.clone()?))).collect();
        Self { member, scope: report.scope.clone(), members }
    }

    pub fn to_json(&self) -> Value {
        let mut fields = self.member.fields();
        fields.put("scope", self.scope.as_str());
        let members = self.members.iter().map(|(name, url)| (name.to_string(), url.as_str().into()));
        fields.put("members", Value::Object(members.collect()));
        fields.into_value()
    }

    /// `None` for any other document. Patroni and older versions answer this path with their status document.
    pub fn parse(body: &Value) -> Option<Self> {
        let text = |key: &str| body.get(key)?.as_str().map(str::to_owned);
        let member = MemberWhy {
            name: text("name")?,
            role: text("role"),
            state: text("state"),
            code: text("code")?,
            severity: text("severity")?,
            status: text("status"),
            since: text("since").and_then(|since| time::instant(&since)),
            seconds: body.get("seconds").and_then(Value::as_u64),
            cause: text("cause"),
            hint: text("hint"),
            progress: parse_progress(body),
            paused_since: text("paused_since").and_then(|since| time::instant(&since)),
        };
        Some(Self { member, scope: text("scope")?, members: body.get("members").map(api_urls).unwrap_or_default() })
    }
}

/// Parses `{"name": "api_url"}`, which is also the body of `GET /failsafe`.
pub fn api_urls(object: &Value) -> BTreeMap<MemberName, String> {
    let entries = object.as_object().into_iter().flatten();
    entries.filter_map(|(name, url)| Some((MemberName::new(name), url.as_str()?.to_owned()))).collect()
}
