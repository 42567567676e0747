//! Limits how long an HA cycle waits for work that cannot be cancelled, such as a write to a disk that hangs.

use std::sync::Arc;
use std::time::Duration;

use tamada_os::clock::Deadline;
use tokio::sync::Mutex;
use tokio::time::timeout;

/// Returns `None` if `work` takes longer than `limit`. It then continues in the background.
pub async fn await_or_detach<T: Send + 'static>(
    limit: Duration,
    work: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    // Ends with the work, however late.
    match timeout(limit, tokio::spawn(work)).await.ok()? {
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        result => result.ok(),
    }
}

/// The changes to a running standby's recovery. They must not overlap each other or a job: a standby that is configured
/// to follow an upstream while it is being promoted would come up as a standby after its next restart.
#[derive(Clone, Default)]
pub struct RecoveryChanges(Arc<Mutex<()>>);

impl RecoveryChanges {
    /// A change that cannot begin within `limit` is dropped, and a later HA cycle decides whether it is still wanted.
    pub async fn run(&self, limit: Duration, change: impl Future<Output = ()> + Send + 'static) {
        let deadline = Deadline::after(limit);
        let Ok(turn) = timeout(limit, self.0.clone().lock_owned()).await else { return };
        let work = async move {
            change.await;
            drop(turn);
        };
        await_or_detach(deadline.left(), work).await;
    }

    pub async fn ended(&self) {
        drop(self.0.lock().await);
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_change_that_hangs_holds_back_jobs_and_later_changes_but_not_the_cycle() {
        let (changes, limit) = (RecoveryChanges::default(), Duration::from_millis(10));
        let (thaw, thawed) = oneshot::channel();
        changes.run(limit, async { thawed.await.unwrap() }).await;
        let (run, has_run) = oneshot::channel();
        changes.run(limit, async { run.send(()).unwrap() }).await;
        assert!(timeout(limit, changes.ended()).await.is_err());
        thaw.send(()).unwrap();
        changes.ended().await;
        assert!(has_run.await.is_err());
    }
}
