//! `POST /tamada/parameters`: what a member makes of PostgreSQL parameters, before and after they are stored.

use serde::{Deserialize, Serialize};
use tamada_model::Document;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ParametersRequest {
    /// Tried one by one. Older members read only this.
    pub parameters: Document,
    /// A whole dynamic configuration to try instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proposed: Option<Document>,
    /// The dynamic configuration about which the member reports its [`Progress`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stored: Option<Document>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ParametersResponse {
    pub warnings: Vec<String>,
    /// Why the trial of a start gave no result.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unchecked: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum Progress {
    /// The member has yet to read the configuration, reload PostgreSQL, or check the result.
    Applying,
    /// PostgreSQL gets the configuration when it starts.
    Stopped,
    Applied {
        pending_restart: Vec<String>,
        /// Why valid settings are not in force.
        problems: Vec<String>,
    },
}
