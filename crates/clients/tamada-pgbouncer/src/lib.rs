//! Pauses PgBouncer during a planned switchover or restart of the primary, so that its clients wait instead of failing.
//!
//! `PAUSE` outlives the connection that sent it, so each pause has two independent ways to end:
//!
//! - The *holder*, a child process of the pausing agent, sends `PAUSE` and `RESUME`. It also resumes when the agent
//!   exits, and after `max_pause`. It needs no DCS.
//! - The *record* in the DCS is written before `PAUSE` is sent, and names what may be paused. Every member resumes what
//!   is still in it shortly after a primary takes writes, or after `max_pause`. That needs neither the pausing agent
//!   nor its host.
//!
//! What an operator has paused is not recorded, and is not resumed.
//!
//! A PgBouncer is either among a member's `pgbouncer.consoles`, or a *pooler*, which is registered for the whole cluster.
//! The leader also lets the poolers look users up.

mod console;
mod converge;
pub mod holder;
mod lookup;
mod message;
mod pause;
pub mod record;
mod status;
mod target;

use std::sync::{Arc, Mutex, MutexGuard};

use tamada_config::{Layers, PgBouncerConfig};
use tamada_dcs::Dcs;
use tamada_model::{MemberName, Report};
use tamada_pg_client::pooler::Server;
use tamada_process::runner::Runner;
use tokio::sync::watch;

pub use console::ConsoleError;
pub use pause::Pause;
pub use status::{Inspection, Kind, Outcome, Statistics, TargetProblem, TargetStatus};
pub use target::{InvalidConsole, check};

use pause::OwnPause;
use record::Record;
use tamada_os::locked;
use target::Target;

/// What this crate needs from the agent.
pub struct Inputs {
    pub name: MemberName,
    pub dcs: Arc<dyn Dcs>,
    pub postgres: Arc<dyn Server>,
    pub configuration: watch::Receiver<Arc<Layers>>,
    pub reports: watch::Receiver<Arc<Report>>,
    /// Whether this host has the primary's virtual IP addresses; `true` if there are none.
    pub has_addresses: watch::Receiver<bool>,
    pub runner: Runner,
}

/// One member's handle on the configured PgBouncers.
#[derive(Clone)]
pub struct PgBouncers(Arc<Shared>);

struct Shared {
    inputs: Inputs,
    /// The record as last read from the DCS.
    record: watch::Sender<Option<Record>>,
    own: watch::Sender<OwnPause>,
    lookups: watch::Sender<lookup::Lookups>,
    status: Mutex<status::Status>,
}

impl PgBouncers {
    /// Starts the tasks, which only wait for a change of the configuration while there is no PgBouncer.
    pub fn start(inputs: Inputs) -> Self {
        let (record, own) = (watch::Sender::new(None), watch::Sender::new(OwnPause::None));
        let shared =
            Arc::new(Shared { inputs, record, own, lookups: watch::Sender::default(), status: Mutex::default() });
        let runner = &shared.inputs.runner;
        runner.spawn("pooler-lookup", shared.clone(), |shared| Box::pin(lookup::run(shared)));
        runner.spawn("pgbouncer-resume", shared.clone(), |shared| Box::pin(converge::run(shared)));
        Self(shared)
    }

    pub fn is_configured(&self) -> bool {
        self.0.config().is_some()
    }
}

impl Shared {
    fn config(&self) -> Option<PgBouncerConfig> {
        self.inputs.configuration.borrow().checked.pgbouncer.clone()
    }

    fn targets(&self) -> Vec<Target> {
        let checked = &self.inputs.configuration.borrow().checked;
        let Some(config) = &checked.pgbouncer else { return Vec::new() };
        let poolers = config.poolers.iter().filter_map(|pooler| target::of_pooler(pooler, checked));
        target::of_consoles(config, &self.inputs.name).into_iter().chain(poolers).collect()
    }

    fn status(&self) -> MutexGuard<'_, status::Status> {
        locked(&self.status)
    }
}

/// Waits until the value meets the condition, and forever if the sender is gone.
async fn until<T>(mut values: watch::Receiver<T>, condition: impl FnMut(&T) -> bool) {
    if values.wait_for(condition).await.is_err() {
        std::future::pending().await
    }
}
