//! Reads a key, changes its value, and writes it back by compare-and-swap.

use std::convert::Infallible;
use std::time::Duration;

use tamada_os::clock::Deadline;

use crate::key::Key;
use crate::{Dcs, DcsError, WriteResult};

/// Each conflict means that another writer has succeeded, and a key has few writers.
pub const UPDATE_ATTEMPTS: u32 = 10;
/// The first conflict is retried at once, and each later one this much later than the one before.
const BACKOFF_STEP: Duration = Duration::from_millis(20);

/// What to do with a key, and what [`update`] returns once that is done.
pub enum Change<V, T = ()> {
    Write(V, T),
    Keep(T),
}

/// Why [`update`] has no result. Only after `Indeterminate` can the change be in the DCS.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub enum UpdateError<E = Infallible> {
    /// The error that `change` has returned.
    #[error("{0}")]
    Declined(E),
    #[error("{0}")]
    ReadFailed(DcsError),
    #[error("{0}")]
    WriteFailed(DcsError),
    /// Another writer came first in every attempt.
    #[error("the key keeps changing")]
    Contended,
    /// The write may have been applied, or may still be.
    #[error("{0}")]
    Indeterminate(String),
}

/// Reads the key, and writes the value that `change` derives from it, unless the key was written in between.
///
/// The change is applied at most once. `change` is called again only after a conflict, which proves that its value was
/// not written. A write of unknown outcome ends the update: the backend has already tried to learn that outcome, and a
/// later read cannot tell a write that was lost from one that another writer has built upon. The caller may then repeat
/// only a change that recognizes its own result.
///
/// `deadline` limits the requests to the DCS. The time that `change` takes is added to it. A `change` that does not wait
/// returns [`std::future::ready`]. It is no async closure, because the future of a spawned task would not be `Send`.
///
/// Nothing is merged here. If the DCS was restored from a backup, `change` sees the old value, and the key's own rule
/// decides what prevails.
pub async fn update<K: Key, T, E, F: Future<Output = Result<Change<K::Value, T>, E>>>(
    dcs: &dyn Dcs,
    key: K,
    mut deadline: Deadline,
    mut change: impl FnMut(K::Read) -> F,
) -> Result<T, UpdateError<E>> {
    for conflicts in 0..UPDATE_ATTEMPTS {
        let read = key.read(dcs, deadline.left()).await.map_err(UpdateError::ReadFailed)?;
        let time_left = deadline.left();
        let (value, result) = match change(read.clone()).await.map_err(UpdateError::Declined)? {
            Change::Write(value, result) => (value, result),
            Change::Keep(result) => return Ok(result),
        };
        deadline = Deadline::after(time_left);
        match key.swap(dcs, &read, value, deadline.left()).await {
            WriteResult::Done(_) => return Ok(result),
            WriteResult::Conflict if deadline.left() <= BACKOFF_STEP * conflicts => break,
            WriteResult::Conflict => tokio::time::sleep(BACKOFF_STEP * conflicts).await,
            WriteResult::Indeterminate(reason) => return Err(UpdateError::Indeterminate(reason)),
            WriteResult::Failed(error) => return Err(UpdateError::WriteFailed(error)),
        }
    }
    Err(UpdateError::Contended)
}
