//! REST requests that the agent handles, and its replies.

use serde_json::Value;

use crate::{
    Document, FailoverRequest, FailsafeRequest, Lsn, PitrRequest, RestartConditions, Schedule, UpgradeRequest,
};

/// A request that needs the agent; health checks read the [`crate::Report`] instead. The REST server has already
/// checked its syntax.
#[derive(Clone, PartialEq, Debug)]
pub enum Request {
    /// Write the `failover` key.
    SetFailover(FailoverRequest),
    /// `DELETE /switchover`
    ClearFailover,
    PatchConfig(Document),
    PutConfig(Document),
    Restart(RestartConditions),
    ScheduleRestart(RestartConditions, Schedule),
    CancelScheduledRestart,
    Reinitialize(Reinitialize),
    /// Equivalent to SIGHUP.
    Reload,
    /// Sent by a primary that cannot reach the DCS.
    Failsafe(FailsafeRequest),
    /// Write the `pitr` key.
    Pitr(PitrRequest),
    /// Write the `upgrade` key.
    Upgrade(UpgradeRequest),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Reinitialize {
    pub force: bool,
    pub from_leader: bool,
}

/// The status code and body of a response.
#[derive(Clone, PartialEq, Debug)]
pub struct Reply {
    pub status: u16,
    pub body: ReplyBody,
    /// What was accepted but will be ignored or adjusted, or the cause of a failure; sent as headers.
    pub warnings: Vec<String>,
    /// The status is that of a failure, but the request may have taken effect, or still may.
    pub is_indeterminate: bool,
}

#[derive(Clone, PartialEq, Debug)]
pub enum ReplyBody {
    Text(String),
    Json(Value),
    /// `Accepted`, with this member's WAL position in the header `lsn`.
    Accepted(Option<Lsn>),
    /// The default HTML error page for the status code.
    Page,
}

impl Reply {
    /// Ends the text of a refusal that `force` overrides. Patroni's replies have no other mark for it.
    pub const IN_PROGRESS: &str = "already in progress";

    fn new(status: u16, body: ReplyBody) -> Self {
        Self { status, body, warnings: Vec::new(), is_indeterminate: false }
    }

    pub fn text(status: u16, text: impl Into<String>) -> Self {
        Self::new(status, ReplyBody::Text(text.into()))
    }

    pub fn json(status: u16, value: Value) -> Self {
        Self::new(status, ReplyBody::Json(value))
    }

    pub fn accepted(position: Option<Lsn>) -> Self {
        Self::new(200, ReplyBody::Accepted(position))
    }

    pub fn page(status: u16) -> Self {
        Self::new(status, ReplyBody::Page)
    }

    #[must_use]
    pub fn indeterminate(self) -> Self {
        Self { is_indeterminate: true, ..self }
    }
}
