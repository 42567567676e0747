//! `/tamada/upgrade`: shows, starts, aborts, rolls back or finalizes a major upgrade. A request names a version, and
//! never a program or a path.

use hyper::StatusCode;
use serde::Serialize;
use serde_json::Value;
use tamada_backup::{CatalogDepth, Restorability};
use tamada_model::{
    Document, MemberName, PgMajor, Report, Request, ReserveChoice, UpgradeOptions, UpgradeRequest, UpgradeStart,
};
use tamada_wire::keys::upgrade_object;

use super::pitr::field;
use super::response::ApiResponse;
use super::{AgentHandle, Server};
use crate::routes::Body;

/// The body as a client writes it, and `parse` reads it. [`UpgradeRequest`] describes the actions.
#[derive(Serialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum UpgradeBody {
    Start(UpgradeFields),
    Abort { id: u64 },
    Rollback { id: u64 },
    Finalize { id: u64 },
    UpdateExtensions { id: u64 },
    KeepExtensions { id: u64 },
}

/// Released agents refuse an unknown field, so a new one must be skipped while it has its default.
#[derive(Clone, Default, Serialize)]
pub struct UpgradeFields {
    pub to: i64,
    /// A member's name, `false` for no reserve, or null for the agent's choice.
    pub reserve: Value,
    pub without_backup: bool,
    pub drop_logical_slots: bool,
    pub update_extensions: bool,
    pub check_only: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub after_check: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

impl Body for UpgradeBody {
    fn only_asks(&self) -> bool {
        matches!(self, Self::Start(start) if start.dry_run || start.check_only)
    }
}

const START_FIELDS: [&str; 9] = [
    "action",
    "to",
    "check_only",
    "after_check",
    "drop_logical_slots",
    "update_extensions",
    "without_backup",
    "dry_run",
    "reserve",
];

const RECENT_BACKUP_SECONDS: f64 = 24.0 * 3600.0;

pub(super) fn show(report: &Report) -> ApiResponse {
    match report.cluster.as_ref().and_then(|cluster| cluster.upgrade.as_ref()) {
        Some(key) => ApiResponse::json(StatusCode::OK, &upgrade_object(&key.value)),
        None => ApiResponse::text(StatusCode::NOT_FOUND, "no major upgrade is known"),
    }
}

impl<D: AgentHandle> Server<D> {
    pub(super) async fn upgrade(&self, fields: &Document) -> Result<ApiResponse, ApiResponse> {
        self.require_authentication("a major upgrade stops the cluster")?;
        let report = self.agent.report();
        let present = report.postgres.as_ref().and_then(|facts| facts.data.present());
        let from = present.and_then(|present| present.major);
        let mut request =
            parse(fields, &report.name, from).map_err(|problem| ApiResponse::text(StatusCode::BAD_REQUEST, problem))?;
        match &mut request {
            UpgradeRequest::Start(start) => {
                start.needs_reserve = start.needs_reserve && !self.has_recent_backup(&report).await
            }
            UpgradeRequest::Abort { data, .. } => *data = present.and_then(|present| present.system_id),
            UpgradeRequest::Rollback { .. }
            | UpgradeRequest::Finalize { .. }
            | UpgradeRequest::UpdateExtensions { .. }
            | UpgradeRequest::KeepExtensions { .. } => {}
        }
        Ok(self.submit(Request::Upgrade(request)).await)
    }

    async fn has_recent_backup(&self, report: &Report) -> bool {
        let Ok(catalog) = self.agent.backups(CatalogDepth::WithArchive).await else { return false };
        let last = catalog.own_backups().rfind(|backup| catalog.restorability(backup) == Restorability::Yes);
        let age = last.map(|backup| self.agent.now().wall.seconds_from(backup.stop));
        report.system_id == Some(catalog.system_id) && age.is_some_and(|age| age < RECENT_BACKUP_SECONDS)
    }
}

/// The error is the text of the response. An unknown field is refused, because a misspelled `check_only` would stop the
/// cluster.
fn parse(fields: &Document, member: &MemberName, from: Option<PgMajor>) -> Result<UpgradeRequest, String> {
    let action = fields.get("action").and_then(Value::as_str);
    let known = if action == Some("start") { &START_FIELDS[..] } else { &["action", "id"] };
    let id = || field(fields, "id", "a number", Value::as_u64)?.ok_or_else(|| "id is required".to_owned());
    let request = match action {
        Some("start") => UpgradeRequest::Start(parse_start(fields, member, from)?),
        Some("abort") => UpgradeRequest::Abort { id: id()?, data: None },
        Some("rollback") => UpgradeRequest::Rollback { id: id()? },
        Some("finalize") => UpgradeRequest::Finalize { id: id()? },
        Some("update_extensions") => UpgradeRequest::UpdateExtensions { id: id()? },
        Some("keep_extensions") => UpgradeRequest::KeepExtensions { id: id()? },
        Some(_) | None => {
            return Err(
                "action must be start, abort, rollback, finalize, update_extensions or keep_extensions".to_owned()
            );
        }
    };
    fields
        .keys()
        .find(|key| !known.contains(&key.as_str()))
        .map_or(Ok(request), |key| Err(format!("unknown field {key}")))
}

fn parse_start(fields: &Document, member: &MemberName, from: Option<PgMajor>) -> Result<UpgradeStart, String> {
    let flag = |key| field(fields, key, "true or false", Value::as_bool).map(Option::unwrap_or_default);
    let major = |value: &Value| value.as_u64().filter(|major| (10..100).contains(major)).map(|n| PgMajor::of(n as u32));
    let reserve = |value: &Value| match value.as_str() {
        Some(name) => Some(ReserveChoice::Member(name.into())),
        None => (value.as_bool() == Some(false)).then_some(ReserveChoice::None),
    };
    Ok(UpgradeStart {
        member: member.clone(),
        to: field(fields, "to", "a major version, such as 18", major)?.ok_or("to is required")?,
        from: from.ok_or("this member has no data; ask the leader")?,
        options: UpgradeOptions {
            check_only: flag("check_only")?,
            after_check: flag("after_check")?,
            drop_logical_slots: flag("drop_logical_slots")?,
            update_extensions: flag("update_extensions")?,
        },
        reserve: field(fields, "reserve", "a member's name or false", reserve)?.unwrap_or(ReserveChoice::Automatic),
        needs_reserve: !flag("without_backup")?,
        dry_run: flag("dry_run")?,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tamada_wire::fixture;

    use super::*;

    #[test]
    fn every_field_of_a_client_is_read() {
        let body = UpgradeBody::Start(UpgradeFields {
            to: 18,
            reserve: false.into(),
            without_backup: true,
            drop_logical_slots: true,
            update_extensions: true,
            check_only: true,
            after_check: true,
            dry_run: true,
        });
        let (member, from, to) = (MemberName::new("a"), PgMajor::of(15), PgMajor::of(18));
        let parsed = parse(&fixture::object(json!(body)), &member, Some(from));
        let options =
            UpgradeOptions { check_only: true, after_check: true, drop_logical_slots: true, update_extensions: true };
        let reserve = ReserveChoice::None;
        let start = UpgradeStart { member, from, to, options, reserve, needs_reserve: false, dry_run: true };
        assert_eq!(parsed, Ok(UpgradeRequest::Start(start)));
    }

    #[test]
    fn invalid_requests_are_refused() {
        for (fields, expected) in [
            (json!({"to": 18}), "action must be"),
            (json!({"action": "finalize"}), "id is required"),
            (json!({"action": "rollback", "id": 1, "dry_run": true}), "unknown field dry_run"),
            (json!({"action": "start", "to": "../18"}), "to must be a major version"),
            (json!({"action": "start", "to": 18, "check": true}), "unknown field check"),
            (json!({"action": "start", "to": 18, "reserve": true}), "reserve must be"),
        ] {
            let problem = parse(&fixture::object(fields.clone()), &"a".into(), Some(PgMajor::of(15))).unwrap_err();
            assert!(problem.contains(expected), "{fields}: {problem}");
        }
    }
}
