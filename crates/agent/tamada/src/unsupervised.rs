//! Handles a primary that is running when the agent exits before its first HA cycle.
//!
//! No agent renews that primary's leader lock, so another member will be promoted. The primary is stopped, unless it is
//! fenced otherwise or is not this agent's to stop. The outcome is logged in either case.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tamada_fence::data_dir_lock;
use tamada_fence::data_dirs::{self, patroni_of};
use tamada_fence::guard;
use tamada_fence::real_path;
use tamada_init::Takeover;
use tamada_model::PostgresConfig;
use tamada_model::document::boolean;
use tamada_postgres::RunningPrimary;

use crate::configuration;

/// Only a few small files are read, so a file system that takes longer is considered hung.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StartupExit {
    Failure,
    /// SIGTERM or SIGINT, which stop a primary at any other time too.
    Requested,
}

/// Why a primary is left running.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Exemption {
    Paused,
    Patroni(i32),
    Guarded,
    AwaitsAdoption,
    /// It may be a standalone server that the operator is about to put under an agent.
    NotStartedByAnAgent,
    /// The agent never acts on PostgreSQL as root.
    Root,
    /// The configuration names no data directory, so the primary may belong to another member.
    NotConfigured,
}

/// For an agent that holds the lock on the data directory.
pub async fn secure_primary(config: PostgresConfig, paused: bool, exit: StartupExit) {
    let (data_dir, takeover) = (config.data_dir.clone(), Takeover::new(config));
    secure(&data_dir, paused.then_some(Exemption::Paused), Some(takeover), exit).await;
}

/// For an agent that has no usable configuration. `data_dirs` is what could still be read from it.
pub async fn secure_without_configuration(data_dirs: Vec<PathBuf>) {
    if data_dirs.is_empty() {
        for data_dir in data_dirs::of_postmasters().into_iter().filter(|data_dir| !data_dir_lock::is_held(data_dir)) {
            secure(&data_dir, Some(Exemption::NotConfigured), None, StartupExit::Failure).await;
        }
    }
    for data_dir in data_dirs {
        // If the lock is taken, a running agent supervises the directory.
        if let Ok(_claim) = data_dir_lock::acquire(&data_dir) {
            let paused = configuration::read_cache(&data_dir).and_then(|dynamic| boolean(dynamic.get("pause")?));
            secure(&data_dir, (paused == Some(true)).then_some(Exemption::Paused), None, StartupExit::Failure).await;
        }
    }
}

async fn secure(data_dir: &Path, known: Option<Exemption>, takeover: Option<Takeover>, exit: StartupExit) {
    let configured = data_dir.to_owned();
    let inspecting = tokio::task::spawn_blocking(move || {
        let primary = RunningPrimary::find(&configured)?;
        let is_pending = takeover.is_some_and(|it| it.is_pending());
        let known = is_pending.then_some(Exemption::AwaitsAdoption).or(known);
        Some((exemption(&primary, &real_path::resolve(&configured), known, exit), primary))
    });
    let data_dir = data_dir.display();
    let Ok(Ok(found)) = tokio::time::timeout(INSPECT_TIMEOUT, inspecting).await else {
        return tracing::error!("could not check for a running primary: {data_dir} does not respond");
    };
    let Some((exemption, primary)) = found else { return };
    let server = format!("the primary in {data_dir} (pid {})", primary.pid());
    let left_writable = |reason: &str| {
        tracing::error!(
            critical = true,
            "{server} is still running and writable, without an agent or a guard: {reason}. If it belongs to a cluster, \
             another member may be promoted. Start its agent, or stop it with: pg_ctl stop -D {data_dir}"
        );
    };
    match exemption {
        Some(Exemption::Paused) => {
            tracing::warn!("{server} is left running and writable, because the cluster is paused")
        }
        Some(Exemption::Patroni(pid)) => tracing::warn!("{server} is left running: Patroni (pid {pid}) manages it"),
        Some(Exemption::AwaitsAdoption) => tracing::info!("{server} is left running: it has not been adopted yet"),
        Some(Exemption::Guarded) => tracing::warn!(
            "{server} is still running; the guard stops it before the leader lock expires, unless an agent starts by then"
        ),
        Some(Exemption::NotStartedByAnAgent) => left_writable("it was not stopped, because no agent started it"),
        Some(Exemption::Root) => left_writable("it was not stopped, because this agent runs as root"),
        Some(Exemption::NotConfigured) => {
            left_writable("it was not stopped, because the configuration does not name it")
        }
        None => {
            tracing::warn!("stopping {server}: the agent is exiting, and the leader lock will expire");
            if let Err(error) = primary.stop().await {
                left_writable(&format!("it could not be stopped ({error})"));
            }
        }
    }
}

fn exemption(
    primary: &RunningPrimary,
    data_dir: &Path,
    known: Option<Exemption>,
    exit: StartupExit,
) -> Option<Exemption> {
    if let Some(pid) = patroni_of(data_dir) {
        return Some(Exemption::Patroni(pid));
    }
    if guard::is_armed_for(data_dir, primary.pid()) {
        // After a failure, the operator has the rest of the lease to correct the mistake without a failover.
        return match exit {
            StartupExit::Failure => Some(Exemption::Guarded),
            StartupExit::Requested => known,
        };
    }
    known
        .or((!primary.was_started_by_an_agent()).then_some(Exemption::NotStartedByAnAgent))
        .or(rustix::process::geteuid().is_root().then_some(Exemption::Root))
}
