//! The messages of `POST /failsafe`, by which a primary that cannot reach the DCS asks the other members whether it may
//! continue.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::{Lsn, MemberName};

/// The body of the primary's request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FailsafeRequest {
    pub name: MemberName,
    pub conn_url: String,
    pub api_url: String,
    /// The positions of its slots, including one under its own name; `None` if unknown.
    pub slots: Option<BTreeMap<String, Lsn>>,
    /// How long a member that accepts must not become the leader. Patroni does not send it; the receiver then uses its
    /// own `ttl`.
    pub ttl: Option<Duration>,
}

/// A member's response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FailsafeResponse {
    /// `position`: the member's WAL position, if it sent one.
    Accepted { position: Option<Lsn> },
    /// The member declined, or did not respond.
    Refused { reason: String },
    /// The member is a leader itself, or knows that another member holds the lock.
    Contested { reason: String },
}
