//! `POST /tamada/beside`: restores, shows or discards this member's copy. A request names a target, and never a path.

use std::time::Duration;

use hyper::StatusCode;
use serde::Serialize;
use serde_json::Value;
use tamada_backup::Coverage;
use tamada_model::{Document, RestoreRequest};
use tamada_wire::beside::{BesideResponse, DEFAULT_KEEP_SECONDS, DEFAULT_PORT};

use super::pitr::{RestoreFields, field, parse_restore};
use super::response::ApiResponse;
use super::{AgentHandle, Server};
use crate::client::Request;
use crate::routes::{self, Body};

/// The body as a client writes it.
#[derive(Serialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum BesideBody {
    Status,
    Archive,
    Start {
        #[serde(flatten)]
        restore: RestoreFields,
        port: Option<i64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        keep: Option<u32>,
    },
    Discard,
}

impl BesideBody {
    /// The status needs no repository, and so not the route's long timeout.
    pub fn status_request() -> Request<BesideResponse> {
        routes::Beside::request(&Self::Status).within(Duration::from_secs(5))
    }
}

impl Body for BesideBody {
    fn only_asks(&self) -> bool {
        match self {
            Self::Status => true,
            Self::Start { restore, .. } => restore.dry_run,
            Self::Archive | Self::Discard => false,
        }
    }
}

/// The validated request, for the agent.
pub enum BesideRequest {
    Status,
    /// For the primary: archive the current WAL segment.
    Archive,
    Start(Box<BesideStart>),
    Discard,
}

pub struct BesideStart {
    pub request: RestoreRequest,
    pub coverage: Coverage,
    pub port: u16,
    pub keep_seconds: u32,
    pub dry_run: bool,
}

impl<D: AgentHandle> Server<D> {
    pub(super) async fn beside(&self, fields: &Document) -> Result<ApiResponse, ApiResponse> {
        self.require_authentication("a restored copy takes disk space")?;
        let request = match fields.get("action").and_then(Value::as_str) {
            Some("status") => BesideRequest::Status,
            Some("archive") => BesideRequest::Archive,
            Some("start") => BesideRequest::Start(Box::new(self.plan_copy(fields).await?)),
            Some("discard") => BesideRequest::Discard,
            Some(_) | None => return Err(invalid("action must be start, status, discard or archive".to_owned())),
        };
        Ok(self.agent.beside(request).await.into())
    }

    async fn plan_copy(&self, fields: &Document) -> Result<BesideStart, ApiResponse> {
        let (request, archive_wal, dry_run) = parse_restore(fields, &["port", "keep"]).map_err(invalid)?;
        let port = field(fields, "port", "a number from 1 to 65535", positive).map_err(invalid)?;
        let keep = field(fields, "keep", "a positive number of seconds", positive).map_err(invalid)?;
        // The client has the primary archive its WAL before the real start.
        let (_, coverage) = self.cover(&request, archive_wal && dry_run).await?;
        let (port, keep_seconds) = (port.unwrap_or(DEFAULT_PORT), keep.unwrap_or(DEFAULT_KEEP_SECONDS));
        Ok(BesideStart { request, coverage, port, keep_seconds, dry_run })
    }
}

fn positive<N: TryFrom<u64>>(value: &Value) -> Option<N> {
    value.as_u64().filter(|number| *number > 0)?.try_into().ok()
}

fn invalid(problem: String) -> ApiResponse {
    ApiResponse::text(StatusCode::BAD_REQUEST, problem)
}
