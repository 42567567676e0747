//! How whoever runs a job talks with it: what it shows meanwhile, and the wish that it should stop.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tamada_model::{ShutdownPosition, State};
use tokio::sync::{Notify, watch};

/// What the next observation should show of a running job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum JobProgress {
    Working(State),
    /// No client backend is left: nobody can write any more (the watchdog's safepoint, ha-loop.md 25.6).
    NoClients,
    /// A `Stop` with `report_shutdown`: pg_control says "shut down", the postmaster still lives.
    ShutDown(ShutdownPosition),
}

/// Given to a job when it is started.
#[derive(Clone, Debug)]
pub struct JobHandle {
    pub progress: watch::Sender<JobProgress>,
    pub cancel: CancelToken,
}

impl JobHandle {
    pub fn new(state: State) -> Self {
        Self { progress: watch::Sender::new(JobProgress::Working(state)), cancel: CancelToken::default() }
    }

    pub(crate) fn report(&self, progress: JobProgress) {
        self.progress.send_replace(progress);
    }
}

/// The wish that a job stops, and the point from which that is no longer possible (ha-loop.md 28.4).
///
/// 1. The worker is about to do what cannot be undone: launch the postmaster, promote.
/// 2. At the same moment somebody decides that it must not happen.
/// 3. If both only set flags, each may believe to have been first.
///
/// Therefore one lock decides: either [`CancelToken::cancel`] comes first, or the job's commitment does, and each
/// hears which.
#[derive(Clone, Default, Debug)]
pub struct CancelToken(Arc<Inner>);

#[derive(Default, Debug)]
struct Inner {
    state: Mutex<CancelState>,
    cancelled: Notify,
}

#[derive(Default, Debug, Clone, Copy)]
struct CancelState {
    cancelled: bool,
    committed: bool,
}

/// Whether a cancellation came before the job's point of no return.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cancellation {
    InTime,
    /// The postmaster was launched, or promotion was decided: what follows must deal with that. Waiting ends anyway.
    TooLate,
}

impl CancelToken {
    pub fn cancel(&self) -> Cancellation {
        let mut state = self.0.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.cancelled = true;
        self.0.cancelled.notify_waiters();
        if state.committed { Cancellation::TooLate } else { Cancellation::InTime }
    }

    pub fn is_cancelled(&self) -> bool {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner).cancelled
    }

    pub async fn cancelled(&self) {
        let notified = self.0.cancelled.notified();
        tokio::pin!(notified);
        // Registered before looking, so that a wish between looking and waiting is heard.
        notified.as_mut().enable();
        if !self.is_cancelled() {
            notified.await;
        }
    }

    /// For work that the job can do without: it is cancelled with the job, or when this time is over.
    pub(crate) async fn with_timeout<T, W: Future<Output = T>>(
        &self,
        time: Duration,
        work: impl FnOnce(Self) -> W,
    ) -> T {
        let child = Self::default();
        let expired = async {
            // One as the other.
            let _ = tokio::time::timeout(time, self.cancelled()).await;
            child.cancel();
            std::future::pending().await
        };
        tokio::select! {
            done = work(child.clone()) => done,
            never = expired => never,
        }
    }

    /// The job's point of no return; `false` when somebody cancelled before.
    pub(crate) fn commit(&self) -> bool {
        let mut state = self.0.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.committed |= !state.cancelled;
        state.committed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_of_cancel_and_commit_wins() {
        let token = CancelToken::default();
        assert!(token.commit());
        assert_eq!(token.cancel(), Cancellation::TooLate);
        assert!(token.is_cancelled());

        let token = CancelToken::default();
        assert_eq!(token.cancel(), Cancellation::InTime);
        assert!(!token.commit());
    }

    #[tokio::test]
    async fn timeout_cancels_only_the_inner_work() {
        let job = CancelToken::default();
        let hangs = |cancel: CancelToken| async move { cancel.cancelled().await };
        job.with_timeout(Duration::from_millis(10), hangs).await;
        assert!(!job.is_cancelled());
        job.cancel();
        job.with_timeout(Duration::MAX, hangs).await;
    }

    #[tokio::test]
    async fn cancelled_resolves_after_an_earlier_cancel() {
        let token = CancelToken::default();
        token.cancel();
        token.cancelled().await;
    }
}
