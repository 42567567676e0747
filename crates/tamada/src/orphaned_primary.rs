//! A primary that our predecessor left running, while the store cannot be read.
//!
//! 1. The agent of a primary is killed and started again; PostgreSQL runs on.
//! 2. The store cannot be reached from here. The predecessor's lease ends, and another member is promoted.
//! 3. We wait for the store, and clients still write here.
//!
//! Therefore it is stopped before a whole lease has passed since we began to wait, as a leader would stop it that cannot
//! renew. How much of the lease was left we do not know; the predecessor's guard does, and comes first. Without one, two
//! may be writable until then.

use std::pin::pin;
use std::time::Duration;

use tamada_model::{CheckpointFirst, Job, Mono, Role, State, Stop, StopMode};
use tamada_postgres::{JobHandle, Postgres, ProbeOptions};

use crate::clock;

/// Longer than a healthy server needs to answer, short enough to be done within the lease.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether there is one.
pub async fn is_running(postgres: &Postgres) -> bool {
    postgres.probe(ProbeOptions { leader_timeline: None, timeout: PROBE_TIMEOUT }).await.may_be_writable()
}

/// Kindly first; but at `fence_at` it is killed, whatever an operator's script is still doing.
pub async fn stop(postgres: &Postgres, fence_at: Mono) {
    if !is_running(postgres).await {
        return;
    }
    let left = clock::now().mono.until(fence_at);
    tracing::info!("demoting self because DCS is not accessible and I was a leader");
    postgres.set_role(Role::Primary);
    let stop = Stop {
        mode: StopMode::Fast,
        checkpoint: CheckpointFirst::No,
        timeout: Some(left),
        report_shutdown: false,
        purpose: "demotion".into(),
    };
    // What is still there afterwards is seen, and stopped again, in the next round.
    let mut stopped = pin!(postgres.run(Job::Stop(stop), JobHandle::new(State::Stopping)));
    if tokio::time::timeout(left, &mut stopped).await.is_err() {
        postgres.stop_now();
        stopped.await;
    }
}
