//! `GET /tamada/backups`: the contents of the pgBackRest repository.

use hyper::StatusCode;
use serde_json::json;
use tamada_backup::{CatalogDepth, CatalogError};
use tamada_wire::backups::catalog_json;

use super::response::ApiResponse;
use super::{AgentHandle, Server};

impl<D: AgentHandle> Server<D> {
    pub(super) async fn backups(&self, depth: CatalogDepth) -> ApiResponse {
        let (status, body) = match self.agent.backups(depth).await {
            Ok(catalog) => (StatusCode::OK, catalog_json(&catalog)),
            Err(error @ CatalogError::NotConfigured { .. }) => {
                (StatusCode::CONFLICT, json!({"error": error.to_string()}))
            }
            Err(error @ CatalogError::Unreadable(_)) => (StatusCode::BAD_GATEWAY, json!({"error": error.to_string()})),
        };
        ApiResponse::json(status, &body)
    }
}
