//! The WAL files that wait to be archived. They are counted for a scrape, and never by the HA cycle.

use std::time::Duration;

use tamada_api::metrics::{Kind, Page};
use tamada_model::Now;
use tamada_wire::diagnostics::ArchiveBacklog;

use crate::host::HostSampler;
use crate::sampled::Sampled;

/// A loop of scrapes reads the directory at most this often.
const REUSE: Duration = Duration::from_secs(2);

/// `None` without a readable data directory.
#[derive(Clone, Default)]
pub struct Archive(Sampled<Option<ArchiveBacklog>>);

impl Archive {
    /// A count that outlasts its scrape goes on, and the next scrape shows it.
    pub async fn refresh(self, host: HostSampler) {
        if let Some(count) = self.0.refresh(REUSE, async move { host.archive_backlog().await.ok() }) {
            let _ = count.await;
        }
    }

    pub fn write(&self, page: &mut Page, now: Now) {
        let Some(backlog) = self.0.get(now.mono).flatten() else { return };
        page.family("tamada_archive_ready_files", Kind::Gauge, "WAL files that wait to be archived.")
            .sample(&[], backlog.files);
        let age = backlog.oldest_at.map_or(0, |oldest| (now.wall.seconds() - oldest.seconds()).max(0));
        page.family("tamada_archive_oldest_ready_age_seconds", Kind::Gauge, "How long the oldest of them has waited.")
            .sample(&[], age);
    }
}
