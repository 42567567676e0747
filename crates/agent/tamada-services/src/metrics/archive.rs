//! The WAL files that wait to be archived. They are counted for a scrape, and never by the HA cycle.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tamada_api::metrics::{Kind, Page};
use tamada_model::Now;
use tamada_wire::diagnostics::ArchiveBacklog;

use crate::host::archive_backlog;
use crate::sampled::Sampled;

/// A loop of scrapes reads the directory at most this often.
const REUSE: Duration = Duration::from_secs(2);

pub struct Archive {
    data_dir: PathBuf,
    /// `None` without a readable data directory.
    backlog: Sampled<Option<ArchiveBacklog>>,
}

impl Archive {
    pub fn new(data_dir: PathBuf) -> Self {
        Self { data_dir, backlog: Sampled::default() }
    }

    /// A count that outlasts its scrape goes on, and the next scrape shows it.
    pub async fn refresh(self: Arc<Self>) {
        let data_dir = self.data_dir.clone();
        let count = async { tokio::task::spawn_blocking(move || archive_backlog(&data_dir).ok()).await.ok()? };
        if let Some(count) = self.backlog.refresh(REUSE, count) {
            let _ = count.await;
        }
    }

    pub fn write(&self, page: &mut Page, now: Now) {
        let Some(backlog) = self.backlog.get(now.mono).flatten() else { return };
        page.family("tamada_archive_ready_files", Kind::Gauge, "WAL files that wait to be archived.")
            .sample(&[], backlog.files);
        let age = backlog.oldest_at.map_or(0, |oldest| (now.wall.seconds() - oldest.seconds()).max(0));
        page.family("tamada_archive_oldest_ready_age_seconds", Kind::Gauge, "How long the oldest of them has waited.")
            .sample(&[], age);
    }
}
