//! Logging in Patroni's formats, to standard error or to a rotated file; or in vip-manager's, to standard output.
//!
//! Logging never blocks the caller: records go into a bounded queue, and one thread formats and writes them. A full
//! disk or a stalled reader blocks only that thread. Records that do not fit into the queue are counted, and the count
//! is logged later.
//!
//! ```text
//! info!(…) ──► Collector ──► Queue ──► Writer: HeartbeatFilter ──► Layout ──► Destination
//! ```
//!
//! `tracing` has no level CRITICAL. It is written as an error with a field: `tracing::error!(critical = true, "…")`.

mod collector;
mod console;
mod destination;
mod heartbeats;
mod json;
mod layout;
mod levels;
mod loggers;
mod pattern;
mod queue;
mod record;
#[cfg(test)]
mod testing;
mod time_format;
mod writer;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tamada_model::LogConfig;

use collector::Collector;
use layout::ProcessInfo;
pub use pattern::{Pattern, PatternError};
pub use queue::Backlog;
use queue::Queue;
use writer::{Setup, Writer};

/// How long an exiting process waits for the last lines to be written.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Formatting needs little stack, and only touched pages cost memory.
const WRITER_STACK: usize = 128 * 1024;

/// Why the log configuration cannot be applied.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("log.format: {0}")]
    Format(#[from] PatternError),
    #[error("log.dir: cannot write to {}: {source}", path.display())]
    File { path: PathBuf, source: std::io::Error },
    #[error("cannot start the log writer thread: {0}")]
    Thread(std::io::Error),
    #[error("a logger is already installed")]
    Installed,
}

/// How [`Handle::drain`] ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Drained {
    Completely,
    /// The destination does not accept the lines. Patroni exits with 5 in that case.
    Stuck(Backlog),
}

/// Reconfigures and flushes the logger of this process.
#[derive(Clone)]
pub struct Handle {
    collector: Collector,
    queue: Arc<Queue>,
    process: ProcessInfo,
}

/// Installs the logger of this process. Call it once; later changes go through the [`Handle`].
pub fn install(config: &LogConfig) -> Result<Handle, LogError> {
    let (collector, handle) = start(config)?;
    tracing::subscriber::set_global_default(collector).map_err(|_| LogError::Installed)?;
    loggers::log_unknown(config);
    Ok(handle)
}

/// Like [`install`], for vip-manager's format on standard output.
pub fn install_console(is_verbose: bool) -> Result<Handle, LogError> {
    let process = ProcessInfo::read();
    let (collector, handle) = start_with(&console::levels(is_verbose), Setup::console(is_verbose, &process), process)?;
    tracing::subscriber::set_global_default(collector).map_err(|_| LogError::Installed)?;
    Ok(handle)
}

/// Whether [`install`] would succeed. Creates no file.
pub fn check(config: &LogConfig) -> Result<(), LogError> {
    Setup::new(config, &ProcessInfo::read())?;
    destination::Target::of(config).check()
}

fn start(config: &LogConfig) -> Result<(Collector, Handle), LogError> {
    let process = ProcessInfo::read();
    start_with(config, Setup::new(config, &process)?, process)
}

fn start_with(config: &LogConfig, setup: Setup, process: ProcessInfo) -> Result<(Collector, Handle), LogError> {
    let queue = Arc::new(Queue::new(config.max_queue_size));
    let writer = Writer::open(setup, queue.clone())?;
    let thread = std::thread::Builder::new().name("log".into()).stack_size(WRITER_STACK);
    thread.spawn(move || writer.run()).map_err(LogError::Thread)?;
    let collector = Collector::new(config, queue.clone());
    Ok((collector.clone(), Handle { collector, queue, process }))
}

impl Handle {
    /// Applies a new configuration without blocking. The writer thread opens the file; if that fails, it logs the error
    /// and keeps the old destination.
    pub fn apply(&self, config: &LogConfig) -> Result<(), LogError> {
        self.queue.reconfigure(Setup::new(config, &self.process)?, config.max_queue_size);
        self.collector.set_levels(config);
        loggers::log_unknown(config);
        Ok(())
    }

    /// Like [`apply`](Self::apply), after [`install_console`].
    pub fn apply_console(&self, is_verbose: bool) {
        let config = console::levels(is_verbose);
        self.queue.reconfigure(Setup::console(is_verbose, &self.process), config.max_queue_size);
        self.collector.set_levels(&config);
    }

    /// Waits briefly until all queued records are written.
    pub fn drain(&self) -> Drained {
        if self.queue.drain(DRAIN_TIMEOUT) { Drained::Completely } else { Drained::Stuck(self.backlog()) }
    }

    /// The numbers of queued and of lost records.
    pub fn backlog(&self) -> Backlog {
        self.queue.backlog()
    }
}

#[cfg(test)]
mod tests;
