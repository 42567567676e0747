//! `GET /tamada/backups`: the contents of the pgBackRest repository.

use hyper::{HeaderMap, StatusCode};
use serde_json::json;
use tamada_model::{CatalogDepth, CatalogError};
use tamada_wire::backups::catalog_json;

use super::query::Query;
use super::response::ApiResponse;
use super::{AgentHandle, Server, access};

impl<D: AgentHandle> Server<D> {
    pub(super) async fn backup_trial(&self, fields: tamada_model::Document) -> ApiResponse {
        match serde_json::from_value(fields.into()) {
            Ok(request) => ApiResponse::json(StatusCode::OK, &json!(self.agent.try_repository(request).await)),
            Err(_) => {
                ApiResponse::text(StatusCode::BAD_REQUEST, "repository and secrets must be strings, and mark a number")
            }
        }
    }

    /// Reading the archive downloads WAL, and a point-in-time recovery waits for its turn to do that. So it is subject
    /// to access control.
    pub(super) async fn backups(&self, peer: access::Peer, query: Query, headers: &HeaderMap) -> ApiResponse {
        let depth = match query.get("archive") {
            Some("false") => CatalogDepth::BackupsOnly,
            Some(_) | None if query.get("repos") == Some("all") => CatalogDepth::AllRepositories,
            Some(_) | None => CatalogDepth::WithArchive,
        };
        if depth != CatalogDepth::BackupsOnly {
            let policy = self.policy();
            if let Err(refusal) = access::check_costly_read(&policy, &self.agent, peer, headers).await {
                return refusal;
            }
        }
        let (status, body) = match self.agent.backups(depth).await {
            Ok(catalog) => (StatusCode::OK, catalog_json(&catalog)),
            Err(error @ CatalogError::NotConfigured) => (StatusCode::CONFLICT, json!({"error": error.to_string()})),
            Err(error @ CatalogError::Unreadable(_)) => (StatusCode::BAD_GATEWAY, json!({"error": error.to_string()})),
        };
        ApiResponse::json(status, &body)
    }
}
