//! Asks a member which of the cluster's secrets it uses.

use std::time::Duration;

use hyper::Method;
use tamada_model::{Member, MemberName};
use tamada_wire::diagnostics::{DIAGNOSTICS_PATH, Diagnostics, SecretsStatus};

use super::member::Request;
use super::{CallError, Client};

/// A member needs up to 4 s for its diagnostics.
const TIMEOUT: Duration = Duration::from_secs(6);

/// The messages follow the member's name.
#[derive(Debug, thiserror::Error)]
pub enum NoStatus {
    #[error("does not respond: {0}")]
    Unreachable(#[from] CallError),
    #[error("has an api_url that leads to the member {0}")]
    OtherMember(String),
    #[error("runs Patroni or an older Tamada, which reads only its own file")]
    Unsupported,
}

pub struct MemberSecrets {
    pub status: SecretsStatus,
    /// Why the agent cannot open a session on its PostgreSQL.
    pub postgres_error: Option<String>,
}

impl Client {
    /// The request needs no password, so a member that has missed a rotation answers too.
    pub async fn secrets_of(&self, name: &MemberName, member: &Member) -> Result<MemberSecrets, NoStatus> {
        let request = Request { method: Method::GET, path: DIAGNOSTICS_PATH, body: None, timeout: TIMEOUT };
        let body = self.call_member(member, request).await?.body;
        let facts = serde_json::from_slice(&body).and_then(serde_json::from_value::<Diagnostics>);
        let facts = facts.map_err(|_| NoStatus::Unsupported)?;
        if facts.member != name.as_str() {
            return Err(NoStatus::OtherMember(facts.member));
        }
        Ok(MemberSecrets { status: facts.secrets.ok_or(NoStatus::Unsupported)?, postgres_error: facts.server.err() })
    }
}
