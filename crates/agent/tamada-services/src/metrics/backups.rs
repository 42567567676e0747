//! The last backup in the pgBackRest repository. A scrape starts a listing, and a later scrape shows it.

use std::time::Duration;

use tamada_api::metrics::{Kind, Page};
use tamada_backup::{Catalog, CatalogDepth, CatalogError};
use tamada_diagnose::backups::Problem;
use tamada_model::{Mono, Report, Wall};
use tamada_os::clock;
use tamada_postgres::Postgres;
use tamada_wire::backup_tasks::{BackupTasks, Task, TaskState};

use crate::sampled::Sampled;

/// An object store may charge for each request.
const REUSE: Duration = Duration::from_secs(300);

#[derive(Clone, Default)]
pub struct Backups(Sampled<Repository>);

#[derive(Clone, Copy, PartialEq)]
enum Repository {
    NotConfigured,
    Unreadable,
    Read { last_backup: Option<Wall> },
}

impl Repository {
    fn of(listing: &Result<Catalog, CatalogError>) -> Self {
        match listing {
            Ok(catalog) => Self::Read { last_backup: catalog.own_backups().next_back().map(|backup| backup.stop) },
            Err(CatalogError::NotConfigured { .. }) => Self::NotConfigured,
            Err(CatalogError::Unreadable(_)) => Self::Unreadable,
        }
    }
}

impl Backups {
    pub fn refresh(&self, postgres: Postgres) {
        let costs_nothing = self.0.get(clock::now().mono) == Some(Repository::NotConfigured);
        let list = async move { Repository::of(&postgres.pgbackrest().catalog(CatalogDepth::BackupsOnly).await) };
        self.0.refresh(if costs_nothing { Duration::ZERO } else { REUSE }, list);
    }

    /// Takes a listing that was made for another purpose.
    pub fn record(&self, listing: &Result<Catalog, CatalogError>) {
        // Another repository may stand in for one that cannot be read.
        if !listing.iter().flat_map(|catalog| &catalog.others).any(|(_, other)| other.is_err()) {
            self.0.set(Repository::of(listing));
        }
    }

    pub fn write(&self, page: &mut Page, now: Mono) {
        let Some(repository) = self.0.get(now) else { return };
        let is_configured = repository != Repository::NotConfigured;
        page.family("tamada_backup_configured", Kind::Gauge, "Whether a pgBackRest stanza is configured.")
            .sample(&[], u8::from(is_configured));
        if is_configured {
            page.family("tamada_backup_repository_up", Kind::Gauge, "Whether the backups could be listed.")
                .sample(&[], u8::from(repository != Repository::Unreadable));
        }
        if let Repository::Read { last_backup } = repository {
            page.family("tamada_backup_last_timestamp_seconds", Kind::Gauge, "End of the last backup, 0 without one.")
                .sample(&[], last_backup.map_or(0, Wall::seconds));
        }
    }
}

/// The cluster's tasks, from the `backups` key.
pub fn write_tasks(page: &mut Page, report: &Report) {
    let Some(key) = report.cluster.as_ref().and_then(|cluster| cluster.backups.as_ref()) else { return };
    let tasks = BackupTasks::parse(&key.value);
    if tasks.check.is_some() {
        let mut family =
            page.family("tamada_backup_problem", Kind::Gauge, "Whether the primary has found the problem.");
        for problem in Problem::ALL {
            family.sample(&[("problem", problem.code().text())], u8::from(problem.text(&tasks).is_some()));
        }
    }
    let mut write = |name: &str, help: &str, value: fn(&TaskState) -> u64| {
        let mut family = page.family(name, Kind::Gauge, help);
        Task::ALL.into_iter().for_each(|task| family.sample(&[("task", task.name())], value(&tasks[task])));
    };
    write("tamada_backup_task_running", "Whether the task runs.", |state| state.running.is_some().into());
    write("tamada_backup_task_failed", "Whether its last attempt failed.", |state| state.failure().is_some().into());
    write("tamada_backup_task_success_timestamp_seconds", "End of its last success, 0 without one.", |state| {
        state.last_success.as_ref().map_or(0, |last| last.ended_at.seconds().unsigned_abs())
    });
    write("tamada_backup_task_duration_seconds", "Duration of its last success.", |state| {
        state.last_success.as_ref().map_or(0, |last| last.seconds)
    });
}
