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

mod console;
mod converge;
pub mod holder;
mod message;
mod pause;
pub mod record;
mod status;
mod target;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tamada_config::{Layers, PgBouncerConfig};
use tamada_dcs::Dcs;
use tamada_model::{MemberName, Report};
use tokio::sync::watch;

pub use console::ConsoleError;
pub use pause::Pause;
pub use status::{Finding, Outcome, Statistics, TargetStatus};
pub use target::{InvalidConsole, check};

use pause::OwnPause;
use record::Record;
use target::Target;

/// What this crate needs from the agent.
pub struct Inputs {
    pub name: MemberName,
    pub dcs: Arc<dyn Dcs>,
    pub configuration: watch::Receiver<Arc<Layers>>,
    pub reports: watch::Receiver<Arc<Report>>,
    /// Whether this host has the primary's virtual IP addresses; `true` if there are none.
    pub has_addresses: watch::Receiver<bool>,
}

/// One member's handle on the configured PgBouncers.
#[derive(Clone)]
pub struct PgBouncers(Arc<Shared>);

struct Shared {
    inputs: Inputs,
    /// The record as last read from the DCS.
    record: watch::Sender<Option<Record>>,
    own: watch::Sender<OwnPause>,
    status: Mutex<status::Status>,
}

impl PgBouncers {
    /// Starts a task, which only waits for a reload while there is no `pgbouncer` section.
    pub fn start(inputs: Inputs) -> Self {
        let (record, own) = (watch::Sender::new(None), watch::Sender::new(OwnPause::None));
        let shared = Arc::new(Shared { inputs, record, own, status: Mutex::default() });
        tokio::spawn(converge::run(shared.clone()));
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
        self.config().map(|config| target::all(&config, &self.inputs.name)).unwrap_or_default()
    }

    fn status(&self) -> MutexGuard<'_, status::Status> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Waits until the value meets the condition, and forever if the sender is gone.
async fn until<T>(mut values: watch::Receiver<T>, condition: impl FnMut(&T) -> bool) {
    if values.wait_for(condition).await.is_err() {
        std::future::pending().await
    }
}
