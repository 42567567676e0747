//! Stop and start again with the configuration as it is now (postgres.md 9.1).

use std::convert::Infallible;
use std::time::Duration;

use rustix::process::Signal;
use tamada_model::{CheckpointFirst, Role, State, Stop, StopMode};

use super::start::{Start, Started};
use super::stop::{RunCallback, send};
use super::{JobHandle, Outcome};
use crate::callbacks::Callback;
use crate::{PgError, Postgres};

impl Postgres {
    pub(super) async fn restart(&self, timeout: Option<Duration>, handle: &JobHandle) -> Outcome {
        let start = Start {
            role: self.role(),
            timeout: timeout.filter(|timeout| !timeout.is_zero()),
            callback: Some(Callback::OnRestart),
            state: State::Starting,
        };
        self.stop_and_start(start, handle).await.map(Into::into)
    }

    pub(super) async fn stop_and_start(&self, start: Start, handle: &JobHandle) -> Result<Started, PgError> {
        self.stop_work_and_start(start, std::future::ready(()), handle).await
    }

    /// `work`: what needs a stopped server.
    pub(super) async fn stop_work_and_start(
        &self,
        start: Start,
        work: impl Future<Output = ()>,
        handle: &JobHandle,
    ) -> Result<Started, PgError> {
        self.enter_state(State::Restarting, handle);
        let stop = Stop {
            mode: StopMode::Fast,
            checkpoint: CheckpointFirst::Yes,
            timeout: None,
            report_shutdown: false,
            purpose: "restart".to_owned(),
        };
        let role = match start.role {
            // What ran as a primary starts as one; where it was left half promoted, it is one now.
            Role::Promoted => Role::Primary,
            other => other,
        };
        let restarted = async {
            tokio::select! {
                stopped = self.stop(&stop, RunCallback::No, handle) => stopped?,
                never = self.abort_archiver_wait() => match never {},
            };
            work.await;
            self.start(Start { role, ..start }, handle).await
        };
        let restarted = restarted.await;
        if let Err(error) = &restarted {
            tracing::warn!("restart failed ({})", self.state().text());
            self.enter_state(State::RestartFailed, handle);
            tracing::debug!("{}", error.with_causes());
        }
        restarted
    }

    /// 1. The archive hangs, or thousands of segments wait for it. The leader is restarted.
    /// 2. PostgreSQL has ended its WAL, and ends itself when all of that is archived. Until then nobody can write, and the lock
    ///    is kept.
    ///
    /// Therefore it is ended before. What is not archived yet will be when it runs again.
    async fn abort_archiver_wait(&self) -> Infallible {
        self.await_shut_down().await;
        tokio::time::sleep(STANDBY_CATCH_UP_TIME).await;
        if let Some(postmaster) = self.postmaster() {
            tracing::info!("PostgreSQL waits for its archive, and is restarted without that");
            if let Err(error) = send(&postmaster, Signal::QUIT) {
                tracing::warn!("{}", error.with_causes());
            }
        }
        std::future::pending().await
    }
}

/// So long standbys have for the end of the WAL.
const STANDBY_CATCH_UP_TIME: Duration = Duration::from_secs(5);
