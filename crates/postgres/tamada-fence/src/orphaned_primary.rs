//! Stops a primary that an earlier agent left running, if the new agent cannot read the DCS.
//!
//! The earlier agent's lease will end, and another member may be promoted. The primary is therefore stopped before a
//! full lease has passed since this agent began to wait, as a leader that cannot renew would do.
//!
//! The earlier agent's guard knows how much of the old lease was left, and acts first. If it was killed too, this agent
//! takes the deadline from its file. With the guard off, two primaries may be writable in the meantime.

use std::pin::pin;
use std::time::Duration;

use tamada_model::{CheckpointFirst, Job, Mono, Role, State, Stop, StopMode};
use tamada_os::clock;
use tamada_postgres::{JobHandle, Postgres, ProbeOptions};

/// Longer than a healthy server needs to respond, and short enough to finish within the lease.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether a server is running that may be writable.
pub async fn is_running(postgres: &Postgres) -> bool {
    postgres.probe(ProbeOptions { leader_timeline: None, timeout: PROBE_TIMEOUT }).await.may_be_writable()
}

/// Requests a fast shutdown. At `fence_at` the server is stopped immediately, even if an operator's script is still
/// running.
pub async fn stop(postgres: &Postgres, fence_at: Mono, message: &str) {
    if !is_running(postgres).await {
        return;
    }
    let left = clock::now().mono.until(fence_at);
    tracing::info!("{message}");
    postgres.set_role(Role::Primary);
    let stop = Stop {
        mode: StopMode::Fast,
        checkpoint: CheckpointFirst::No,
        timeout: Some(left),
        report_shutdown: false,
        purpose: "demotion".into(),
    };
    // If the server survives, the caller's next round stops it again.
    let mut stopped = pin!(postgres.run(Job::Stop(stop), JobHandle::new(State::Stopping)));
    if tokio::time::timeout(left, &mut stopped).await.is_err() {
        postgres.process().stop_now();
        stopped.await;
    }
}
