//! Asks a member which of the cluster's secrets it uses.

use tamada_model::{Member, MemberName};
use tamada_wire::diagnostics::SecretsStatus;

use super::{CallError, Client, RouteError};
use crate::routes;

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
    /// A certificate is enough for the request, so a member that has missed a rotation answers too.
    pub async fn secrets_of(&self, name: &MemberName, member: &Member) -> Result<MemberSecrets, NoStatus> {
        let request = routes::Diagnostics::request();
        let response = self.call_member(name, member, &request).await?;
        let facts = request.decode(Ok(response)).map_err(|error| match error {
            RouteError::Denied(_) => NoStatus::Unreachable(CallError::Impossible(error.to_string())),
            RouteError::NoResponse(error) => NoStatus::Unreachable(error),
            RouteError::Unsupported | RouteError::Failed(_) | RouteError::Malformed(..) => NoStatus::Unsupported,
        })?;
        if facts.member != name.as_str() {
            return Err(NoStatus::OtherMember(facts.member));
        }
        Ok(MemberSecrets {
            status: facts.secrets.ok_or(NoStatus::Unsupported)?,
            postgres_error: facts.server.err().map(String::from),
        })
    }
}
