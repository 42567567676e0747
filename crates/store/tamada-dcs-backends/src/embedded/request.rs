//! Sends one request to the embedded store, with retries, under one deadline.
//!
//! A transaction that gets no reply is sent again while time remains; every transaction of this backend is safe to
//! repeat. The result says whether an earlier attempt may have been applied, because only the caller knows what that
//! means for its operation.

use std::time::Duration;

use tamada_dcs::{DcsError, WriteResult};
use tamada_dcs_lock::txn::version;
use tamada_os::clock::Deadline;
use tamada_raft::{Consistency, Outcome, RangeReply, Refusal, Revision, StoreError as Cause, Submitted, Txn, TxnReply};
use tracing::{debug, warn};

use super::backend::Embedded;

/// The pause between attempts. A Raft election lasts several of them.
pub const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// A reply, and whether an earlier attempt that got no reply may have been applied.
#[derive(Debug)]
pub struct Response {
    pub revision: Revision,
    pub reply: TxnReply,
    pub maybe_applied_earlier: bool,
}

/// Why a request has no result.
#[derive(Debug)]
pub enum RequestError {
    /// The request was not applied.
    Failed(DcsError),
    /// At least one attempt was sent, and its outcome is unknown.
    Indeterminate(String),
    /// The store refused the last attempt. The flag is true if an earlier attempt may have been applied.
    Refused(Refusal, bool),
}

impl RequestError {
    /// For callers that do not care whether the request was applied.
    pub fn into_error(self) -> DcsError {
        match self {
            RequestError::Failed(error) => error,
            RequestError::Indeterminate(reason) => DcsError::unreachable(reason),
            RequestError::Refused(reason, _) => DcsError::refused(reason.to_string()),
        }
    }
}

pub fn done(response: &Response) -> WriteResult {
    WriteResult::Done(version(response.revision))
}

pub fn write_result<T>(error: RequestError) -> WriteResult<T> {
    match error {
        RequestError::Indeterminate(reason) => WriteResult::Indeterminate(reason),
        RequestError::Refused(reason, true) => WriteResult::Indeterminate(reason.to_string()),
        RequestError::Refused(reason, false) => WriteResult::Failed(DcsError::refused(reason.to_string())),
        RequestError::Failed(error) => WriteResult::Failed(error),
    }
}

/// For an error in a step that precedes a write: whatever happened in that step, the write was not sent.
pub fn as_not_sent(error: RequestError) -> RequestError {
    RequestError::Failed(error.into_error())
}

pub fn dcs_error(cause: Cause) -> DcsError {
    match cause {
        Cause::Unreachable(reason) => DcsError::unreachable(reason.to_string()),
        Cause::Refused(reason) => DcsError::refused(reason.to_string()),
    }
}

impl Embedded {
    pub async fn submit(&self, txn: Txn, deadline: Deadline) -> Result<Response, RequestError> {
        let mut unanswered = None;
        loop {
            match (self.submit_once(txn.clone(), deadline).await, unanswered) {
                (Ok(response), before) => return Ok(Response { maybe_applied_earlier: before.is_some(), ..response }),
                (Err(RequestError::Refused(reason, _)), before) => {
                    return Err(RequestError::Refused(reason, before.is_some()));
                }
                (Err(RequestError::Failed(_)), Some(before)) => return Err(RequestError::Indeterminate(before)),
                (Err(RequestError::Indeterminate(reason)), _) if deadline.left() > RETRY_PAUSE => {
                    debug!("retrying the request: {reason}");
                    unanswered = Some(reason);
                }
                (Err(error @ (RequestError::Failed(_) | RequestError::Indeterminate(_))), _) => return Err(error),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    pub async fn submit_once(&self, txn: Txn, deadline: Deadline) -> Result<Response, RequestError> {
        let Outcome { revision, result } = match self.client.submit(txn, deadline.left()).await {
            Submitted::Done(outcome) => outcome,
            Submitted::Indeterminate(reason) => return Err(RequestError::Indeterminate(reason)),
            Submitted::Failed(cause) => return Err(RequestError::Failed(dcs_error(cause))),
        };
        self.observe_revision(revision);
        match result {
            Ok(reply) => Ok(Response { revision, reply, maybe_applied_earlier: false }),
            Err(reason) => Err(RequestError::Refused(reason, false)),
        }
    }

    /// Reads several ranges at one revision.
    pub async fn read_ranges(
        &self,
        ranges: Vec<tamada_raft::Range>,
        deadline: Deadline,
    ) -> Result<Vec<RangeReply>, RequestError> {
        let before = self.newest_revision();
        let reply = self
            .client
            .read(ranges, Consistency::Linearizable, deadline.left())
            .await
            .map_err(|reason| RequestError::Failed(dcs_error(reason)))?;
        if reply.revision < before {
            warn!(
                "the DCS's revision went back from {before} to {} (restored from a backup?); continuing \
             with its present data",
                reply.revision
            );
            self.reset_revision(reply.revision);
        }
        self.observe_revision(reply.revision);
        reply.ranges.into_iter().collect::<Result<_, _>>().map_err(|reason| RequestError::Refused(reason, false))
    }

    /// A linearizable read of one range.
    pub async fn read_range(&self, range: tamada_raft::Range, deadline: Deadline) -> Result<RangeReply, RequestError> {
        let replies = self.read_ranges(vec![range], deadline).await?;
        Ok(replies.into_iter().next().unwrap_or_default())
    }
}
