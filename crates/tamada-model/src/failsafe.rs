//! Failsafe mode: a primary that cannot reach the store asks all other members whether it may go on (rest-api.md 10).

use std::collections::BTreeMap;
use std::time::Duration;

use crate::{Lsn, MemberName};

/// What the primary tells of itself when it asks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FailsafeRequest {
    pub name: MemberName,
    pub conn_url: String,
    pub api_url: String,
    /// Where its slots are, its own name among them; `None`: it cannot tell.
    pub slots: Option<BTreeMap<String, Lsn>>,
    /// For how long whoever agrees must not lead. The original does not tell; then our own ttl counts.
    pub ttl: Option<Duration>,
}

/// What a member says to it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FailsafeResponse {
    /// `position`: the WAL that it has, if it tells.
    Accepted { position: Option<Lsn> },
    /// Or no answer at all, which is the same.
    Refused { reason: String },
    /// It leads itself, or knows who has the lock.
    Contested { reason: String },
}
