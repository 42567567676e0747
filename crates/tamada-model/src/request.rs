//! REST requests that the agent handles, and its replies.

use serde_json::Value;

use crate::{Document, FailoverRequest, FailsafeRequest, Lsn, PitrRequest, RestartConditions, Schedule};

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
    /// What was accepted but will be ignored or adjusted; sent as headers.
    pub warnings: Vec<String>,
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
    pub fn text(status: u16, text: impl Into<String>) -> Self {
        Self { status, body: ReplyBody::Text(text.into()), warnings: Vec::new() }
    }

    pub fn json(status: u16, value: Value) -> Self {
        Self { status, body: ReplyBody::Json(value), warnings: Vec::new() }
    }

    pub fn accepted(position: Option<Lsn>) -> Self {
        Self { status: 200, body: ReplyBody::Accepted(position), warnings: Vec::new() }
    }

    pub fn page(status: u16) -> Self {
        Self { status, body: ReplyBody::Page, warnings: Vec::new() }
    }
}
