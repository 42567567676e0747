//! `POST /tamada/pitr`: starts, confirms, retries or aborts a point-in-time recovery.
//!
//! A request names a target and never a command. The member that receives a `start` request is the one to be restored,
//! and checks the target against its own backup repository and its own disks.

use hyper::StatusCode;
use serde::Serialize;
use serde_json::{Value, json};
use tamada_backup::{Catalog, CatalogDepth, Coverage, Uncovered};
use tamada_model::{
    Cluster, Document, Member, PitrRequest, PitrStart, RecoveryTarget, ReplyBody, Request, RestoreRequest, Role,
    Timeline,
};
use tamada_wire::backups::{lsn_target, name_target, time_target};
use tamada_wire::time;

use super::response::ApiResponse;
use super::{AgentHandle, Server};
use crate::routes::Body;

/// The body as a client writes it, and `parse` reads it.
#[derive(Serialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum PitrBody {
    Start(RestoreFields),
    Promote { id: u64 },
    Retry { id: u64 },
    Abort { id: u64, member: Option<String> },
}

/// Released agents refuse an unknown field, so a new one must be skipped while it has its default.
#[derive(Clone, Default, Serialize)]
pub struct RestoreFields {
    pub target_time: Option<String>,
    pub target_lsn: Option<String>,
    pub target_name: Option<String>,
    pub set: Option<String>,
    pub timeline: Option<i64>,
    pub archive_wal: bool,
    pub dry_run: bool,
}

impl Body for PitrBody {
    fn only_asks(&self) -> bool {
        matches!(self, Self::Start(start) if start.dry_run)
    }
}

const START_FIELDS: [&str; 8] =
    ["action", "target_time", "target_lsn", "target_name", "set", "timeline", "archive_wal", "dry_run"];

#[derive(PartialEq, Eq, Debug)]
enum Action {
    Start { request: RestoreRequest, archive_wal: bool, dry_run: bool },
    Other(PitrRequest),
}

impl<D: AgentHandle> Server<D> {
    pub(super) fn require_authentication(&self, risk: &str) -> Result<(), ApiResponse> {
        let policy = self.policy();
        if policy.expected_auth.is_some() || policy.requires_certificate() {
            return Ok(());
        }
        let text = format!(
            "{risk}, so it is refused while the REST API is open to everyone; set restapi.authentication or \
             restapi.verify_client, and reload"
        );
        Err(ApiResponse::text(StatusCode::FORBIDDEN, text))
    }

    pub(super) async fn pitr(&self, fields: &Document) -> Result<ApiResponse, ApiResponse> {
        self.require_authentication("a point-in-time recovery discards data")?;
        match parse(fields).map_err(|problem| ApiResponse::text(StatusCode::BAD_REQUEST, problem))? {
            Action::Start { request, archive_wal, dry_run } => self.start_pitr(&request, archive_wal, dry_run).await,
            Action::Other(request) => Ok(self.submit(Request::Pitr(request)).await),
        }
    }

    /// With `archive_wal`, the target may be in WAL that the primary has yet to archive.
    pub(super) async fn cover(
        &self,
        request: &RestoreRequest,
        archive_wal: bool,
    ) -> Result<(Catalog, Coverage), ApiResponse> {
        let catalog =
            self.agent.backups(CatalogDepth::WithArchive).await.map_err(|error| refusal(error.to_string()))?;
        let cluster = self.agent.report().cluster.clone().ok_or_else(|| {
            ApiResponse::text(StatusCode::SERVICE_UNAVAILABLE, "the agent has not been able to read the DCS")
        })?;
        let coverage = match catalog.cover(request, cluster.system_id(), self.agent.now().wall) {
            Err(Uncovered::BeyondArchive { coverage, is_abandoned: false, .. })
                if archive_wal && primary_has_wal_for(&cluster, &request.target) =>
            {
                let caveat =
                    "The WAL of the target is not archived yet. If step 1 does not change that, nothing is stopped.";
                Coverage { caveat: Some(caveat.to_owned()), ..*coverage }
            }
            covered => covered.map_err(|uncovered| refusal(uncovered.to_string()))?,
        };
        Ok((catalog, coverage))
    }

    async fn start_pitr(
        &self,
        request: &RestoreRequest,
        archive_wal: bool,
        dry_run: bool,
    ) -> Result<ApiResponse, ApiResponse> {
        let (catalog, Coverage { plan, backup, caveat }) = self.cover(request, archive_wal).await?;
        let report = self.agent.report();
        let cluster = report.cluster.as_deref();
        let checked = self.agent.check_restore(plan.clone(), cluster.and_then(primary).and_then(Member::address)).await;
        checked.map_err(|why| refusal(format!("{} cannot restore backup {}: {why}", report.name, plan.backup)))?;
        let archived_timeline = catalog.newest_timeline();
        let start = PitrStart { member: report.name.clone(), plan, archived_timeline, archive_wal, dry_run };
        let mut reply = self.agent.submit(Request::Pitr(PitrRequest::Start(Box::new(start)))).await;
        if let ReplyBody::Json(body) = &mut reply.body {
            body["backup"] = json!({"type": backup.kind, "stop": time::utc_text(backup.stop), "size": backup.size});
            body["caveat"] = json!(caveat);
        }
        Ok(reply.into())
    }
}

fn refusal(problem: String) -> ApiResponse {
    ApiResponse::text(StatusCode::CONFLICT, problem)
}

fn primary(cluster: &Cluster) -> Option<&Member> {
    cluster.leader_member().filter(|leader| leader.is_running() && leader.role == Some(Role::Primary))
}

/// Whether a running primary can supply the WAL that the archive lacks.
fn primary_has_wal_for(cluster: &Cluster, target: &RecoveryTarget) -> bool {
    primary(cluster).filter(|_| cluster.active_pitr().is_none()).is_some_and(|primary| match target {
        RecoveryTarget::Lsn(lsn) => primary.xlog_location.unwrap_or_default().max(cluster.status.optime) >= *lsn,
        RecoveryTarget::Time(_) | RecoveryTarget::Name(_) => true,
    })
}

/// The error is the text of the response.
fn parse(fields: &Document) -> Result<Action, String> {
    let id = || field(fields, "id", "a number", Value::as_u64)?.ok_or_else(|| "id is required".to_owned());
    match fields.get("action").and_then(Value::as_str) {
        Some("start") => parse_restore(fields, &[]).map(|(request, archive_wal, dry_run)| Action::Start {
            request,
            archive_wal,
            dry_run,
        }),
        Some("promote") => Ok(Action::Other(PitrRequest::Promote { id: id()? })),
        Some("retry") => Ok(Action::Other(PitrRequest::Retry { id: id()? })),
        Some("abort") => {
            let member = field(fields, "member", "a string", Value::as_str)?.map(Into::into);
            Ok(Action::Other(PitrRequest::Abort { id: id()?, member }))
        }
        Some(_) | None => Err("action must be start, promote, retry or abort".to_owned()),
    }
}

/// Returns the request, `archive_wal` and `dry_run`. The caller reads the fields in `others`.
///
/// An unknown field is refused, because a misspelled `dry_run` would stop the cluster.
pub(super) fn parse_restore(fields: &Document, others: &[&str]) -> Result<(RestoreRequest, bool, bool), String> {
    if let Some(unknown) = fields.keys().find(|key| !START_FIELDS.iter().chain(others).any(|known| known == key)) {
        return Err(format!("unknown field {unknown}"));
    }
    let text = |key| field(fields, key, "a string", Value::as_str);
    let flag = |key| field(fields, key, "true or false", Value::as_bool);
    let target = match (text("target_time")?, text("target_lsn")?, text("target_name")?) {
        (Some(time), None, None) => time_target(time),
        (None, Some(lsn), None) => lsn_target(lsn),
        (None, None, Some(name)) => name_target(name),
        _ => return Err("exactly one of target_time, target_lsn and target_name is required".to_owned()),
    };
    let timeline = |value: &Value| Timeline::new(value.as_u64()?.try_into().ok()?);
    let request = RestoreRequest {
        target: target.map_err(|invalid| invalid.to_string())?,
        set: text("set")?.map(str::to_owned),
        timeline: field(fields, "timeline", "a positive number", timeline)?,
    };
    let (archive_wal, dry_run) = (flag("archive_wal")?.unwrap_or(true), flag("dry_run")?.unwrap_or(false));
    Ok((request, archive_wal, dry_run))
}

/// An optional field; `null` counts as absent.
pub(super) fn field<'d, T>(
    fields: &'d Document,
    key: &str,
    expected: &str,
    read: impl FnOnce(&'d Value) -> Option<T>,
) -> Result<Option<T>, String> {
    let value = fields.get(key).filter(|value| !value.is_null());
    value.map(|value| read(value).ok_or_else(|| format!("{key} must be {expected}"))).transpose()
}

#[cfg(test)]
mod tests {
    use tamada_wire::fixture;

    use super::*;

    #[test]
    fn invalid_requests_are_refused() {
        for (fields, expected) in [
            (json!({"target_lsn": "0/1"}), "action must be"),
            (json!({"action": "abort"}), "id is required"),
            (json!({"action": "start"}), "exactly one of"),
            (json!({"action": "start", "target_lsn": "0/1", "target_name": "x"}), "exactly one of"),
            (json!({"action": "start", "target_time": "2026-11-23 09:00"}), "has no zone"),
            (json!({"action": "start", "target_lsn": "0/1", "dry-run": true}), "unknown field dry-run"),
            (json!({"action": "start", "target_lsn": "0/1", "dry_run": "yes"}), "dry_run must be true or false"),
            (json!({"action": "start", "target_lsn": "0/1", "timeline": 0}), "timeline must be a positive number"),
        ] {
            let problem = parse(&fixture::object(fields.clone())).expect_err("a refusal");
            assert!(problem.contains(expected), "{fields}: {problem}");
        }
    }
}
