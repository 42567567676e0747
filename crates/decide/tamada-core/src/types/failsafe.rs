//! A primary's `POST /failsafe` to the other members, and their responses.

use std::collections::BTreeMap;
use std::time::Duration;

use tamada_model::{FailsafeRequest, FailsafeResponse, MemberName, Mono};

use crate::types::lease::{Grantor, HeldLease};

/// One round of `POST /failsafe`: the request, its recipients, and the timeout.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FailsafeQuery {
    pub claim: FailsafeRequest,
    /// The `api_url` of each recipient.
    pub members: BTreeMap<MemberName, String>,
    pub timeout: Duration,
    pub asked_at: Mono,
}

/// The responses to one round.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FailsafeAcks {
    pub query: FailsafeQuery,
    pub answers: BTreeMap<MemberName, FailsafeResponse>,
}

impl FailsafeAcks {
    /// The first member that refused or did not respond, and why.
    pub fn refusal(&self) -> Option<(&MemberName, &str)> {
        self.query.members.keys().find_map(|name| match self.answers.get(name) {
            Some(FailsafeResponse::Accepted { .. }) => None,
            Some(FailsafeResponse::Refused { reason } | FailsafeResponse::Contested { reason }) => {
                Some((name, reason.as_str()))
            }
            None => Some((name, "no answer")),
        })
    }

    /// The extended lease, if all members acknowledged. It lasts for the lock's TTL from when the request was sent.
    pub fn lease(&self) -> Option<HeldLease> {
        let ttl = self.query.claim.ttl?;
        let lease = HeldLease { by: Grantor::Members, ..HeldLease::from_dcs(self.query.asked_at, ttl) };
        self.refusal().is_none().then_some(lease)
    }
}
