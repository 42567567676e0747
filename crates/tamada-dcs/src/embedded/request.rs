//! One question to the store, whichever voter answers it, under one deadline.
//!
//! A transaction whose answer does not come is asked again while there is time: each of ours is made so that the second
//! time does no harm. What the caller learns in the end is not only the answer, but whether an earlier try may have been
//! carried out unheard: only the caller knows what that means for its question.

use std::time::Duration;

use tamada_raft::{Consistency, Outcome, RangeReply, Refusal, Revision, StoreError as Cause, Submitted, Txn, TxnReply};
use tracing::{debug, warn};

use super::backend::Embedded;
use super::ops::to_version;
use crate::clock::Deadline;
use crate::{DcsError, Freshness, WriteResult};

/// Between two tries. An election takes a few of them.
pub const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// An answer, and whether the question may have been carried out before without our hearing of it.
#[derive(Debug)]
pub struct Response {
    pub revision: Revision,
    pub reply: TxnReply,
    pub maybe_applied_earlier: bool,
}

/// Why there is no answer.
#[derive(Debug)]
pub enum RequestError {
    /// Certainly not done.
    Failed(DcsError),
    /// At least one try was sent and not clearly answered.
    Indeterminate(String),
    /// The store did nothing, for this reason. The flag: an earlier try may have been carried out.
    Refused(Refusal, bool),
}

impl RequestError {
    /// For what makes no difference, whether it was done or not.
    pub fn into_error(self) -> DcsError {
        match self {
            RequestError::Failed(error) => error,
            RequestError::Indeterminate(reason) => DcsError::Unreachable(reason),
            RequestError::Refused(reason, _) => DcsError::Refused(reason.to_string()),
        }
    }
}

pub fn done(response: &Response) -> WriteResult {
    WriteResult::Done(to_version(response.revision))
}

/// How a write without an answer ended.
pub fn write_result(error: RequestError) -> WriteResult {
    match error {
        RequestError::Indeterminate(reason) => WriteResult::Indeterminate(reason),
        RequestError::Refused(reason, true) => WriteResult::Indeterminate(reason.to_string()),
        RequestError::Refused(reason, false) => WriteResult::Failed(DcsError::Refused(reason.to_string())),
        RequestError::Failed(error) => WriteResult::Failed(error),
    }
}

/// Whatever became of the lease, the write that needs it was not sent.
pub fn as_not_sent(error: RequestError) -> RequestError {
    RequestError::Failed(error.into_error())
}

fn dcs_error(cause: Cause) -> DcsError {
    match cause {
        Cause::Unreachable(reason) => DcsError::Unreachable(reason),
        Cause::Refused(reason) => DcsError::Refused(reason),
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
                    debug!("asking again: {reason}");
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

    /// Several ranges as they were at one moment.
    pub async fn read_ranges(
        &self,
        ranges: Vec<tamada_raft::Range>,
        freshness: Freshness,
        deadline: Deadline,
    ) -> Result<Vec<RangeReply>, RequestError> {
        let before = self.newest_revision();
        let how = match freshness {
            Freshness::Linearizable => Consistency::Linearizable,
            Freshness::Monotonic => Consistency::AtLeast(before),
        };
        let reply = self
            .client
            .read(ranges, how, deadline.left())
            .await
            .map_err(|reason| RequestError::Failed(dcs_error(reason)))?;
        if reply.revision < before {
            warn!("the store tells an older history than before (revision {} after {before})", reply.revision);
            self.reset_revision(reply.revision);
        }
        self.observe_revision(reply.revision);
        reply.ranges.into_iter().collect::<Result<_, _>>().map_err(|reason| RequestError::Refused(reason, false))
    }

    /// One range, as the majority has it.
    pub async fn read_range(&self, range: tamada_raft::Range, deadline: Deadline) -> Result<RangeReply, RequestError> {
        let replies = self.read_ranges(vec![range], Freshness::Linearizable, deadline).await?;
        Ok(replies.into_iter().next().unwrap_or_default())
    }
}
