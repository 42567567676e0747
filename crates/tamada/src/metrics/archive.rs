//! The WAL files that wait to be archived. They are counted for a scrape, and never by the HA cycle.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tamada_api::metrics::{Kind, Page};
use tamada_clock as clock;
use tamada_model::{Mono, Now};
use tamada_wire::diagnostics::ArchiveBacklog;
use tokio::sync::{Mutex, watch};

use crate::diagnostics::archive_backlog;

/// A loop of scrapes reads the directory at most this often.
const REUSE: Duration = Duration::from_secs(2);
/// If the disk hangs, the metrics disappear instead of keeping their last values.
const MAX_AGE: Duration = Duration::from_secs(300);

pub struct Archive {
    data_dir: PathBuf,
    /// When the last count began. It is locked during a count, so that a disk that hangs keeps one thread only.
    began: Arc<Mutex<Option<Mono>>>,
    /// `None` without a readable data directory.
    last: watch::Sender<Option<(Mono, ArchiveBacklog)>>,
}

impl Archive {
    pub fn new(data_dir: PathBuf) -> Self {
        Self { data_dir, began: Arc::default(), last: watch::Sender::default() }
    }

    /// A count that outlasts its scrape goes on, and the next scrape shows it.
    pub async fn refresh(self: Arc<Self>) {
        let now = clock::now().mono;
        let Ok(mut began) = self.began.clone().try_lock_owned() else { return };
        if began.is_some_and(|began| now.since(began) < REUSE) {
            return;
        }
        *began = Some(now);
        let count = tokio::task::spawn_blocking(move || {
            self.last.send_replace(archive_backlog(&self.data_dir).ok().map(|backlog| (now, backlog)));
            drop(began);
        });
        let _ = count.await;
    }

    pub fn write(&self, page: &mut Page, now: Now) {
        let last = self.last.borrow().clone();
        let Some((_, backlog)) = last.filter(|(counted, _)| now.mono.since(*counted) < MAX_AGE) else { return };
        page.family("tamada_archive_ready_files", Kind::Gauge, "WAL files that wait to be archived.")
            .sample(&[], backlog.files);
        let age = backlog.oldest_at.map_or(0, |oldest| (now.wall.seconds() - oldest.seconds()).max(0));
        page.family("tamada_archive_oldest_ready_age_seconds", Kind::Gauge, "How long the oldest of them has waited.")
            .sample(&[], age);
    }
}
