//! The threads for file operations that may hang. Each kind of work has its own, so that it waits behind no other.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tamada_model::PostgresConfig;
use tamada_process::disk::{self, Output, ThreadLimit, Work};

use crate::PgError;
use crate::supervisor::SharedConfig;
use crate::watch::Watches;

/// Enough for a few small files. A disk that takes longer is considered hung.
const QUICK_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs operations on a member's files, each on another thread and with an end.
#[derive(Clone)]
pub(crate) struct FileOps {
    config: SharedConfig,
    pub disk: Arc<Disk>,
    pub watches: Arc<Watches>,
}

impl FileOps {
    pub fn new(config: &SharedConfig) -> Self {
        Self { config: config.clone(), disk: Arc::default(), watches: Arc::default() }
    }

    pub fn data_dir(&self) -> PathBuf {
        self.config.get().data_dir.clone()
    }

    /// A job's operation, which may take as long as it makes progress.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&PostgresConfig) -> Result<T, PgError> + Send + 'static,
    ) -> Result<T, PgError> {
        let config = self.config.get();
        self.watched(move || work(&config)).await?
    }

    /// Like [`Self::run`] with a short timeout, for work that an HA cycle waits for.
    pub async fn run_quick<T: Send + 'static>(
        &self,
        work: impl FnOnce(&PostgresConfig) -> Result<T, PgError> + Send + 'static,
    ) -> Result<T, PgError> {
        let config = self.config.get();
        self.disk.cycle_work.run(QUICK_TIMEOUT, move || work(&config)).await?
    }

    /// Like [`Self::run`], for work that needs no configuration and may have any result.
    pub fn watched<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Result<T, PgError>> {
        disk::erased(work, |work| self.watch(work))
    }

    async fn watch(&self, work: Work) -> Result<Output, PgError> {
        self.watches.await_files(&self.config.get(), work).await
    }
}

pub(crate) struct Disk {
    /// For probes, one at a time.
    pub probes: ThreadLimit,
    /// For conditions that a job polls.
    pub polls: ThreadLimit,
    /// For the progress watch, which reads only `/proc` and must not wait behind a hung file.
    pub samples: ThreadLimit,
    /// For work that every HA cycle may start again.
    pub cycle_work: ThreadLimit,
    /// For records, such as that of the tablespace locations, whose updates must stay in order.
    pub records: ThreadLimit,
    /// For the installed programs, whose volume may hang while that of the data does not.
    pub programs: ThreadLimit,
    /// For the files that configure pgBackRest, whose writes must stay in order.
    pub pgbackrest_config: ThreadLimit,
    /// For the flushes beside a clone or a rewind.
    pub writeback: ThreadLimit,
}

impl Default for Disk {
    fn default() -> Self {
        Self {
            probes: ThreadLimit::new(1),
            polls: ThreadLimit::new(1),
            samples: ThreadLimit::new(2),
            cycle_work: ThreadLimit::new(4),
            records: ThreadLimit::new(1),
            programs: ThreadLimit::new(1),
            pgbackrest_config: ThreadLimit::new(1),
            writeback: ThreadLimit::new(1),
        }
    }
}

impl Disk {
    /// Runs a job's file operation. It needs no permit, because only one job runs at a time.
    pub async fn run<T: Send + 'static>(
        &self,
        timeout: Duration,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, PgError> {
        Ok(disk::run(timeout, work).await?)
    }
}
